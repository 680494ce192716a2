"""Describes quantised layers to TVM in integers, with the results of TensorFlow Lite Micro.

TVM's importer dequantises every operand. Here weights and activations keep their type, and sums
are int32. Multipliers, shifts and tables come from the layers of our own compiler. Each layer is a
tensor expression, for which TVM fuses and generates the loops as for its own operators.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from math import prod
from typing import Any

import numpy as np
from tvm import relax, te, tirx

from tinymlaas.compiler import layers
from tinymlaas.compiler.layers.constant_evaluation import as_elementwise_layer
from tinymlaas.compiler.layers.indexing import MinMaxLayer
from tinymlaas.compiler.layers.scales import RANGES
from tinymlaas.contract.tensors import DType
from tinymlaas.models.arrays import Array
from tinymlaas.workers.compilers.tvm import integer_softmax
from tinymlaas.workers.compilers.tvm.fixed_point import (
    clamp,
    rescale,
    rescale_by,
    shift_right_halves_up,
    to_int32,
)
from tinymlaas.workers.compilers.tvm.schedule.terms import Expr

# TVM's kOutEWiseFusable: element-wise operators may be fused after such a layer, but not before
# it. Rounding reads its operand twice, so the C of a series of layers would double with each.
_BEGINS_A_GROUP = 4
_STANDS_ALONE = 8  # TVM's kOpaque
_WEIGHT_BITS = 10  # the fraction bits of a bilinear weight along one axis
_Axes = Sequence[tuple[int, int]]  # the (length, stride) of each


@dataclass(frozen=True)
class IntegerOperator:
    """One operator of a model: its `operands` in Relax, and the type of its result."""

    builder: Any
    name: str
    operands: Sequence[Any]
    dtype: DType

    def emit(
        self, compute: Callable[..., Any], *arguments: Any, fusion: int = _BEGINS_A_GROUP
    ) -> Any:
        """Add the tensor expression that `compute` makes of Relax values and NumPy constants."""
        tensors = [relax.const(x) if isinstance(x, np.ndarray) else x for x in arguments]
        return self.builder.emit_te(
            compute, *tensors, primfunc_name_hint=self.name, primfunc_attrs={"op_pattern": fusion}
        )

    def operand(self, shape: Sequence[int], position: int = 0) -> Any:
        """Return an operand, seen in another shape."""
        return self.builder.emit(relax.op.reshape(self.operands[position], tuple(shape)))

    def saturate(self, value: Expr, bounds: tuple[int, int] | None = None) -> Expr:
        """Return int32 in the result's type, clamped to `bounds` or else to that type's range."""
        return clamp(value, *(bounds or RANGES[self.dtype])).astype(self.dtype.value)

    def map_elements(self, size: int, function: Callable[..., Expr], *tables: Array) -> Any:
        """Add a function of each element of the first operand, and of constant `tables`."""

        def compute(x: Any, *constants: Any) -> Any:
            return te.compute((size,), lambda i: function(x[i], *constants), name=self.name)

        return self.emit(compute, self.operand((size,)), *tables)


def convert_layer(layer: layers.Layer, operator: IntegerOperator) -> Any:
    """Return the Relax value of a quantised `layer`, in any shape; None if it has no form here."""
    convert = _CONVERTERS.get(type(layer))
    return None if convert is None else convert(layer, operator)


def _convolution(layer: layers.Convolution, operator: IntegerOperator) -> Any:
    """Convert a convolution: plain, in groups, or depthwise."""
    is_depthwise = isinstance(layer, layers.DepthwiseLayer)
    channels = layer.output_shape[3]
    depth = 1 if is_depthwise else layer.weights.shape[3]  # the input channels of one filter
    filters_in_group = channels // (layer.input_shape[3] // depth)
    # Padding must add nothing, so there each input loses its zero point. Elsewhere the bias can.
    zero_point = layer.quant.input_zero_point
    subtracted = zero_point if any(layer.padding) else 0
    filters = np.moveaxis(layer.weights, 3, 0) if is_depthwise else layer.weights
    bias = _fold_zero_point(layer.bias, filters, zero_point - subtracted)

    def sums(image: Any, weights: Any) -> Any:
        window = _Window(layer.input_shape, layer.weights.shape[1:3], layer, layer.dilation)
        inner = te.reduce_axis((0, depth), "rc")

        def element(n: Expr, y: Expr, x: Expr, c: Expr) -> Expr:
            first = c // filters_in_group * depth if filters_in_group < channels else 0
            value = window.read(
                y,
                x,
                lambda row, column: to_int32(image[n, row, column, first + inner]) - subtracted,
            )
            weight = weights[(0, *window.taps, c) if is_depthwise else (c, *window.taps, inner)]
            return te.sum(value * to_int32(weight), axis=[*window.taps, inner])

        return te.compute(layer.output_shape, element, name="sums")

    source = operator.operand(layer.input_shape)
    return _requantise(operator, sums, source, layer.weights, bias, layer.quant)


def _dense(layer: layers.DenseLayer, operator: IntegerOperator) -> Any:
    channels, depth = layer.weights.shape
    bias = _fold_zero_point(layer.bias, layer.weights, layer.quant.input_zero_point)

    def sums(rows: Any, weights: Any) -> Any:
        k = te.reduce_axis((0, depth), "k")
        return te.compute(
            (layer.batch, channels),
            lambda n, c: te.sum(to_int32(rows[n, k]) * to_int32(weights[c, k]), axis=k),
            name="sums",
        )

    source = operator.operand((layer.batch, depth))
    return _requantise(operator, sums, source, layer.weights, bias, layer.quant)


def _fold_zero_point(bias: Array, filters: Array, zero_point: int) -> Array:
    """Return the bias with which Σ w × x equals bias + Σ w × (x − zero_point), modulo 2^32."""
    totals = filters.reshape(len(bias), -1).sum(axis=1, dtype=np.int64)
    return np.asarray(bias - zero_point * totals).astype(np.int32)


def _requantise(
    operator: IntegerOperator,
    sum_products: Callable[[Any, Any], Any],
    source: Any,
    weights: Array,
    bias: Array,
    quant: layers.Requantisation,
) -> Any:
    """Add a layer that rescales sums of products, whose last axis is the channel."""
    # A multiplier of 0 gives 0 with any shift, and one to the right needs the least code.
    shifts = np.where(quant.multipliers == 0, -1, quant.shifts).astype(np.int8)
    bounds = quant.activation_min, quant.activation_max
    # After a ReLU it does not matter how negative sums are rounded.
    signed = quant.activation_min < quant.output_zero_point

    def compute(x: Any, filters: Any, offsets: Any, *factors: Any) -> Any:
        sums = sum_products(x, filters)

        def element(*indices: Expr) -> Expr:
            channel = indices[-1]
            factor = [table[channel] for table in factors] or (quant.multipliers[0], shifts[0])
            multiplier, shift = map(to_int32, factor)
            total = sums[indices] + offsets[channel]
            scaled = rescale(total, multiplier, shift, shifts, signed=signed)
            return operator.saturate(scaled + quant.output_zero_point, bounds)

        return te.compute(sums.shape, element, name=operator.name)

    per_channel = (quant.multipliers, shifts) if len(shifts) > 1 else ()
    return operator.emit(compute, source, weights, bias, *per_channel)


class _Window:
    """A window that slides over a padded image; `taps` are its two reduction axes."""

    def __init__(
        self,
        image: layers.Shape4,
        size: Sequence[int],
        layer: layers.Convolution | layers.PoolLayer,
        dilation: layers.Pair = (1, 1),
    ) -> None:
        self.taps = (te.reduce_axis((0, size[0]), "ry"), te.reduce_axis((0, size[1]), "rx"))
        self._lengths = image[1:3]
        self._size = size
        self._stride = layer.stride
        self._padding = layer.padding
        self._dilation = dilation

    def read(self, y: Expr, x: Expr, load: Callable[[Expr, Expr], Expr], outside: int = 0) -> Expr:
        """Return what `load` gives at the current tap of output (y, x); `outside` in padding."""
        coordinates = []
        inside = []
        for axis, position in enumerate((y, x)):
            coordinate = self._start(axis, position) + self.taps[axis] * self._dilation[axis]
            coordinates.append(coordinate)
            if self._padding[axis]:
                inside.append(coordinate >= 0)
            if self._padding[2 + axis]:
                inside.append(coordinate < self._lengths[axis])
        value = load(*coordinates)
        return tirx.if_then_else(tirx.all(*inside), value, to_int32(outside)) if inside else value

    def count_inside(self, y: Expr, x: Expr) -> Expr:
        """Return how many taps of the undilated window of output (y, x) lie in the image."""
        count = to_int32(1)
        for axis, position in enumerate((y, x)):
            start = self._start(axis, position)
            end = tirx.min(start + self._size[axis], self._lengths[axis])
            is_padded = self._padding[axis] or self._padding[2 + axis]
            count *= to_int32(end - tirx.max(start, 0) if is_padded else self._size[axis])
        return count

    def _start(self, axis: int, position: Expr) -> Expr:
        return position * self._stride[axis] - self._padding[axis]


def _pool(layer: layers.PoolLayer | layers.PoolS16Layer, operator: IntegerOperator) -> Any:
    """Convert a pool. An average rounds halves away from zero, and does not count padding."""
    pool = layer.pool if isinstance(layer, layers.PoolS16Layer) else layer
    is_average = pool.kind == "average"
    combine, neutral = (te.sum, 0) if is_average else (te.max, RANGES[DType.INT32][0])

    def compute(image: Any) -> Any:
        window = _Window(pool.input_shape, pool.window, pool)

        def total(n: Expr, y: Expr, x: Expr, c: Expr) -> Expr:
            value = window.read(
                y, x, lambda row, column: to_int32(image[n, row, column, c]), neutral
            )
            return combine(value, axis=list(window.taps))

        totals = te.compute(pool.output_shape, total, name="totals")

        def element(n: Expr, y: Expr, x: Expr, c: Expr) -> Expr:
            value = totals[n, y, x, c]
            if is_average:
                count = window.count_inside(y, x)
                half = tirx.Select(value > 0, count >> 1, -(count >> 1))
                value = tirx.truncdiv(value + half, count)
            return operator.saturate(value, (pool.activation_min, pool.activation_max))

        return te.compute(pool.output_shape, element, name=operator.name)

    return operator.emit(compute, operator.operand(pool.input_shape))


def _offset(indices: Sequence[Expr], strides: Sequence[int]) -> Expr:
    """Return the offset in a flat tensor that these indices reach."""
    return sum((index * stride for index, stride in zip(indices, strides, strict=True)), start=0)


def _elementwise(
    layer: layers.AddLayer | layers.ElementwiseLayer, operator: IntegerOperator
) -> Any:
    """Convert an operation on two tensors, either of which may be broadcast."""
    pair = as_elementwise_layer(layer)
    factors = list(zip(pair.multipliers, pair.shifts, strict=True))

    def combine(a: Expr, b: Expr) -> Expr:
        if pair.kind in ("minimum", "maximum"):
            return tirx.min(a, b) if pair.kind == "minimum" else tirx.max(a, b)
        if pair.kind == "mul":
            return rescale_by(a * b, *factors[0])
        first = rescale_by(a * (1 << pair.left_shift), *factors[0])
        second = rescale_by(b * (1 << pair.left_shift), *factors[1])
        return rescale_by(first + second if pair.kind == "add" else first - second, *factors[2])

    def compute(*operands: Any) -> Any:
        def element(*indices: Expr) -> Expr:
            sides = zip(operands, pair.strides, pair.input_zero_points, strict=True)
            a, b = (to_int32(x[_offset(indices, strides)]) - zero for x, strides, zero in sides)
            value = combine(a, b) + pair.output_zero_point
            if pair.kind in ("minimum", "maximum"):
                return value.astype(operator.dtype.value)
            return operator.saturate(value, (pair.activation_min, pair.activation_max))

        return te.compute(pair.shape, element, name=operator.name)

    if pair.kind not in ("add", "sub", "mul", "minimum", "maximum"):
        return None
    return operator.emit(compute, operator.operand((-1,), 0), operator.operand((-1,), 1))


def _reduce(
    operator: IntegerOperator,
    kept_axes: _Axes,
    reduced_axes: _Axes,
    combine: Callable[..., Expr],
    finish: Callable[[Expr], Expr],
) -> Any:
    """Add a layer that combines the elements along the `reduced_axes` as int32."""
    lengths, strides = zip(*(kept_axes or [(1, 0)]), strict=True)
    inner_lengths, inner_strides = zip(*(reduced_axes or [(1, 0)]), strict=True)

    def compute(x: Any) -> Any:
        axes = [te.reduce_axis((0, length), f"k{n}") for n, length in enumerate(inner_lengths)]

        def total(*indices: Expr) -> Expr:
            offset = _offset((*indices, *axes), (*strides, *inner_strides))
            return combine(to_int32(x[offset]), axis=axes)

        totals = te.compute(lengths, total, name="totals")
        return te.compute(lengths, lambda *indices: finish(totals[indices]), name=operator.name)

    return operator.emit(compute, operator.operand((-1,)))


def _mean(layer: layers.ReduceLayer, operator: IntegerOperator) -> Any:
    """Convert MEAN or SUM; the multiplier of a mean includes its division."""
    zero_points = layer.input_zero_point * prod(length for length, _ in layer.reduced)

    def finish(total: Expr) -> Expr:
        scaled = rescale_by(total - zero_points, layer.multiplier, layer.shift)
        return operator.saturate(scaled + layer.output_zero_point)

    return _reduce(operator, layer.kept, layer.reduced, te.sum, finish)


def _extreme(layer: MinMaxLayer, operator: IntegerOperator) -> Any:
    """Convert REDUCE_MAX or REDUCE_MIN. TVM itself finds the index of an extreme."""
    if layer.index is not None:
        return None
    combine = te.max if layer.largest else te.min
    dtype = operator.dtype.value
    return _reduce(operator, layer.kept, layer.reduced, combine, lambda x: x.astype(dtype))


def _bilinear(layer: layers.BilinearLayer, operator: IntegerOperator) -> Any:
    """Convert RESIZE_BILINEAR, which rounds halves away from zero."""
    images, _, _, depth = layer.input_shape

    def neighbours(table: Any, position: Expr) -> tuple[tuple[Expr, Expr], ...]:
        lower, upper, weight = (to_int32(table[position, column]) for column in range(3))
        return (lower, (1 << _WEIGHT_BITS) - weight), (upper, weight)

    def compute(image: Any, rows: Any, columns: Any) -> Any:
        def element(n: Expr, y: Expr, x: Expr, c: Expr) -> Expr:
            total = sum(
                to_int32(image[n, row, column, c]) * (row_weight * column_weight)
                for row, row_weight in neighbours(rows, y)
                for column, column_weight in neighbours(columns, x)
            )
            nudged = total + (total >> 31)
            return shift_right_halves_up(nudged, 2 * _WEIGHT_BITS - 1).astype("int8")

        shape = (images, len(layer.rows), len(layer.columns), depth)
        return te.compute(shape, element, name=operator.name)

    return operator.emit(compute, operator.operand(layer.input_shape), layer.rows, layer.columns)


def _softmax(layer: layers.SoftmaxLayer, operator: IntegerOperator) -> Any:
    rows = operator.operand((layer.rows, layer.size))
    exponentials = integer_softmax.list_exponentials(layer)
    return operator.emit(integer_softmax.compute, rows, exponentials, fusion=_STANDS_ALONE)


def _lookup(layer: layers.LutLayer, operator: IntegerOperator) -> Any:
    """Convert a function of one byte. The layer's table treats uint8 as the int8 of its bits."""
    results = layer.table.view(operator.dtype.value)
    if str(operator.operands[0].ty.dtype) == "uint8":
        in_order = np.roll(results, 128)
        return operator.map_elements(layer.size, lambda x, table: table[to_int32(x)], in_order)
    return operator.map_elements(layer.size, lambda x, table: table[to_int32(x) + 128], results)


