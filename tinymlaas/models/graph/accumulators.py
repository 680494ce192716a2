"""Bounds the 32-bit sums of integer layers for all inputs, and fits channels that would overflow.

A sum is bias + Σ weight × (input − zero point). Each term's range includes 0, so the bounds also
hold for partial sums, at padded borders, and for a bias that has the zero point folded in.

To *fit* a channel is to change its weights, bias and scale so that its sum stays within int32.

`WEIGHTED` gives, for each operator with weights, their channel `axis` and the positions of the
activations (`source`) and the `bias` among its inputs.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from math import prod

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.models.graph import FLOAT, Affine, Graph, Operator, Origin, Tensor
from tinymlaas.models.graph.operators import WEIGHTED

MAX_BIAS = 2**29
"""A bias of this size leaves room for the products, also in kernels that double their sums."""
_MAX_SUM = 2**31 - 1
# A channel with a smaller factor gets the multiplier 0, so an overflow of its sum does not matter.
_MIN_FACTOR = 2.0**-32
# The factor of a channel whose result is constant. It is exact, and suits all fast kernels.
_CONSTANT_FACTOR = 2.0**-8
# The scale to which an 8-bit LSTM rescales the sums of its gates.
_LSTM_GATE_SCALE = 2.0**-12
# The worst case for an input that is quantised at run time: all its values have the same sign.
_DYNAMIC_SPAN = (0, 255)

Span = tuple[int, int]


def span_of(affine: Affine, dtype: str = "int8") -> Span:
    """Return the least and the greatest value of a quantised tensor, less its zero point."""
    limits = np.iinfo(dtype)
    return limits.min - affine.zero_point, limits.max - affine.zero_point


@dataclass(frozen=True, eq=False)
class Sums:
    """The accumulators of a layer, one for each output channel.

    Attributes:
        rows: The weights less their zero point, as [channel, tap].
        bias: Whole numbers, which need not fit 32 bits.
        factors: By how many quantisation steps a result moves if its sum moves by 1.
        span: The range of an input; see `span_of`.
    """

    rows: Array
    bias: Array
    factors: Array
    span: Span

    def bounds(self) -> Array:
        """Return each channel's least and greatest sum, as [2, channel]."""
        positive = np.maximum(self.rows, 0).sum(axis=1, dtype=np.float64)
        negative = np.minimum(self.rows, 0).sum(axis=1, dtype=np.float64)
        # The least sum has the least input at each positive weight, and the greatest input at each
        # negative one. The greatest sum has them the other way round.
        products = np.outer(self.span, positive) + np.outer(self.span[::-1], negative)
        return np.asarray(self.bias + products)

    def overflows(self) -> Array:
        """Return, for each channel, whether some input takes its sum beyond int32.

        For a factor of 1 or more, requantisation first shifts the sum to the left.
        """
        # The length of that shift is the factor's binary exponent.
        low, high = np.ldexp(self.bounds(), np.frexp(self.factors)[1].clip(0))
        return np.asarray((low < -_MAX_SUM - 1) | (high > _MAX_SUM))

    def fit(self, target: Affine) -> tuple[Sums, float]:
        """Return sums within int32, and by how many steps of `target` a result can move at most.

        A channel whose result is the same for all inputs loses its weights. Another one gets a
        coarser scale. That cannot help if only the shift to the left overflows.
        """
        # One huge bias would keep the whole layer from the fast kernels.
        needs_fitting = self.overflows() | (np.abs(self.bias) > 2 * MAX_BIAS)
        low, high = np.rint(self.bounds() * self.factors).clip(*span_of(target))
        is_constant = needs_fitting & (low == high)
        with_constants = Sums(
            np.where(is_constant[:, None], 0, self.rows),
            np.where(is_constant, low / _CONSTANT_FACTOR, self.bias),
            np.where(is_constant, _CONSTANT_FACTOR, self.factors),
            self.span,
        )
        divisors = np.where(
            needs_fitting, np.ceil(np.abs(with_constants.bias) / MAX_BIAS).clip(1), 1
        )
        fitted = with_constants._divide(divisors)
        # Double the scale of each channel that still overflows, until none does.
        while (is_overflowing := np.abs(fitted.bounds()).max(axis=0) > _MAX_SUM).any():
            divisors = np.where(is_overflowing, 2 * divisors, divisors)
            fitted = with_constants._divide(divisors)
        rounding_errors = replace(
            with_constants,
            rows=with_constants.rows - fitted.rows * divisors[:, None],
            bias=with_constants.bias - fitted.bias * divisors,
        )
        return fitted, float(np.abs(rounding_errors.bounds() * rounding_errors.factors).max())

    def _divide(self, divisors: Array) -> Sums:
        """Return these sums with each channel's scale made coarser by its divisor."""
        rows = np.rint(self.rows / divisors[:, None]).astype(self.rows.dtype)
        return Sums(rows, np.rint(self.bias / divisors), self.factors * divisors, self.span)


