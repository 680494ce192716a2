"""Sizes that exporters compute in the model are constants in the static one; numbers stay."""

from __future__ import annotations

import numpy as np
import pytest
from ai_edge_litert import schema_py_generated as schema

from tests.support.models.builders import FLOAT, INT32, INT64
from tests.support.models.tflite.writer import TfliteBuilder
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.reference import open_reference
from tinymlaas.models.summary import fix_shapes
from tinymlaas.models.tflite.model import constant_bytes, read_tflite

TFLITE = ModelFormat.TFLITE


def names(data: bytes) -> list[str]:
    return [operator.name for operator in read_tflite(data).graphs[0].operators]


class Exporter(TfliteBuilder):
    """Adds operators on sizes, each with a result of its own."""

    def ints(self, *values: int, kind: int = INT32) -> int:
        data = np.array(values, "i8" if kind == INT64 else "i4")
        return self.tensor(f"c{len(self.tensors)}", data.shape, kind, data)

    def scalar(self, value: int) -> int:
        return self.tensor(f"c{len(self.tensors)}", (), INT32, np.array(value, "i4"))

    def size(self, name, inputs, shape, options=None, kind=INT32, **fields) -> int:
        result = self.tensor(f"s{len(self.tensors)}", shape, kind)
        self.operator(name, inputs, [result], options, **fields)
        return result

    def shape_of(self, tensor: int, rank: int, kind: int = INT32) -> int:
        return self.size("SHAPE", [tensor], (rank,), "ShapeOptions", kind, outType=kind)

    def first(self, tensor: int) -> int:
        bounds = (self.ints(0), self.ints(1), self.ints(1))
        more = {"shrinkAxisMask": 1}
        return self.size("STRIDED_SLICE", [tensor, *bounds], (), "StridedSliceOptions", **more)

    def flatten(self, tensor: int, rank: int, length: int) -> int:
        """What Keras 3 makes of Flatten."""
        sizes = [self.first(self.shape_of(tensor, rank)), self.scalar(-1)]
        to = self.size("PACK", sizes, (2,), "PackOptions", valuesCount=2)
        return self.reshape(tensor, to, (1, length))

    def reshape(self, tensor: int, to: int, shape: tuple[int, ...]) -> int:
        result = self.tensor(f"r{len(self.tensors)}", shape, signature=[-1, *shape[1:]])
        self.operator("RESHAPE", [tensor, to], [result], "ReshapeOptions")
        return result


def keras(build: Exporter, x: int) -> int:
    return build.flatten(x, 3, 12)


def gathered(build: Exporter, x: int) -> int:
    """PyTorch's flatten(1) by way of onnx2tf: the batch, and the product of the others."""
    shape = build.shape_of(x, 3)
    batch = build.size("GATHER", [shape, build.ints(0)], (1,), "GatherOptions")
    rest = build.size("GATHER", [shape, build.ints(1, 2)], (2,), "GatherOptions")
    total = build.size("REDUCE_PROD", [rest, build.ints(0)], (1,), "ReducerOptions", keepDims=True)
    to = build.size("CONCATENATION", [batch, total], (2,), "ConcatenationOptions")
    return build.reshape(x, to, (1, 12))


def cast(build: Exporter, x: int) -> int:
    """Sizes in int64 and in float32 on the way."""
    shape = build.shape_of(x, 3, INT64)
    real = build.size("CAST", [shape], (3,), "CastOptions", FLOAT, inDataType=INT64)
    half = build.tensor("half", (3,), FLOAT, np.array([1, 0.5, 2], "f4"))
    scaled = build.size("MUL", [real, half], (3,), "MulOptions", FLOAT)
    to = build.size("CAST", [scaled], (3,), "CastOptions", outDataType=INT32)
    return build.reshape(x, to, (1, 2, 6))


def twice(build: Exporter, x: int) -> int:
    """The second shape follows from the first reshape."""
    flat = build.flatten(x, 3, 12)
    three = build.size(
        "PACK",
        [build.first(build.shape_of(flat, 2)), build.scalar(3), build.scalar(4)],
        (3,),
        "PackOptions",
        valuesCount=3,
    )
    return build.flatten(build.reshape(flat, three, (1, 3, 4)), 3, 12)


