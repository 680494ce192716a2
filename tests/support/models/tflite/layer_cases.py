"""Writes a TFLite model for each operator, number type and shape of the layer sweep.

A writer gets a graph and the sides of an image, and returns the result with the work that one of
its elements needs. Scales come from plausible samples; they need not be the operator's true range.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Literal, NamedTuple

import numpy as np
from ai_edge_litert import schema_py_generated as schema

from tests.support.models.tflite.tflite_graph import (
    RELU,
    Array,
    Graph,
    Steps,
    Tensor,
    _windows,
)
from tests.support.models.tflite.writer import make_table, tensor_type

SHAPES = {"small": (4, 4, 8), "odd": (7, 9, 13), "large": (16, 16, 32)}
DTYPES = ("int8", "int16", "uint8", "float32")
OF_POSITIVES = ("LOG", "POW", "RSQRT", "SQRT")
Unusual = Literal["-128", "a faint channel"]


class Written(NamedTuple):
    """A layer's result, and for each element its multiply-accumulates and its `steps`.

    A step is one requantisation, or one operation on floats. `compared` counts the inputs that are
    only compared or added.
    """

    result: Tensor
    macs: float = 0
    steps: float = 1
    compared: float = 0


class Layers(Graph):
    """Adds the operators that no network of `networks.py` has."""

    unusual: Unusual | None = None

    def grouped(self, x: Tensor, channels: int, groups: int, window: tuple[int, int]) -> Tensor:
        """Add a convolution in groups, with a ReLU."""
        seen = np.split(_windows(x.samples, window, 1, 1, True), groups, axis=4)
        weights, bias, numbers = self._weighted(x, (channels, *window, x.shape[3] // groups), 0)
        pairs = zip(seen, np.split(weights, groups), strict=True)
        sums = np.concatenate([np.tensordot(*pair, ((5, 6, 4), (1, 2, 3))) for pair in pairs], -1)
        options = make_table("Conv2DOptions", strideH=1, strideW=1, fusedActivationFunction=RELU)
        return self._add("CONV_2D", numbers, np.maximum(sums + bias, 0), options)

    def padded_pool(self, x: Tensor, kind: str, size: int, stride: int) -> Tensor:
        """Add a pool whose windows overlap."""
        made = _windows(x.samples, (size, size), stride, 1, True).max((5, 6))
        sizes = {"filterHeight": size, "filterWidth": size, "strideH": stride, "strideW": stride}
        options = make_table("Pool2DOptions", **sizes)
        return self._add(f"{kind}_POOL_2D", [x.number], made, options, x.steps)

    def resize(self, x: Tensor, kind: str) -> Tensor:
        """Add a resize that doubles height and width."""
        made = x.samples.repeat(2, 2).repeat(2, 3)
        options = make_table(f"Resize{kind.title().replace('_', '')}Options", halfPixelCenters=True)
        return self.operator(f"RESIZE_{kind}", [x, made.shape[2:4]], made, options, x.steps)

    def svdf(self, x: Tensor, units: int, memory: int) -> Tensor:
        """Add an SVDF of rank 1 with a state of int16."""
        features = self._weights((units, x.shape[1]), None)[1]
        data = self._random.integers(-3000, 3000, (units, memory))
        times = self._tensor(data.shape, "int16", 1e-4, 0, data)
        bias = self._tensor((units,), "int32", 1e-8, 0, np.zeros(units))
        state = self._tensor((1, units * memory), "int16", 1e-4, variable=True)
        made = self._random.normal(0, 0.3, (len(x.samples), 1, units))
        inputs = [x.number, features, times, bias, state]
        return self._add("SVDF", inputs, made, make_table("SVDFOptions", rank=1))

    def operator(
        self, name: str, inputs: list[Any], made: Any, options: Any = None, steps: Any = None
    ) -> Tensor:
        """Add any operator. `inputs` that are no tensors become constants of int32."""
        numbers = [x.number if isinstance(x, Tensor) else self._integers(x) for x in inputs]
        return self._add(name, numbers, made, options, steps)

    def positive_input(self, *shape: int) -> Tensor:
        """Add an input of positive numbers."""
        tensor = self._activation(self._random.uniform(0.1, 4, (2, *shape)))
        self._inputs.append(tensor.number)
        return tensor

    def converted(self, name: str, x: Tensor, dtype: str) -> Tensor:
        """Add a QUANTIZE or DEQUANTIZE to `dtype`."""
        self._dtype = dtype
        return self._add(name, [x.number], 1.3 * x.samples, None)

    def unscaled(
        self, name: str, inputs: list[Any], made: Any, dtype: str, options: Any = None
    ) -> Tensor:
        """Add an operator whose result is of `dtype` and has no scale."""
        result = self.operator(name, inputs, made, options)
        tensor = self._file.tensors[result.number]
        tensor.type = tensor_type(dtype)
        tensor.quantization = None
        return result

    def top(self, x: Tensor, count: int) -> Tensor:
        """Add a TOPK_V2, and return its values."""
        values = self.operator("TOPK_V2", [x, count], x.samples[..., :count], None, x.steps)
        self._file.operators[-1].outputs.append(self._tensor(values.shape, "int32"))
        return values

    def _weights(
        self, shape: tuple[int, ...], axis: int | None, gain: float = 1
    ) -> tuple[Array, int, Array]:
        if self.unusual:
            return self._unusual_weights(shape, axis, gain)
        if self._dtype != "uint8":
            return super()._weights(shape, axis, gain)
        # As TensorFlow 1 does: one scale, and a zero point that is seldom 128.
        real = self._random.normal(0, gain * (shape[axis or 0] / np.prod(shape)) ** 0.5, shape)
        scale, zero = self._steps(real)
        data = np.rint(real / scale + zero + 128).clip(0, 255)
        return real, self._tensor(shape, "uint8", scale, zero + 128, data), np.full(1, scale)

    def _unusual_weights(
        self, shape: tuple[int, ...], axis: int | None, gain: float
    ) -> tuple[Array, int, Array]:
        real = self._random.normal(
            0, gain * (1.5 * shape[axis or 0] / np.prod(shape)) ** 0.5, shape
        )
        if self.unusual == "a faint channel":  # which training has nearly switched off
            np.moveaxis(real, axis or 0, 0)[0] /= 2000
        others = tuple(each for each in range(len(shape)) if each != axis)
        # PyTorch's quantisers map the peak to 127.5. Trained with them, some weights are clipped.
        scales = abs(real).max(others, keepdims=True) / (140 if self.unusual == "-128" else 127)
        data = np.rint(real / scales).clip(-128, 127)
        return real, self._tensor(shape, "int8", scales.ravel(), 0, data, axis or 0), scales.ravel()

    def _activation(self, samples: Array, steps: Steps | None = None) -> Tensor:
        tensor = super()._activation(samples, steps)
        if self._dtype == "uint8":  # `steps` stay those of int8
            self._file.tensors[tensor.number].quantization.zeroPoint += 128
        return tensor

    @property
    def dtype(self) -> str:
        """The type of the activations."""
        return self._dtype


Writer = Callable[[Layers, int, int, int], Written]


def _conv(window: int, stride: int, g: Layers, h: int, w: int, c: int) -> Written:
    return Written(g.conv(g.input(1, h, w, c), c, (window, window), stride, RELU), window**2 * c)


def _with(unusual: Unusual, writer: Writer, g: Layers, h: int, w: int, c: int) -> Written:
    g.unusual = unusual
    return writer(g, h, w, c)


def _to_many_channels(g: Layers, h: int, w: int, c: int) -> Written:
    return Written(g.conv(g.input(1, 3, w // 4 + 1, 2 * c), 1280, activation=RELU), 2 * c)


def _long_dense(g: Layers, h: int, w: int, c: int) -> Written:
    return Written(g.dense(g.input(1, 4096), c, RELU), 4096)


def _first_conv(g: Layers, h: int, w: int, c: int) -> Written:
    return Written(g.conv(g.input(1, 2 * h, 2 * w, 3), c // 2, (3, 3), 2, RELU), 27)


def _conv_1d(g: Layers, h: int, w: int, c: int) -> Written:
    return Written(g.conv(g.input(1, 1, 2 * h + w, c), c, (1, 5), 1, RELU), 5 * c)


def _grouped(window: int, g: Layers, h: int, w: int, c: int) -> Written:
    groups = 3 if c % 4 else c // 16 + 2 if c > 8 else 2
    each = c // groups + c % 2
    y = g.grouped(g.input(1, h, w, groups * each), groups * each, groups, (window, window))
    return Written(y, window**2 * each)


def _depthwise(window: int, stride: int, g: Layers, h: int, w: int, c: int) -> Written:
    return Written(g.conv(g.input(1, h, w, c), None, (window, window), stride, RELU), window**2)


def _depthwise_1d(g: Layers, h: int, w: int, c: int) -> Written:
    return Written(g.conv(g.input(1, 2 * h + w, 1, 2 * c), None, (7, 1), 2, RELU), 7)


def _transposed(g: Layers, h: int, w: int, c: int) -> Written:
    return Written(g.upsample(g.input(1, h // 2, w // 2, c), c // 2, 4), 4 * c)


def _dense(g: Layers, h: int, w: int, c: int) -> Written:
    return Written(g.dense(g.input(1, h * w), c, RELU), h * w)


def _dense_rows(g: Layers, h: int, w: int, c: int) -> Written:
    return Written(g.dense(g.input(1, h + w, c), 2 * c), c)


def _matmul(turned: bool, g: Layers, h: int, w: int, c: int) -> Written:
    other = g.input(1, 2, *((h + w, c) if turned else (c, h + w)))
    return Written(g.matmul(g.input(1, 2, h + w, c), other, turned=turned), c)


def _lstm(g: Layers, h: int, w: int, c: int) -> Written:
    return Written(g.lstm(g.input(1, h, w), c), 4 * (w + c), 16)


def _svdf(g: Layers, h: int, w: int, c: int) -> Written:
    return Written(g.svdf(g.input(1, h + w), c, h), 2 * h + w, 2)


def _pool(kind: str, size: int, stride: int, g: Layers, h: int, w: int, c: int) -> Written:
    y = g.padded_pool(g.input(1, h, w, c), kind, size, stride)
    return Written(y, steps=kind != "MAX", compared=size**2)


def _global_pool(g: Layers, h: int, w: int, c: int) -> Written:
    return Written(g.pool(g.input(1, h, w, c), (h, w), "AVERAGE"), compared=h * w)


def _reduce(name: str, axes: tuple[int, ...], g: Layers, h: int, w: int, c: int) -> Written:
    x = g.input(1, h, w, c)
    made = getattr(x.samples, name.lower())(tuple(axis + 1 for axis in axes))
    y = g.operator(name, [x, axes], made, make_table("ReducerOptions"))
    return Written(y, compared=x.samples.size // made.size)


def _resize(name: str, g: Layers, h: int, w: int, c: int) -> Written:
    y = g.resize(g.input(1, h // 2 + 1, w // 2 + 1, c), name)
    return Written(y, 2, 1) if name == "BILINEAR" else Written(y, 0, 0)


def _binary(name: str, each_channel: bool, g: Layers, h: int, w: int, c: int) -> Written:
    a = g.input(1, h, w, c)
    b = g.input(1, *((1, 1) if each_channel else (h, w)), c)
    return Written(g.binary(name, a, b), 1 if name == "MUL" else 2)


def _extreme(name: str, g: Layers, h: int, w: int, c: int) -> Written:
    x = g.input(1, h, w, c)
    y = g.operator("REVERSE_V2", [x, [1]], x.samples, None, x.steps)
    return Written(g.operator(name, [x, y], x.samples, None, x.steps), 0, 0, 2)


def _prelu(g: Layers, h: int, w: int, c: int) -> Written:
    x = g.input(1, h, w, c)
    return Written(g.operator("PRELU", [x, g.input(1, 1, c)], x.samples), 1)


def _broadcast(name: str, axis: int, g: Layers, h: int, w: int, c: int) -> Written:
    """Write an operator whose second input repeats along `axis`."""
    shape = [1, h, w, c]
    a = g.input(*shape)
    shape[axis] = 1
    return Written(g.binary(name, a, g.input(*shape)), 1 if name == "MUL" else 2)


def _function(name: str, steps: int, g: Layers, h: int, w: int, c: int) -> Written:
    x = (g.positive_input if name in OF_POSITIVES else g.input)(1, h, w, c)
    unit = {"LOGISTIC": (1 / 256, -128), "TANH": (1 / 128, 0)}.get(name)
    unit = (2.0**-15, 0) if unit and g.dtype == "int16" else unit
    options = make_table("LeakyReluOptions", alpha=0.1) if name == "LEAKY_RELU" else None
    y = g.operator(name, [x], 1.5 * x.samples, options, unit)
    return Written(y, steps={"float32": steps, "int16": min(steps, 2)}.get(g.dtype, 0), compared=2)


def _softmax(g: Layers, h: int, w: int, c: int) -> Written:
    return Written(g.softmax(g.input(h, w + c)), steps=12 if g.dtype == "float32" else 3)


def _convert(name: str, g: Layers, h: int, w: int, c: int) -> Written:
    other = "float32" if name == "DEQUANTIZE" else "int8"
    return Written(g.converted(name, g.input(1, h, w, c), other), steps=2)


def _move(name: str, g: Layers, h: int, w: int, c: int) -> Written:
    x = g.input(1, h, w, c)
    data = x.samples
    margins = ((0, 0), (1, 1), (1, 1), (0, 0))
    picked = [(n * n + 1) % w for n in range(2 * w)]
    inputs, made, options = {
        "CONCATENATION": ([x], np.tile(data, 2), make_table("ConcatenationOptions", axis=3)),
        "PACK": ([x], np.stack([data] * 2, 2), make_table("PackOptions", valuesCount=2, axis=1)),
        "PAD": ([margins], np.pad(data, ((0, 0), *margins)), None),
        "REVERSE_V2": ([[2]], data, None),
        "SLICE": ([[0, 0, 0, 1], [1, h, w, c // 2]], data[..., : c // 2], None),
        "STRIDED_SLICE": (
            [[0] * 4, x.shape, [1, 2, 2, 1]],
            data[:, :, ::2, ::2],
            make_table("StridedSliceOptions"),
        ),
        "TILE": ([[1, 1, 2, 1]], np.tile(data, (2, 1)), None),
        "TRANSPOSE": ([[0, 3, 1, 2]], data.transpose(0, 1, 4, 2, 3), None),
        "BROADCAST_TO": ([[2, h, w, c]], data.repeat(2, 1), None),
        "MIRROR_PAD": ([margins], np.pad(data, ((0, 0), *margins)), make_table("MirrorPadOptions")),
        "GATHER": ([picked], data[:, :, :, picked], make_table("GatherOptions", axis=2)),
        "GATHER_ND": ([[[0, n % h, n] for n in picked]], data[:, 0, 0, picked], None),
    }[name]
    return Written(g.operator(name, [x, *inputs], made, options, x.steps), steps=0)


def _blocks(name: str, g: Layers, h: int, w: int, c: int) -> Written:
    spread = (1, 2 * h, 2 * w, c)
    other = (1, h, w, 4 * c) if "DEPTH" in name else (4, h, w, c)
    source, target = (spread, other) if name.startswith("SPACE") else (other, spread)
    x = g.input(*source)
    kind = name.title().replace("_", "")
    inputs = [x] if "DEPTH" in name else [x, [2, 2], [[0, 0]] * 2]
    options = make_table(f"{kind}Options", blockSize=2) if "DEPTH" in name else None
    return Written(g.operator(name, inputs, x.samples.reshape(-1, *target), options, x.steps), 0, 0)


def _extreme_of_channels(name: str, g: Layers, h: int, w: int, c: int) -> Written:
    x = g.input(1, h, w, c)
    if name.startswith("ARG"):
        kind = f"{name.title().replace('_', '')}Options"
        options = make_table(kind, outputType=schema.TensorType.INT32)
        return Written(g.unscaled(name, [x, 3], x.samples[..., 0], "int32", options), 0, 0, c)
    y = g.operator(name, [x, [3]], x.samples[..., 0], make_table("ReducerOptions"), x.steps)
    return Written(y, 0, 0, c)


def _top(g: Layers, h: int, w: int, c: int) -> Written:
    return Written(g.top(g.input(1, h * w), 3), 0, 0, h * w / 3)


def _select(g: Layers, h: int, w: int, c: int) -> Written:
    a = g.input(1, h, w, c)
    b = g.operator("REVERSE_V2", [a, [1]], a.samples, None, a.steps)
    larger = g.unscaled("GREATER", [a, b], a.samples, "bool")
    return Written(g.operator("SELECT_V2", [larger, a, b], a.samples, None, a.steps), 0, 0, 4)


def _cast(g: Layers, h: int, w: int, c: int) -> Written:
    x = g.input(1, h, w, c)
    return Written(g.unscaled("CAST", [x], x.samples, "int32"), 0, g.dtype == "float32")


def _normalise(name: str, g: Layers, h: int, w: int, c: int) -> Written:
    x = g.input(h, w + c)
    steps = (1 / 16, 127) if name == "LOG_SOFTMAX" else (1 / 128, 0)
    options = make_table("L2NormOptions") if name == "L2_NORMALIZATION" else None
    y = g.operator(name, [x], x.samples, options, steps)
    return Written(y, 1, 12 if (name, g.dtype) == ("LOG_SOFTMAX", "float32") else 3)


def _of_two_floats(name: str, steps: int, g: Layers, h: int, w: int, c: int) -> Written:
    a = g.positive_input(1, h, w, c)
    b = g.positive_input(1, h, w, c)
    return Written(g.operator(name, [a, b], a.samples), steps=steps)


# The steps of a float function are those of a polynomial that is exact to a float's last bits.
_FUNCTIONS = dict.fromkeys(("ABS", "LEAKY_RELU", "RELU", "RELU6"), 1) | {"HARD_SWISH": 4}
_FUNCTIONS |= dict.fromkeys(("ELU", "EXP", "GELU", "LOG", "LOGISTIC", "RSQRT", "SQRT", "TANH"), 14)
_MOVES = "CONCATENATION PACK PAD REVERSE_V2 SLICE STRIDED_SLICE TILE TRANSPOSE"
_MOVES += " BROADCAST_TO MIRROR_PAD GATHER GATHER_ND"
_BLOCKS = ("BATCH_TO_SPACE_ND", "DEPTH_TO_SPACE", "SPACE_TO_BATCH_ND", "SPACE_TO_DEPTH")
_EXTREMES = ("ARG_MAX", "ARG_MIN", "REDUCE_MAX", "REDUCE_MIN")
WRITERS: dict[str, Writer] = {
    "CONV_2D 1x1": partial(_conv, 1, 1),
    "CONV_2D 3x3": partial(_conv, 3, 1),
    "CONV_2D of RGB": _first_conv,
    "CONV_2D 1-D": _conv_1d,
    "CONV_2D to 1280": _to_many_channels,
    "CONV_2D groups 1x1": partial(_grouped, 1),
    "CONV_2D groups 3x3": partial(_grouped, 3),
    "DEPTHWISE_CONV_2D 3x3": partial(_depthwise, 3, 1),
    "DEPTHWISE_CONV_2D 5x5/2": partial(_depthwise, 5, 2),
    "DEPTHWISE_CONV_2D 1-D": _depthwise_1d,
    "TRANSPOSE_CONV": _transposed,
    "FULLY_CONNECTED": _dense,
    "FULLY_CONNECTED of 4096": _long_dense,
    "FULLY_CONNECTED rows": _dense_rows,
    "BATCH_MATMUL": partial(_matmul, False),
    "BATCH_MATMUL turned": partial(_matmul, True),
    "UNIDIRECTIONAL_SEQUENCE_LSTM": _lstm,
    "SVDF": _svdf,
    "MAX_POOL_2D 2x2/2": partial(_pool, "MAX", 2, 2),
    "MAX_POOL_2D 3x3/2": partial(_pool, "MAX", 3, 2),
    "AVERAGE_POOL_2D 3x3": partial(_pool, "AVERAGE", 3, 1),
    "AVERAGE_POOL_2D global": _global_pool,
    "MEAN of pixels": partial(_reduce, "MEAN", (1, 2)),
    "MEAN of rows": partial(_reduce, "MEAN", (1,)),
    "SUM of channels": partial(_reduce, "SUM", (3,)),
    **{f"RESIZE_{name}": partial(_resize, name) for name in ("BILINEAR", "NEAREST_NEIGHBOR")},
    **{name: partial(_binary, name, False) for name in ("ADD", "MUL", "SUB", "SQUARED_DIFFERENCE")},
    **{f"{name} by channel": partial(_binary, name, True) for name in ("ADD", "MUL")},
    **{f"{name} by pixel": partial(_broadcast, name, 3) for name in ("SUB", "MUL")},
    "ADD to each row": partial(_broadcast, "ADD", 1),
    **{name: partial(_extreme, name) for name in ("MAXIMUM", "MINIMUM")},
    "PRELU": _prelu,
    **{name: partial(_function, name, steps) for name, steps in _FUNCTIONS.items()},
    "SOFTMAX": _softmax,
    **{name: partial(_convert, name) for name in ("QUANTIZE", "DEQUANTIZE")},
    **{name: partial(_move, name) for name in _MOVES.split()},
    **{name: partial(_blocks, name) for name in _BLOCKS},
    **{name: partial(_extreme_of_channels, name) for name in _EXTREMES},
    "TOPK_V2": _top,
    "SELECT_V2 by GREATER": _select,
    "CAST": _cast,
    **{name: partial(_normalise, name) for name in ("L2_NORMALIZATION", "LOG_SOFTMAX")},
    "DIV": partial(_of_two_floats, "DIV", 7),
    "POW": partial(_of_two_floats, "POW", 29),
}
"""Each name begins with its operator's."""
_UNUSUAL: dict[str, Writer] = {
    "CONV_2D 1x1 -128": partial(_with, "-128", WRITERS["CONV_2D 1x1"]),
    "CONV_2D 3x3 -128": partial(_with, "-128", WRITERS["CONV_2D 3x3"]),
    "CONV_2D 1x1 faint": partial(_with, "a faint channel", WRITERS["CONV_2D 1x1"]),
    "CONV_2D 3x3 faint": partial(_with, "a faint channel", WRITERS["CONV_2D 3x3"]),
    "DEPTHWISE_CONV_2D 3x3 -128": partial(_with, "-128", WRITERS["DEPTHWISE_CONV_2D 3x3"]),
    "DEPTHWISE_CONV_2D 3x3 faint": partial(
        _with, "a faint channel", WRITERS["DEPTHWISE_CONV_2D 3x3"]
    ),
    "FULLY_CONNECTED -128": partial(_with, "-128", _dense),
    "UNIDIRECTIONAL_SEQUENCE_LSTM -128": partial(_with, "-128", _lstm),
}
WRITERS |= _UNUSUAL
_ONLY = {"SVDF": ("int8",), "UNIDIRECTIONAL_SEQUENCE_LSTM": ("int8",), "DEQUANTIZE": DTYPES[:3]}
_ONLY |= dict.fromkeys((*_UNUSUAL, "CONV_2D to 1280", "FULLY_CONNECTED of 4096"), ("int8",))
_BROADCASTS = ("ADD by channel", "ADD to each row", "MUL by pixel", "SUB by pixel")
_ONLY |= dict.fromkeys((*_BROADCASTS, "MEAN of rows"), ("int8",))
_ONLY |= {"DIV": ("int8", "float32"), "POW": ("float32",)}
# In int16 these use the float kernel.
_ONLY |= dict.fromkeys(("GELU", "RSQRT", "SQRT"), ("int8", "float32"))


def dtypes_of(name: str) -> tuple[str, ...]:
    """Return the number types in which the layer `name` can be written."""
    return _ONLY.get(name, DTYPES)


def write(name: str, dtype: str, shape: str, seed: int) -> tuple[bytes, Written]:
    """Return the file of one layer, and its work."""
    graph = Layers(np.random.default_rng(seed), dtype)
    written = WRITERS[name](graph, *SHAPES[shape])
    return graph.file(written.result), written
