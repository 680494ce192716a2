"""The fast kernels of Espressif's chips compute dead, quiet and loud channels exactly."""

from __future__ import annotations

import numpy as np
import pytest

from tests.support.compiler.int8_graphs import P4, S3
from tests.support.compiler.kernels import random_layers, reference
from tests.support.compiler.kernels import unusual_layers as unusual
from tests.support.compiler.operators.running import HOST
from tests.support.compiler.xtensa_tools import ESP32, with_tools
from tests.support.updatable import describe_module, program_of
from tinymlaas.compiler.memory import kernel_choice
from tinymlaas.compiler.pipeline import assemble
from tinymlaas.compiler.switches import Switches
from tinymlaas.module.toolchain.static_library import build_library
from tinymlaas.module.verify.run import run_module
from tinymlaas.sandbox import job_files

pytestmark = pytest.mark.usefixtures("all_layers_large")


@pytest.fixture
def all_layers_large(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(kernel_choice, "is_worth_fast_kernel", lambda *_: True)


def pointwise(rng):
    return unusual._make_conv(rng, (3, 5), 1, 8, 16)


@with_tools
@pytest.mark.parametrize("is_simulated", [True, False], ids=["simulated", "plain-c"])
@pytest.mark.parametrize(
    ("target", "mark"),
    [
        pytest.param(S3, "tk_pie_running_sums(", id="s3"),
        pytest.param(ESP32, "tk_mac16_widen(", id="esp32", marks=pytest.mark.slow),
        pytest.param(P4, "tk_pie_dot_", id="p4", marks=pytest.mark.slow),
    ],
)
def test_odd_channels_are_exact(target, mark, is_simulated, tmp_path, cache):
    rng = np.random.default_rng(0)
    cases = []
    for layer in unusual.list_odd_layers(rng, [pointwise, unusual.conv, unusual.depthwise], 1):
        inputs = random_layers.inputs(rng, layer)
        cases.append((layer, inputs, reference.evaluate(layer, *inputs)))
    built = assemble(program_of(cases), "net_run", target, Switches())
    assert mark in built.source
    built.write(tmp_path)
    compiled = describe_module(built)
    runner = target if is_simulated else HOST
    library = build_library(job_files.read(tmp_path), compiled, "net", runner, cache=cache)
    sample = [array for _, inputs, _ in cases for array in inputs]
    (outputs,) = run_module(library, "net", runner, compiled, [sample], cache=cache).outputs
    for index, (actual, (_, _, expected)) in enumerate(zip(outputs, cases, strict=True)):
        np.testing.assert_array_equal(actual, expected, f"layer {index}")