def _quantize(layer: layers.QuantizeLayer, operator: IntegerOperator) -> Any:
    """Convert QUANTIZE of floats, which rounds halves away from zero. TVM rounds them to even."""
    low, high = (tirx.const(n - layer.zero_point, "float32") for n in RANGES[layer.target])

    def quantise(x: Expr) -> Expr:
        steps = x / tirx.const(layer.scale, "float32")
        # The whole part of twice a number tells whether its fraction is a half or more.
        halves = to_int32(tirx.min(tirx.Select(steps > low, steps, low), high) * 2)
        return (tirx.truncdiv(halves + (halves >> 31 | 1), 2) + layer.zero_point).astype(
            layer.target.value
        )

    return operator.map_elements(layer.size, quantise)


def _dequantize(layer: layers.DequantizeLayer, operator: IntegerOperator) -> Any:
    scale = tirx.const(layer.scale, "float32")
    return operator.map_elements(
        layer.size, lambda x: (to_int32(x) - layer.zero_point).astype("float32") * scale
    )


def _requantize(layer: layers.RequantizeLayer, operator: IntegerOperator) -> Any:
    def requantise(x: Expr) -> Expr:
        scaled = rescale_by(to_int32(x) - layer.input_zero_point, layer.multiplier, layer.shift)
        return operator.saturate(scaled + layer.output_zero_point)

    return operator.map_elements(layer.size, requantise)


_CONVERTERS: dict[type[layers.Layer], Callable[[Any, IntegerOperator], Any]] = {
    layers.AddLayer: _elementwise,
    layers.BilinearLayer: _bilinear,
    layers.ConvLayer: _convolution,
    layers.DenseLayer: _dense,
    layers.DepthwiseLayer: _convolution,
    layers.DequantizeLayer: _dequantize,
    layers.ElementwiseLayer: _elementwise,
    layers.LutLayer: _lookup,
    layers.PoolLayer: _pool,
    layers.PoolS16Layer: _pool,
    layers.QuantizeLayer: _quantize,
    layers.ReduceLayer: _mean,
    layers.RequantizeLayer: _requantize,
    layers.SoftmaxLayer: _softmax,
    MinMaxLayer: _extreme,
}
