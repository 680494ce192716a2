"""Small float ONNX networks that use every operator of the reader, and their quantised forms."""

from __future__ import annotations

import tempfile
from collections.abc import Callable
from importlib import import_module
from pathlib import Path

import numpy as np
import onnx
from onnx import helper

from tests.support.workers.compilers.tvm.onnx_models import build
from tinymlaas.models.onnx.ort import ort
from tinymlaas.models.summary import inspect


class Net:
    """A network with the input ``x``. An array among a node's inputs becomes a constant."""

    def __init__(self, *shape: int) -> None:
        self.inputs, self.nodes, self.constants = {"x": shape}, [], {}
        self.rng = np.random.default_rng(1)

    def __call__(self, operator: str, *inputs, results: int = 1, **attributes):
        names = []
        for each in inputs:
            names.append(each if isinstance(each, str) else f"c{len(self.constants)}")
            if not isinstance(each, str):
                data = np.asarray(each)
                self.constants[names[-1]] = data.astype("f4") if data.dtype.kind == "f" else data
        outputs = [f"{operator}{len(self.nodes)}_{n}" for n in range(results)]
        self.nodes.append(helper.make_node(operator, names, outputs, outputs[0], **attributes))
        return outputs[0] if results == 1 else outputs

    def weights(self, *shape: int) -> np.ndarray:
        return self.rng.normal(0, max(np.prod(shape[1:]), 4) ** -0.5, shape)

    def conv(self, x: str, *shape: int, **attributes) -> str:
        return self("Conv", x, self.weights(*shape), self.weights(shape[0]), **attributes)

    def dense(self, x: str, *shape: int) -> str:
        return self("Gemm", x, self.weights(*shape), self.weights(shape[0]), transB=1)

    def normalised(self, x: str, channels: int) -> str:
        return self(
            "BatchNormalization", x, *self.weights(3, channels), 1 + self.rng.random(channels)
        )

    def needing_tvm(self, x: str, *shape: int) -> str:
        """Add a ScatterND that sums, which only TVM compiles; `x` has `shape`."""
        return self("ScatterND", x, [[0]], self.weights(1, *shape[1:]), reduction="add")

    def model(self, *outputs: str, **more) -> bytes:
        return build(self.nodes, self.inputs, outputs, self.constants, **more)


def classifier() -> bytes:
    n = Net(1, 3, 9, 10)
    x = n("Relu", n.conv("x", 6, 3, 3, 3, pads=[1, 1, 1, 1]))
    x = n("MaxPool", x, kernel_shape=[2, 2], strides=[2, 2])
    x = n("Clip", n.conv(x, 9, 6, 2, 3, pads=[1, 0, 0, 2], strides=[2, 1]), 0.0, 6.0)
    return n.model(n("Softmax", n.dense(n("Relu", n.dense(n("Flatten", x), 11, 90)), 5, 11)))


def residual() -> bytes:
    n = Net(1, 4, 7, 7)
    x = n("Relu", n.conv("x", 8, 4, 1, 1))
    y = n.conv(n("Relu", n.conv(x, 8, 1, 3, 3, group=8, auto_pad="SAME_UPPER")), 8, 8, 1, 1)
    x = n("Relu", n("Add", y, x))
    x = n("Add", x, n.conv(x, 8, 8, 3, 3, pads=[2, 2, 2, 2], dilations=[2, 2]))
    x = n.conv(n.conv(x, 9, 8, 1, 2), 8, 9, 2, 2, pads=[1, 1, 0, 0])
    x = n.conv(x, 16, 1, 2, 3, group=8, pads=[3, 1, 2, 2], dilations=[2, 2], strides=[1, 2])
    return n.model(n.dense(n("Flatten", n("GlobalAveragePool", x)), 3, 16))


def gated() -> bytes:
    n = Net(2, 3, 6, 5)
    x = n("HardSwish", n.normalised(n.conv("x", 5, 3, 2, 2, auto_pad="SAME_LOWER"), 5))
    gate = n("HardSigmoid", n.conv(n("ReduceMean", x, axes=[2, 3]), 5, 5, 1, 1))
    x = n("PRelu", n.normalised(n("Mul", gate, x), 5), n.weights(5, 1, 1))
    x = n("Sub", n("Mul", n("Tanh", x), 1.5), n("Sigmoid", n("Add", x, n.weights(5))))
    x = n("Min", n("Max", n("Div", x, 0.7), -0.9), 0.8)
    return n.model(n("Softmax", x, axis=1), n("ReduceSum", x, [2], keepdims=0))


def branches() -> bytes:
    n = Net(1, 8, 7, 2)
    x = n.conv(
        n("Pad", n("Transpose", "x", perm=[0, 3, 1, 2]), [0, 0, 1, 0, 0, 0, 1, 2]), 6, 2, 3, 3
    )
    a, b = n("Split", n("LeakyRelu", x, alpha=0.2), [2, 4], axis=1, results=2)
    same = {"kernel_shape": [3, 3], "pads": [1, 1, 1, 1]}
    pools = n("AveragePool", a, **same), n("AveragePool", b, count_include_pad=1, **same)
    x = n("Concat", *pools, n("MaxPool", a, **same), axis=1)
    x = n("MaxPool", x, kernel_shape=[3, 2], strides=[2, 2], ceil_mode=1)
    y = n("AveragePool", n("Slice", x, [-1, 1], [-99, 7], [3, 1], [-1, 2]), kernel_shape=[2, 2])
    return n.model(
        n("Pad", y, [0, 1, 0, 0, 0, 0, 0, 1], 0.25), n("GlobalMaxPool", n("Identity", x))
    )