def terms_fit(count: int, *spans: Span) -> bool:
    """Return whether int32 holds any sum of `count` products with a factor from each span."""
    return count * prod(max(-low, high) for low, high in spans) <= _MAX_SUM


def fit_layer(layer: Operator) -> Operator:
    """Return an int8 `layer` with weights and bias for which no sum overflows; see `Sums.fit`."""
    weights = layer.inputs[1]
    layout = WEIGHTED[layer.name]
    if weights.data is None or not (sums := _read_layer(layer)).overflows().any():
        return layer
    fitted, _ = sums.fit(_affine(layer.outputs[0]))
    scales = _affine(weights).scales * fitted.factors / sums.factors
    integer_weights = fitted.rows.reshape(weights.data.swapaxes(0, layout.axis).shape).astype(
        np.int8
    )
    inputs = layer.inputs[: layout.bias]
    inputs[1] = replace(
        weights,
        data=integer_weights.swapaxes(0, layout.axis),
        affine=Affine.symmetric(scales, layout.axis),
    )
    bias_affine = Affine.symmetric(scales * _affine(inputs[layout.source]).scale)
    bias = fitted.bias.astype(np.int32)
    return replace(layer, inputs=[*inputs, Tensor(bias.shape, bias.dtype, bias, bias_affine)])


def find_overflows(graph: Graph) -> list[Origin]:
    """Return the operators, also within loops, for which some input overflows a 32-bit sum."""
    origins = []
    for operator in (op for part in graph.iter_with_subgraphs() for op in part.operators):
        # This skips float operators, and malformed ones, which the compilers explain.
        with suppress(ValueError, LookupError, ArithmeticError), np.errstate(all="ignore"):
            if any((x.overflows() & (x.factors >= _MIN_FACTOR)).any() for x in _read(operator)):
                origins.append(operator.origin)
    return list(dict.fromkeys(origins))


def find_dynamic_overflows(graph: Graph) -> list[Origin]:
    """Return the dynamic-range layers for which some input overflows a 32-bit sum.

    Such a layer rounds its float input to 8 bits in each inference, and adds its bias in float.
    """
    origins = []
    for layer in (op for part in graph.iter_with_subgraphs() for op in part.operators):
        with suppress(ValueError, LookupError):  # as in `find_overflows`
            weights = layer.inputs[1]
            layout = WEIGHTED[layer.name]
            if layer.inputs[layout.source].dtype != FLOAT or weights.data is None:
                continue
            zeros = _affine(weights).zero_points.astype(np.int16)[:, None]
            rows = weights.data.swapaxes(0, layout.axis).reshape(weights.shape[layout.axis], -1)
            # The symmetric range of -127 to 127 gives no larger sums.
            sums = Sums(rows - zeros, np.zeros(1), np.ones(1), _DYNAMIC_SPAN)
            if np.abs(sums.bounds()).max() > _MAX_SUM:
                origins.append(layer.origin)
    return list(dict.fromkeys(origins))


