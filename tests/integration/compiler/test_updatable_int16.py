"""The fast int16 kernels of an updatable module take other scales, and give TFLM's results."""

from __future__ import annotations

import numpy as np
import pytest
from tflite import ActivationFunctionType as Activation

from tests.support.compiler.chain_graphs import TARGETS, Chain, draw_samples
from tests.support.compiler.operators.options import MulOptions
from tests.support.compiler.operators.running import HOST, Oracle
from tests.support.compiler.operators.schema import Model, T
from tests.support.optional import optional
from tests.support.updatable import build_updatable, run_with_weights_of
from tinymlaas.compiler.layers.steps import Program
from tinymlaas.compiler.pipeline import to_graph, to_program
from tinymlaas.compiler.switches import Switches
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.targets import xtensa

_SHAPE = (1, 7, 9, 9)  # no multiple of a vector
_WITH_TOOLS = pytest.mark.skipif(
    not xtensa.tools_installed(), reason=optional("this distribution has no clang-22")
)


def write_model(seed: int, peak: float, product_peak: float) -> Model:
    """Return swish, a gate and tanh; and a square, whose output's range is `product_peak`."""
    chain = Chain(seed, "int16", _SHAPE)
    x = chain.input(peak)
    square = T(_SHAPE, "int16", float(np.float32(product_peak / 32768)), 0)
    product = chain.model.op("MUL", (x, x), square, MulOptions(Activation.NONE))
    return chain.finish(chain.gate(chain.swish(x)), chain.curve("TANH", x), product)


def lower(model: Model) -> Program:
    switches = Switches(updatable=True)
    return to_program(to_graph(model.to_bytes(), ModelFormat.TFLITE, switches), switches)


@pytest.mark.parametrize(
    ("core", "runner"),
    [
        ("m55", TARGETS["m55"]),
        pytest.param("m55", HOST, marks=pytest.mark.slow),
        pytest.param("m4", TARGETS["m4"], marks=pytest.mark.slow),
        pytest.param("rv32", TARGETS["rv32"], marks=pytest.mark.slow),
        pytest.param("s3", TARGETS["s3"], marks=[pytest.mark.slow, _WITH_TOOLS]),
    ],
)
def test_products_and_curves_take_other_scales(core, runner):
    built = build_updatable(lower(write_model(0, 8, 64)), TARGETS[core])
    assert "_general(" in built.source  # only a fast kernel has another to fall back on
    assert ("_intercepts" in built.source) == (core == "m55")
    # The last square has a scale above 0.5, which only the generic kernel takes.
    for seed, peaks in enumerate([(0.7, 0.5), (90, 8100), (5, 1e-3)], start=1):
        model = write_model(seed, *peaks)
        samples = draw_samples(model)
        run = run_with_weights_of(built, lower(model), runner, samples)
        oracle = Oracle(model.to_bytes())
        for sample, outputs in zip(samples, run.outputs, strict=True):
            for actual, expected in zip(outputs, oracle.run(sample, len(outputs)), strict=True):
                np.testing.assert_array_equal(actual.ravel(), expected.ravel())