def sequence() -> bytes:
    n = Net(1, 3, 21)
    x = n("MaxPool", n("Relu", n.conv("x", 7, 3, 5, strides=[2], pads=[4, 0])), kernel_shape=[2])
    x = n("Squeeze", n.conv(n("Unsqueeze", x, [2]), 4, 7, 1, 3), [2])
    x = n("Add", n("MatMul", n("Transpose", x, perm=[0, 2, 1]), n.weights(4, 6)), n.weights(6))
    y = n("Gemm", n("Reshape", x, [12, 4]), n.weights(12, 3), n.weights(3), transA=1, alpha=-0.5)
    return n.model(n("Gather", x, -1, axis=1), y)


def attention() -> bytes:
    n = Net(1, 7, 6)
    q, k, v = (n("Reshape", n("MatMul", "x", n.weights(6, 10)), [1, 7, 2, 5]) for _ in range(3))
    q, v = (n("Transpose", each, perm=[0, 2, 1, 3]) for each in (q, v))
    scores = n("MatMul", q, n("Transpose", k, perm=[0, 2, 3, 1]))
    x = n("MatMul", n("Softmax", scores, axis=-1), v)
    return n.model(n("Elu", n("MatMul", n("Transpose", x, perm=[0, 1, 3, 2]), n("Erf", q))))


NETWORKS: dict[str, Callable[[], bytes]] = {
    each.__name__: each for each in (classifier, residual, gated, branches, sequence, attention)
}


def recurrent() -> bytes:
    n = Net(5, 2, 3)
    arrays = n.weights(2, 20, 3), n.weights(2, 20, 5), n.weights(2, 40)
    x, _, cell = n("LSTM", "x", *arrays, hidden_size=5, direction="bidirectional", results=3)
    x = n("Reshape", n("Transpose", x, perm=[0, 2, 1, 3]), [5, 2, 10])
    arrays = n.weights(1, 27, 10), n.weights(1, 27, 9), n.weights(1, 54)
    x, state = n("GRU", x, *arrays, hidden_size=9, linear_before_reset=1, results=2)
    arrays = n.weights(1, 27, 9), n.weights(1, 27, 9), n.weights(1, 54), "", state
    return n.model(n("GRU", n("Squeeze", x, [1]), *arrays, hidden_size=9, results=2)[1], cell)


def samples(model: bytes, count: int, seed: int = 0) -> list[np.ndarray]:
    """Return random values for the model's one input."""
    kind, rng = (
        onnx.load_from_string(model).graph.input[0].type.tensor_type,
        np.random.default_rng(seed),
    )
    shape = (count, *(dim.dim_value for dim in kind.shape.dim))
    dtype = helper.tensor_dtype_to_np_dtype(kind.elem_type)
    return list(
        (rng.normal(0, 1, shape) if dtype.kind == "f" else rng.integers(0, 256, shape)).astype(
            dtype
        )
    )


def quantised(model: bytes, *form_and_kind: str, **options) -> bytes:
    """Return the file of `run_quantize_static`, as a compiler gets it."""
    return inspect(run_quantize_static(model, *form_and_kind, **options), "quantised.onnx").model


def run_quantize_static(
    model: bytes,
    form: str = "QDQ",
    kind: str = "QInt8",
    *,
    per_channel: bool = True,
    calibration=None,
    **extra,
) -> bytes:
    """Return what onnxruntime's ``quantize_static`` makes of `model`."""

    quantization = import_module(".quantization", ort.__name__)  # with its telemetry off

    feeds = iter({"x": sample} for sample in calibration or samples(model, 16, seed=9))

    class Reader(quantization.CalibrationDataReader):
        def get_next(self):
            return next(feeds, None)

    with tempfile.TemporaryDirectory() as folder:
        source, result = Path(folder, "float.onnx"), Path(folder, "quantised.onnx")
        source.write_bytes(model)
        quantization.quantize_static(
            source,
            result,
            Reader(),
            quant_format=quantization.QuantFormat[form],
            activation_type=quantization.QuantType[kind],
            per_channel=per_channel,
            extra_options=extra,
        )
        return result.read_bytes()


def with_integer_boundary(data: bytes) -> bytes:
    """Return a QDQ model without its first QuantizeLinear and its last DequantizeLinear."""
    model = onnx.load_from_string(data)
    graph = model.graph
    first = next(node for node in graph.node if graph.input[0].name in node.input)
    last = next(node for node in graph.node if graph.output[0].name in node.output)
    assert (first.op_type, last.op_type) == ("QuantizeLinear", "DequantizeLinear")
    kind = next(each.data_type for each in graph.initializer if each.name == first.input[2])
    for value, name in ((graph.input[0], first.output[0]), (graph.output[0], last.input[0])):
        value.name, value.type.tensor_type.elem_type = name, kind
    graph.node.remove(first)
    graph.node.remove(last)
    del graph.value_info[:]
    return model.SerializeToString()