@pytest.mark.parametrize("batch", [1, 5])
@pytest.mark.parametrize("make", [keras, gathered, cast, twice])
def test_computed_sizes_are_folded_into_constants(make, batch: int) -> None:
    build = Exporter()
    x = build.tensor("x", (1, 4, 3), signature=[-1, 4, 3])
    made = make(build, x)
    shape = build.tensors[made].shape
    y = build.tensor("y", shape, signature=[-1, *shape[1:]])
    build.operator("ADD", [made, made], [y], "AddOptions")
    data = build.bytes([x], [y])
    given = {} if batch == 1 else {"x": (batch, 4, 3)}
    static = fix_shapes(data, TFLITE, given).model
    assert set(names(static)) == {"RESHAPE", "ADD"}
    values = np.random.default_rng(2).normal(size=(batch, 4, 3)).astype("f4")
    (got,) = open_reference(static, TFLITE).run([values])
    assert np.array_equal(got, 2 * values.reshape(batch, *shape[1:]))
    assert fix_shapes(static, TFLITE, {}).model == static


def test_wrong_declared_shapes_are_corrected() -> None:
    """Converters store a size that they do not know as 1, also where it follows from others."""
    build = Exporter()
    x = build.tensor("x", (1, 4, 3), signature=[-1, 4, 3])
    three = (build.first(build.shape_of(x, 3)), build.scalar(-1), build.scalar(6))
    to = build.size("PACK", three, (3,), "PackOptions", valuesCount=3)
    y = build.reshape(x, to, (1, 1, 6))
    static = fix_shapes(build.bytes([x], [y]), TFLITE, {}).model
    graph = read_tflite(static).graphs[0]
    assert graph.tensors[graph.outputs[0]].shape == (1, 2, 6)


def test_initial_states_of_zeros_are_constants() -> None:
    """A GRU in int8: FILL by the batch, with the zero point."""
    build = Exporter()
    quantised = schema.QuantizationParametersT()
    quantised.scale, quantised.zeroPoint, quantised.quantizedDimension = [0.5], [7], 0
    more = {"type": schema.TensorType.INT8, "quantization": quantised}
    x, zero = build.tensor("x", (1, 4), **more), build.tensor("z", (), data=np.int8(7), **more)
    size = build.size(
        "PACK",
        [build.first(build.shape_of(x, 2)), build.scalar(4)],
        (2,),
        "PackOptions",
        valuesCount=2,
    )
    state, y = build.tensor("state", (1, 4), **more), build.tensor("y", (2, 4), **more)
    build.operator("FILL", [size, zero], [state])
    build.operator("CONCATENATION", [x, state], [y], "ConcatenationOptions")
    static = fix_shapes(build.bytes([x], [y]), TFLITE, {}).model
    assert names(static) == ["CONCATENATION"]
    assert np.int8([7] * 4).tobytes() in constant_bytes(static)


def test_folded_constants_are_16_byte_aligned() -> None:
    """Kernels on devices read them in place: schema.fbs wants 16 bytes."""
    build = Exporter()
    x = build.tensor("x", (1, 4, 3))
    static = fix_shapes(build.bytes([x], [keras(build, x)]), TFLITE, {}).model
    found = [each for each in constant_bytes(static) if each]
    assert found
    assert all(static.find(each) % 16 == 0 for each in found if static.count(each) == 1)


def test_shape_folding_leaves_weights_unchanged() -> None:
    """Half as large in float16: unpacked now they would take twice the flash."""
    build = TfliteBuilder()
    x, y = build.tensor("x", (1, 8)), build.tensor("y", (1, 8))
    half = build.tensor("h", (1, 8), schema.TensorType.FLOAT16, np.ones((1, 8), "f2"))
    whole = build.tensor("w", (1, 8))
    build.operator("DEQUANTIZE", [half], [whole], "DequantizeOptions")
    build.operator("MUL", [x, whole], [y], "MulOptions")
    data = build.bytes([x], [y])
    assert fix_shapes(data, TFLITE, {}).model == data
