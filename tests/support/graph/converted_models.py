"""Converts quantised ONNX to int8 TFLite, and checks the result."""

from __future__ import annotations

import numpy as np

from tests.support.compiler.onnx_networks import Net, samples
from tests.support.graph.from_onnx.quantised_forms import ONNX
from tinymlaas.contract.tensors import DType
from tinymlaas.models.graph import Graph, from_tflite
from tinymlaas.models.graph.convert import convert_and_check
from tinymlaas.models.reference import open_reference
from tinymlaas.models.summary import summarise
from tinymlaas.module.verify.reference.stepwise.onnx_stretches import OnnxStretches
from tinymlaas.workers.build.verification.converted_verification import run_converted_layers


def checked(model: bytes, steps: int = 1) -> Graph:
    """Return the converted graph. onnxruntime computes each layer from TFLite's inputs to it."""
    inputs = [[x] for x in samples(model, 6)]
    data, summary = convert_and_check(model, summarise(model, ONNX))
    taps, ran = run_converted_layers(model, inputs)
    count = len(summary.outputs)
    stretches = OnnxStretches(model, summarise(model, ONNX), taps, inputs[0])
    wanted = [each.values.values() for each in stretches.run(inputs, ran)]
    interpreter = open_reference(data, summary.format, DType.INT8)
    for given, ours, theirs in zip(inputs, ran, wanted, strict=True):
        for one, other in zip(interpreter.run(given), ours, strict=False):
            np.testing.assert_array_equal(one, other)
        for name, got, right in zip([*range(count), *taps], ours, theirs, strict=True):
            most = 1e-5 if got.dtype.kind == "f" else steps
            assert np.abs(got.astype(float) - right).max() <= most, name
    return from_tflite.read(data)


def names(graph: Graph) -> str:
    return " ".join(each.name for each in graph.operators if each.name != "RESHAPE")


def trained(*shape: int) -> bytes:
    """Return a classifier as PyTorch exports it after training with ``reduce_range``."""
    n = Net(*shape)

    def rounded(x, scale, zero):
        steps = n("Clip", n("QuantizeLinear", x, scale, np.uint8(zero)), "", np.uint8(127))
        return n("DequantizeLinear", steps, scale, np.uint8(zero))

    def weights(*shape):
        real, zeros = n.weights(*shape), np.zeros(shape[0], np.int8)
        scales = np.abs(real).reshape(shape[0], -1).max(axis=1) / 127.5
        steps = n("QuantizeLinear", real, scales, zeros, axis=0)
        return n("DequantizeLinear", steps, scales, zeros, axis=0), n.weights(shape[0])

    x = n("Conv", rounded("x", 0.04, 60), *weights(8, shape[1], 3, 3), pads=[1] * 4)
    x = n("MaxPool", rounded(n("Relu", x), 0.015, 0), kernel_shape=[2, 2], strides=[2, 2])
    x = n("Gemm", n("Flatten", x), *weights(4, 2 * shape[2] * shape[3]), transB=1)
    return n.model(rounded(x, 0.03, 70))