def _read(operator: Operator) -> Iterator[Sums]:
    """Yield the 32-bit accumulators of `operator`. Most int16 kernels have 64 bits instead."""
    name = operator.name
    inputs = operator.inputs
    result = operator.outputs[0]
    x = inputs[0]
    scale = _affine(result).scale
    is_8_bit = result.dtype.itemsize == 1
    if name in WEIGHTED:
        if is_8_bit or any(bias.dtype == np.int32 for bias in inputs[WEIGHTED[name].bias :]):
            yield _read_layer(operator)
    elif name == "BATCH_MATMUL" and is_8_bit:
        other = inputs[1]
        axis = -1 if operator.option("adj_y") else -2
        yield _read_product(x, other, scale, taps=(axis,))
    elif name in ("MEAN", "SUM"):
        # Here and for a pool, adding `count` inputs has the bounds of one weight of that size.
        count = prod(x.shape) // prod(result.shape)
        factor = _affine(x).scale / scale / (count if name == "MEAN" else 1)
        yield Sums(np.array([[count]]), np.zeros(1), np.array([factor]), _span(x))
    elif name == "AVERAGE_POOL_2D":
        window = operator.option("filter_height"), operator.option("filter_width")
        count = prod(map(min, window, x.shape[1:3]))
        yield Sums(np.array([[count]]), np.zeros(1), np.array([1 / count]), _span(x))
    elif name == "UNIDIRECTIONAL_SEQUENCE_LSTM" and is_8_bit:
        # TFLite's LSTM has the gates' input weights at the positions 1 to 4, their recurrent
        # weights at 5 to 8, their biases at 12 to 15, and the hidden state at 18.
        for gate in range(4):
            yield _read_product(x, inputs[1 + gate], _LSTM_GATE_SCALE, inputs[12 + gate].data)
            yield _read_product(inputs[18], inputs[5 + gate], _LSTM_GATE_SCALE)
    elif name == "SVDF":
        _, feature_weights, time_weights, bias, state = inputs
        yield _read_product(x, feature_weights, _affine(state).scale)
        filters = _read_product(state, time_weights, scale, bias.data)
        yield replace(filters, rows=filters.rows.reshape(result.shape[-1], -1))


def _read_layer(layer: Operator) -> Sums:
    """Return the accumulators of a convolution or a dense layer."""
    layout = WEIGHTED[layer.name]
    weights = layer.inputs[1]
    return _read_product(
        layer.inputs[layout.source],
        weights,
        _affine(layer.outputs[0]).scale,
        next((bias.data for bias in layer.inputs[layout.bias :]), None),
        taps=tuple(axis for axis in range(len(weights.shape)) if axis != layout.axis),
    )


def _read_product(
    x: Tensor,
    weights: Tensor,
    result_scale: float | np.float32,
    bias: Array | None = None,
    taps: tuple[int, ...] = (1,),
) -> Sums:
    """Return the sums of `x` times `weights`, over the weights' axes `taps`."""
    count = prod(weights.shape[axis] for axis in taps)
    span = _span(x)
    factors = _affine(weights).scales.astype(np.float64) * _affine(x).scale / result_scale
    if weights.data is None:
        # Both operands are computed, so take the sum of `count` extreme products.
        corners = np.outer(span, _span(weights))
        rows = np.array([[count]])
        span = corners.min(), corners.max()
    else:
        rows = np.moveaxis(weights.data, taps, range(-len(taps), 0)).reshape(-1, count)
        if zero := _affine(weights).zero_point:
            rows = rows.astype(np.int16) - zero
    return Sums(rows, np.zeros(1) if bias is None else bias.ravel().astype(float), factors, span)


def _affine(x: Tensor) -> Affine:
    if x.affine is None or x.dtype.kind not in "iu":
        raise ValueError("the tensor is not quantised")
    return x.affine


def _span(x: Tensor) -> Span:
    return span_of(_affine(x), x.dtype.name)
