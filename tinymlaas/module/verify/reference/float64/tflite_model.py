"""Interprets the usual float operators of a TFLite file in float64, which LiteRT cannot do.

The operators follow LiteRT's reference kernels (tensorflow/lite/kernels/internal/reference).
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.arrays import Array
from tinymlaas.models.float_limits import FLOAT_MAX
from tinymlaas.models.tflite.editing import unpack
from tinymlaas.models.tflite.model import constant_bytes, read_tflite
from tinymlaas.module.verify.reference.float64 import widen, windows

# By the numbers of ActivationFunctionType in schema.fbs: none, ReLU, ReLU from -1 to 1, ReLU6.
_ACTIVATION_BOUNDS = {1: (0.0, np.inf), 2: (-1.0, 1.0), 3: (0.0, 6.0)}
_SATURATING_OPERATORS = {
    *("ADD", "AVERAGE_POOL_2D", "CONV_2D", "DEPTHWISE_CONV_2D", "DIV", "FULLY_CONNECTED"),
    *("MAX_POOL_2D", "MUL", "SUB"),
}
_SAME = 0  # Padding.SAME in schema.fbs
_MIN_NORM = 1e-6  # the smallest divisor of L2_NORMALIZATION


@dataclass(frozen=True)
class _Node:
    """A TFLite operator's options, and the shape of its first output."""

    options: Any
    shape: tuple[int, ...]


class Float64TfliteInterpreter:
    """Runs a static TFLite model in float64 with NumPy, as a high-precision reference."""

    def __init__(self, data: bytes, *, saturates: bool = True) -> None:
        """Parse the TFLite model in `data`, and widen its float constants to float64.

        If it `saturates`, operators stop at the largest float32 where TFLM's do.

        Raises:
            UnsupportedModel: it has an operator that is not written here, or quantised tensors.
        """
        self._saturating = _SATURATING_OPERATORS if saturates else set()
        self._graph = graph = read_tflite(data).graphs[0]
        if unknown := {operator.name for operator in graph.operators} - _OPERATORS.keys():
            raise UnsupportedModel(f"the float64 reference does not implement {min(unknown)}")
        if any(tensor.quantization.scales and "INT" in tensor.type for tensor in graph.tensors):
            raise UnsupportedModel("the float64 reference cannot run quantised tensors")
        self._options = [
            operator.builtinOptions for operator in unpack(data).subgraphs[0].operators
        ]
        # By tensor index: the last operator that reads it, after which `run` frees its values.
        self._last_reader = {number: op for op in graph.operators for number in op.inputs}
        buffers = constant_bytes(data)
        self._constants = {
            number: widen(np.frombuffer(buffers[tensor.buffer], tensor.type.lower())).reshape(
                tensor.shape
            )
            for number, tensor in enumerate(graph.tensors)
            if tensor.data_bytes is not None
        }

    def run(self, inputs: Sequence[Array]) -> list[Array]:
        """Run the TFLite model in float64 and return its outputs. NumPy's errors are not caught."""
        graph = self._graph
        values = self._constants | dict(zip(graph.inputs, inputs, strict=True))
        for operator, options in zip(graph.operators, self._options, strict=True):
            shapes = [graph.tensors[number].shape for number in operator.outputs]
            operands = (values[number] for number in operator.inputs if number >= 0)
            results = _OPERATORS[operator.name](_Node(options, shapes[0]), *operands)
            if fused := getattr(options, "fusedActivationFunction", 0):
                results = np.clip(results, *_ACTIVATION_BOUNDS[fused])
            if operator.name in self._saturating and results.dtype.kind == "f":
                results = np.clip(results, -FLOAT_MAX, FLOAT_MAX)
            several = results if isinstance(results, list) else [results]
            for number, shape, result in zip(operator.outputs, shapes, several, strict=True):
                values[number] = np.reshape(result, shape)
            for number in set(operator.inputs).difference(graph.outputs):
                if self._last_reader[number] is operator:
                    values.pop(number, None)
        return [values[number] for number in graph.outputs]


