"""Float transposed convolutions of drawn shapes, against onnxruntime."""

from __future__ import annotations

import numpy as np
import pytest

from tests.support.compiler.onnx_networks import Net
from tests.support.compiler.operators.running import HOST, UNOPTIMISED, Module
from tinymlaas.compiler.switches import parse
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.onnx.ort import ort
from tinymlaas.models.summary import inspect
from tinymlaas.workers.compilers.native.compile_model import build


@pytest.mark.parametrize(
    "seed", [0, 1, *(pytest.param(n, marks=pytest.mark.slow) for n in range(2, 12))]
)
def test_float_conv_transpose_needs_no_tvm_and_matches_onnxruntime(seed, tmp_path):
    rng = np.random.default_rng(seed)
    axes = 1 if seed % 4 == 1 else 2
    shape = (1 + seed % 2, 3, *rng.integers(3, 7, axes).tolist())
    n, outputs = Net(*shape), []
    for _ in range(5):
        window, strides = rng.integers(1, 6, axes), rng.integers(1, 4, axes)
        pads = np.minimum(rng.integers(0, 3, 2 * axes), np.tile(window - 1, 2))
        facts = {"strides": strides, "pads": pads, "output_padding": rng.integers(0, strides)}
        weights = n.weights(3, 2, *window.tolist()), n.weights(2)
        y = n("ConvTranspose", "x", *weights, **{k: v.tolist() for k, v in facts.items()})
        outputs.append(n("Relu", y) if rng.integers(2) else y)
    model = n.model(*outputs)
    built = build(inspect(model, "m.onnx").model, "m_run", HOST, parse({}), fmt=ModelFormat.ONNX)
    x = rng.normal(size=shape).astype(np.float32)
    wanted = ort.InferenceSession(model).run(None, {"x": x})
    for got, right in zip(Module(built, tmp_path, UNOPTIMISED).run([x]), wanted, strict=True):
        np.testing.assert_allclose(got, right, rtol=1e-5, atol=1e-5)


def _build_conv_transpose(weights, **attributes):
    n = Net(1, 4, 3, 3)
    model = n.model(n("ConvTranspose", "x", weights.astype(np.float32), **attributes))
    return build(inspect(model, "m.onnx").model, "m_run", HOST, parse({}), fmt=ModelFormat.ONNX)


def test_pruned_and_grouped_conv_transposes_compile():
    rng = np.random.default_rng(0)
    pruned = rng.normal(size=(4, 4, 3, 3)) * (rng.random((4, 4, 3, 3)) < 0.2)
    assert _build_conv_transpose(pruned, strides=[2, 2]).program.steps
    assert _build_conv_transpose(rng.normal(size=(4, 1, 3, 3)), group=4).program.steps
