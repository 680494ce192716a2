"""Transformers in ONNX, and the comparison of a compiled model with onnxruntime."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import onnx
from onnx.helper import make_tensor_type_proto

from tests.support.compiler.onnx_networks import Net, samples
from tests.support.compiler.operators.running import HOST, UNOPTIMISED, Module
from tinymlaas.compiler.switches import parse
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.reference import open_reference
from tinymlaas.models.summary import inspect
from tinymlaas.workers.compilers.native.compile_model import build

ONNX = ModelFormat.ONNX


def compiled(model: bytes, target=HOST, **options: str):
    return build(inspect(model, "m.onnx").model, "m_run", target, parse(options), fmt=ONNX)


def checked(model: bytes, folder: Path, target=HOST, objective="latency", *, atol=1e-5):
    built = compiled(model, target, objective=objective)
    module, reference = Module(built, folder, UNOPTIMISED), open_reference(model, ONNX)
    for x in samples(model, 2):
        pairs = zip(module.run([x]), reference.run([x]), strict=True)
        for number, (got, wanted) in enumerate(pairs):
            got = got.reshape(wanted.shape)  # noqa: PLW2901
            np.testing.assert_allclose(got, wanted, 1e-5, atol, err_msg=f"output {number}")
    return built


def transformer(steps: int = 6, width: int = 8) -> bytes:
    """An encoder block of two heads and a classifier, in the operators that PyTorch exports."""
    n = Net(1, steps, width)

    def normalised(x: str) -> str:
        return n("LayerNormalization", x, 1 + n.weights(width), n.weights(width))

    def linear(x: str, inputs: int, outputs: int) -> str:
        return n("Add", n("MatMul", x, n.weights(inputs, outputs)), n.weights(outputs))

    x = normalised("x")
    q, k, v = (
        n("Transpose", n("Reshape", linear(x, width, width), [1, steps, 2, -1]), perm=order)
        for order in ([0, 2, 1, 3], [0, 2, 3, 1], [0, 2, 1, 3])
    )
    heads = n("MatMul", n("Softmax", n("Mul", n("MatMul", q, k), 0.5), axis=-1), v)
    joined = n("Reshape", n("Transpose", heads, perm=[0, 2, 1, 3]), [1, steps, width])
    x = n("Add", "x", linear(joined, width, width))
    hidden = n("Gelu", linear(normalised(x), width, 2 * width))
    x = n("ReduceMean", n("Add", x, linear(hidden, 2 * width, width)), [1], keepdims=0)
    return n.model(n("LogSoftmax", n.dense(x, 3, width)), opset=20)


def decoder() -> bytes:
    """Grouped convolutions, normalisations and both usual kinds of upsampling."""
    n = Net(1, 4, 4, 3)
    x = n("Relu", n.conv("x", 6, 2, 3, 3, group=2, pads=[1, 1, 1, 1]))
    x = n("Resize", n("InstanceNormalization", x, *n.weights(2, 6)), "", [1.0, 1.0, 2.0, 1.0])
    x = n("GroupNormalization", n.conv(x, 4, 3, 1, 1, group=2), *n.weights(2, 4), num_groups=2)
    y = n("Resize", n("Mish", x), "", [1.0, 1.0, 1.0, 2.0], mode="linear")
    model = onnx.load_from_string(n.model(y, opset=21))
    # ONNX infers no shapes past GroupNormalization.
    model.graph.output[0].type.CopyFrom(
        make_tensor_type_proto(onnx.TensorProto.FLOAT, [1, 4, 8, 6])
    )
    return model.SerializeToString()
