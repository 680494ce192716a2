"""Filters of one sign keep their vector kernels, and their long sums stay accurate."""

from __future__ import annotations

import platform

import numpy as np
import pytest

from tests.integration.compiler.hosted.cross_runs import build_program, run_program
from tests.support.compiler.float_branches import Branches
from tests.support.optional import optional
from tinymlaas.compiler.emit.layer_list import layer_list
from tinymlaas.compiler.switches import parse
from tinymlaas.contract.device import CapabilityClass, Core
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.workers.compilers.native.compile_model import build

pytestmark = pytest.mark.skipif(
    platform.machine() != "x86_64", reason=optional("needs an x86-64 machine")
)
ULP = float(np.finfo(np.float32).eps)
_SLOW = pytest.mark.slow


def compile_branches(branches: Branches, core: Core):
    return build(
        branches.file(), "m_run", CapabilityClass(core=core), parse({}), fmt=ModelFormat.ONNX
    )


def add_positive_convolution(branches: Branches, side: int, *shape: int) -> np.ndarray:
    """Add a convolution with positive filters of `shape`; return its result in float64."""
    pressures = np.float32(1013 + branches.rng.normal(size=(1, shape[1], side, side)))
    filters = np.float32(branches.rng.uniform(1, 2, shape))
    x = branches.add_input(data=pressures)
    branches.outputs.append(branches.add_node("Conv", x, branches.add_constant(filters)))
    windows = np.lib.stride_tricks.sliding_window_view(pressures, shape[2:], axis=(2, 3))
    return np.einsum("nchwyx,ocyx->nohw", windows.astype("f8"), filters.astype("f8"))


@pytest.mark.parametrize(
    ("core", "flag"),
    [
        (Core.X86_64, "-O1"),
        pytest.param(Core.X86_64, "-DNN_NO_DOT_PRODUCTS", marks=_SLOW),
        pytest.param(Core.X86_64, "-DNN_NO_VECTORS", marks=_SLOW),
        pytest.param(Core.RV64GCV, "-DNN_NO_VECTORS", marks=_SLOW),
        *(
            pytest.param(core, "-O2", marks=_SLOW)
            for core in (Core.AARCH64, Core.ARMV7, Core.RV64GCV, Core.WASM32)
        ),
    ],
)
def test_long_sums_of_one_sign_are_accurate_in_vector_kernels(core, flag, tmp_path):
    """A plain loop is off by over ten last places in each of these."""
    branches = Branches(0)
    # One long run of taps, many short ones, and runs that are cut into unequal pieces.
    layers = ((3, 19, 4099, 1, 1), (42, 9, 1, 40, 40), (6, 33, 131, 5, 5))
    expected_outputs = [add_positive_convolution(branches, *layer) for layer in layers]
    built = compile_branches(branches, core)
    rows = layer_list(built.module, built.switches, built.chosen_for)
    assert not any(row.why_slow for row in rows)
    inputs = dict(zip(built.program.inputs, branches.inputs.values(), strict=True))
    outputs = run_program(built, tmp_path, build_program(built, core, tmp_path, flag), inputs)
    for output, expected in zip(outputs, expected_outputs, strict=True):
        np.testing.assert_allclose(output, expected.ravel(), rtol=3 * ULP)


def test_a_filter_of_one_sign_keeps_winograds_method_and_its_fallback(tmp_path):
    branches = Branches(0)
    images = np.float32(branches.rng.normal(size=(2, 32, 16, 16)))
    images[1, 0, 0, 0] = 1e9  # so this image takes the direct convolution
    filters = np.float32(branches.rng.normal(0, 0.06, (32, 32, 3, 3)))
    filters[5] = np.abs(filters[5])
    x = branches.add_input(data=images)
    branches.outputs.append(branches.add_node("Conv", x, branches.add_constant(filters)))
    built = compile_branches(branches, Core.X86_64)
    assert "vec_winograd_inputs(&shape" in built.source
    runner = build_program(built, Core.X86_64, tmp_path, "-O1")
    (output,) = run_program(built, tmp_path, runner, {built.program.inputs[0]: images})
    windows = np.lib.stride_tricks.sliding_window_view(images.astype("f8"), (3, 3), axis=(2, 3))
    expected = np.einsum("nchwyx,ocyx->nohw", windows, filters)
    np.testing.assert_allclose(output, expected.ravel(), 1e-5, 1e-4)