def _read_window(node: _Node, x: Array, size: Sequence[int]) -> windows.PaddedWindow:
    """Return the window of a convolution or pool with a kernel of `size`, on the NHWC input `x`."""
    options = node.options
    strides = options.strideH, options.strideW
    dilations = getattr(options, "dilationHFactor", 1), getattr(options, "dilationWFactor", 1)
    pads = []
    for axis in range(2):
        covered_length = (
            (node.shape[1 + axis] - 1) * strides[axis] + (size[axis] - 1) * dilations[axis] + 1
        )
        total_padding = (
            max(covered_length - x.shape[1 + axis], 0) if options.padding == _SAME else 0
        )
        pads.append((total_padding // 2, total_padding - total_padding // 2))
    return windows.PaddedWindow(size, strides, dilations, pads)


def _conv(node: _Node, x: Array, weights: Array, bias: Any = 0.0) -> Any:
    """Convolve in TFLite's layout; `windows` wants the channels on axis 1, and not on axis 3."""
    window = _read_window(node, x, weights.shape[1:3])
    result = windows.convolve(np.moveaxis(x, 3, 1), np.moveaxis(weights, 3, 1), window)
    return np.moveaxis(result, 1, 3) + bias


def _make_pool_handler(
    function: Callable[[Array, windows.PaddedWindow], Array],
) -> Callable[..., Any]:
    def pool(node: _Node, x: Array) -> Array:
        window = _read_window(node, x, (node.options.filterHeight, node.options.filterWidth))
        return np.moveaxis(function(np.moveaxis(x, 3, 1), window), 1, 3)

    return pool


def _batch_matmul(node: _Node, x: Array, y: Array) -> Any:
    x = x.swapaxes(-1, -2) if getattr(node.options, "adjX", False) else x
    y = y.swapaxes(-1, -2) if getattr(node.options, "adjY", False) else y
    return x @ y


def _log_softmax(x: Array) -> Any:
    shifted = x - x.max(axis=-1, keepdims=True)
    return shifted - np.log(np.exp(shifted).sum(axis=-1, keepdims=True))


def _gelu(node: _Node, x: Array) -> Any:
    if getattr(node.options, "approximate", False):
        # The usual tanh approximation of GELU.
        return x / 2 * (1 + np.tanh(math.sqrt(2 / math.pi) * (x + 0.044715 * x**3)))
    return x / 2 * np.vectorize(math.erfc, otypes=[float])(-x / math.sqrt(2))


def _strided_slice(node: _Node, x: Array, begin: Array, end: Array, strides: Array) -> Any:
    options = node.options
    parts = list[Any]()
    if options.ellipsisMask or options.newAxisMask or options.offset:
        raise UnsupportedModel(
            "the float64 reference does not implement these STRIDED_SLICE options"
        )
    for axis, (first, last, step) in enumerate(zip(begin, end, strides, strict=True)):
        start = None if options.beginMask >> axis & 1 else first
        stop = None if options.endMask >> axis & 1 else last
        shrinks = options.shrinkAxisMask >> axis & 1
        parts.append((start or 0) if shrinks else slice(start, stop, step))
    return x[tuple(parts)]


def _gather(node: _Node, x: Array, indices: Array) -> Any:
    if getattr(node.options, "batchDims", 0):
        raise UnsupportedModel("the float64 reference does not implement GATHER in batches")
    return x.take(indices, getattr(node.options, "axis", 0))


def _slice(node: _Node, x: Array, begin: Array, _: Array) -> Any:
    return x[
        tuple(slice(start, start + size) for start, size in zip(begin, node.shape, strict=True))
    ]


def _split_by_sizes(_: _Node, x: Array, sizes: Array, axis: Array) -> Any:
    # A negative size stands for whatever the others leave.
    rest = x.shape[axis.item()] - sizes[sizes >= 0].sum()
    return np.split(x, np.where(sizes < 0, rest, sizes).cumsum()[:-1], axis.item())


def _make_optionless_handler(function: Callable[..., Any]) -> Callable[..., Any]:
    return lambda _, *operands: function(*operands)


def _make_reduction_handler(function: Callable[..., Any]) -> Callable[..., Any]:
    return lambda _, x, axes: function(x, axis=tuple({int(n) % x.ndim for n in axes.ravel()}))


_OPERATORS_WITHOUT_OPTIONS: dict[str, Callable[..., Any]] = {
    "ABS": np.abs,
    "ADD": np.add,
    "ARG_MAX": lambda x, axis: x.argmax(axis.item()),
    "ARG_MIN": lambda x, axis: x.argmin(axis.item()),
    "COS": np.cos,
    "DEQUANTIZE": lambda x: x.astype(np.float64),  # of float16 weights
    "DIV": lambda x, y: np.divide(x, y, dtype=x.dtype),  # the type makes it refuse integers
    "ELU": lambda x: np.where(x < 0, np.expm1(x), x),
    "EXP": np.exp,
    "FULLY_CONNECTED": lambda x, w, bias=0.0: x.reshape(-1, w.shape[1]) @ w.T + bias,
    "HARD_SWISH": lambda x: x * np.clip(x + 3, 0, 6) / 6,
    "L2_NORMALIZATION": lambda x: x / np.linalg.norm(x, axis=-1, keepdims=True).clip(_MIN_NORM),
    "LOG": np.log,
    "LOGISTIC": lambda x: 1 / (1 + np.exp(-x)),
    "LOG_SOFTMAX": _log_softmax,
    "MAXIMUM": np.maximum,
    "MINIMUM": np.minimum,
    "MUL": np.multiply,
    "NEG": np.negative,
    "PAD": np.pad,
    "PADV2": lambda x, pads, value: np.pad(x, pads, constant_values=value.item()),
    "POW": np.power,
    "PRELU": lambda x, slope: np.where(x < 0, x * slope, x),
    "RELU": lambda x: x.clip(0),
    "RELU6": lambda x: x.clip(0, 6),
    "RELU_N1_TO_1": lambda x: x.clip(-1, 1),
    "RSQRT": lambda x: 1 / np.sqrt(x),
    "SIN": np.sin,
    "SQRT": np.sqrt,
    "SQUARE": np.square,
    "SQUARED_DIFFERENCE": lambda x, y: np.square(x - y),
    "SUB": np.subtract,
    "TANH": np.tanh,
    "TILE": np.tile,
    "TRANSPOSE": np.transpose,
    # Every result gets the shape that the file declares for it.
    **dict.fromkeys(("EXPAND_DIMS", "RESHAPE", "SQUEEZE"), lambda x, *_: x),
}
_OPERATORS: dict[str, Callable[..., Any]] = {
    **{
        name: _make_optionless_handler(function)
        for name, function in _OPERATORS_WITHOUT_OPTIONS.items()
    },
    "AVERAGE_POOL_2D": _make_pool_handler(windows.average_pool),
    "BATCH_MATMUL": _batch_matmul,
    "CONCATENATION": lambda node, *parts: np.concatenate(parts, node.options.axis),
    "CONV_2D": _conv,
    "DEPTHWISE_CONV_2D": lambda node, x, w, *bias: _conv(node, x, w.swapaxes(0, 3), *bias),
    "GATHER": _gather,
    "GELU": _gelu,
    "LEAKY_RELU": lambda node, x: np.where(x < 0, x * node.options.alpha, x),
    "MAX_POOL_2D": _make_pool_handler(windows.max_pool),
    "MEAN": _make_reduction_handler(np.mean),
    "PACK": lambda node, *parts: np.stack(parts, node.options.axis),
    "REDUCE_MAX": _make_reduction_handler(np.max),
    "REDUCE_MIN": _make_reduction_handler(np.min),
    "SLICE": _slice,
    "SPLIT_V": _split_by_sizes,
    "SOFTMAX": lambda node, x: np.exp(_log_softmax(x * node.options.beta)),
    "SPLIT": lambda node, axis, x: np.split(x, node.options.numSplits, axis.item()),
    "STRIDED_SLICE": _strided_slice,
    "SUM": _make_reduction_handler(np.sum),
    "UNPACK": lambda node, x: list(np.moveaxis(x, node.options.axis, 0)),
}
