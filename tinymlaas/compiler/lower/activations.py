"""Lowers activations, SOFTMAX and (de)quantisation: to lookup tables for int8, otherwise to loops.

`context.wide` means that the operator computes int16.
"""

from __future__ import annotations

from math import isfinite, log2, prod

import numpy as np

from tinymlaas.compiler.layers import (
    DequantizeLayer,
    Layer,
    LutLayer,
    QuantizeLayer,
    ReluS16Layer,
    RequantizeLayer,
    SigmoidS16Layer,
    SoftmaxLayer,
    SoftmaxS16Layer,
    lookup_tables,
)
from tinymlaas.compiler.layers.arithmetic import quantize_multiplier
from tinymlaas.compiler.layers.constant_evaluation import evaluate
from tinymlaas.compiler.layers.scales import RANGES, input_radius, quantised, ratio
from tinymlaas.compiler.lower.context import Context
from tinymlaas.compiler.lower.tensor_checks import CannotLower, require_affine, require_type
from tinymlaas.contract.tensors import DType
from tinymlaas.models.graph import Affine

_INTEGERS = (DType.INT8, DType.INT16, DType.UINT8)
_BYTES = (DType.INT8, DType.UINT8)
# The types that QUANTIZE converts, in TFLM (quantize_common.cc) or else in LiteRT (quantize.cc).
# For other pairs of types no result is defined.
_QUANTIZE_OUTPUT_TYPES = {
    DType.FLOAT32: _INTEGERS,
    DType.INT8: (*_INTEGERS, DType.INT32),
    DType.INT16: (DType.INT8, DType.INT16, DType.INT32),
    DType.INT32: (DType.INT8, DType.INT16),
    DType.UINT8: _BYTES,
}

_MAX_SOFTMAX_CLASSES = 4095  # the sum of an int8 softmax has 12 integer bits
_MAX_CLASSES_S16 = 65_535  # the sum of an int16 softmax has 31 bits
_UNIT = 2.0**-15  # scale of int16 results between -1 and 1


def checked_element_count(context: Context) -> int:
    """Check that an element-wise operator's input and output shapes match; return the element
    count.
    """
    context.check_arity(1)
    context.check_shapes(context.input().shape == context.output().shape)
    return prod(context.input().shape)


def relu(context: Context) -> None:
    """Lower RELU and LEAKY_RELU, which requantise, and RELU6, which TFLM only clamps."""
    size = checked_element_count(context)
    leaky = context.operator.name == "LEAKY_RELU"
    alpha = context.options.alpha if leaky else 0.0
    if not isfinite(alpha):
        raise CannotLower(f"alpha {alpha} is not a finite number")
    source, target = context.input_output_quantisation()
    low, high = RANGES[context.dtype]
    if context.operator.name == "RELU6":
        if not source.equals(target):
            raise CannotLower("its input and output must have the same quantisation")
        high = int(min(high, quantised(6.0, source)))
    # The (multiplier, shift) for inputs above and below zero. For int8, this int16 layer only
    # carries the numbers from which the table is made.
    above, below = (quantize_multiplier(ratio(source, target, slope)) for slope in (1, abs(alpha)))
    layer = ReluS16Layer(size, above, below, alpha < 0, low if leaky else target.zero_point, high)
    if context.wide:
        context.add(layer)
    else:
        context.add(LutLayer(size, lookup_tables.relu_table(layer, source, target)))


def logistic_or_tanh(context: Context) -> None:
    """Lower LOGISTIC and TANH."""
    size = checked_element_count(context)
    kind = context.operator.name.lower()
    source, target = context.input_output_quantisation()
    if context.wide:
        if not _is_near_power_of_two(float(target.scale), -15):
            raise CannotLower(f"its output scale must be 2^-15, not {target.scale}")
        context.add(SigmoidS16Layer(kind, size, *_table_input_rescaling(kind, float(source.scale))))
        return
    zero = 0 if kind == "tanh" else -128
    if target.zero_point != zero:
        raise CannotLower(f"its output zero point must be {zero}, not {target.zero_point}")
    if not 2.0**-27 <= source.scale < 16:
        raise CannotLower(
            f"input scale {source.scale:g} is out of range: the int8 kernel needs 2^-27 to 16"
        )
    context.add(LutLayer(size, lookup_tables.logistic_or_tanh_table(kind, source, target)))


def _is_near_power_of_two(scale: float, power: int) -> bool:
    """Return whether `scale` is close enough to 2^`power` for TFLite to treat it as equal."""
    return abs(log2(scale) - power) < 1e-3


def _table_input_rescaling(kind: str, scale: float) -> tuple[int, int]:
    """Return multiplier and right shift from `scale` to that of TFLite's table, 2^-12 / 3."""
    # A scale of 2^-12, and for tanh also 2^-11, needs only an exact factor of 3 or 6.
    for left in (0, 1) if kind == "tanh" else (0,):
        if _is_near_power_of_two(scale, left - 12):
            return 3 << left, 0
    # Double the factor until it fills the 15 bits of a positive int16.
    multiplier = scale * 4096.0 * 3.0
    shift = 0
    while multiplier <= 32767 / 2 and shift <= 30:
        multiplier = multiplier * 2
        shift = shift + 1
    if multiplier >= 1 << 15:
        raise CannotLower(
            f"input scale {scale:g} is out of range for the int16 kernel's lookup table"
        )
    return int(multiplier), shift


def hard_swish(context: Context) -> None:
    """Lower HARD_SWISH."""
    size = checked_element_count(context)
    source = require_affine(context.input(), DType.INT8)
    target = require_affine(context.output(), DType.INT8)
    context.add(LutLayer(size, lookup_tables.hard_swish(source, target)))


def quantize(context: Context) -> None:
    """Lower QUANTIZE from float32, or from integers of another scale."""
    size = checked_element_count(context)
    kind = require_type(context.output(), *RANGES)
    target = require_affine(context.output(), kind)
    input_type = require_type(context.input(), *_QUANTIZE_OUTPUT_TYPES)
    if kind not in _QUANTIZE_OUTPUT_TYPES[input_type]:
        raise CannotLower(f"TFLite has no kernel that turns {input_type} into {kind}")
    if input_type is DType.FLOAT32:
        even = bool(context.options.halves_to_even)
        context.add(QuantizeLayer(size, float(target.scale), target.zero_point, kind, even))
        return
    source = require_affine(context.input(), input_type)
    multiplier, shift = quantize_multiplier(ratio(source, target))
    layer: Layer = RequantizeLayer(
        size=size,
        source=input_type,
        target=kind,
        input_zero_point=source.zero_point,
        output_zero_point=target.zero_point,
        multiplier=multiplier,
        shift=shift,
    )
    if input_type in _BYTES and kind in _BYTES:
        # A table maps bytes to bytes, both read as int8: the entry for a uint8 of 200 is at −56.
        results = evaluate(layer, [lookup_tables.EVERY_INT8.astype(input_type.value)])
        layer = LutLayer(size, np.asarray(results).view(np.int8))
    context.add(layer)


def dequantize(context: Context) -> None:
    """Lower DEQUANTIZE to float32: of integers, or of the constants of a float16 model."""
    if context.input().element_type is DType.FLOAT16:
        checked_element_count(context)
        require_type(context.output(), DType.FLOAT32)
        context.output().data = context.constant(0, "float16 input").astype(np.float32)
        return
    size = checked_element_count(context)
    kind = require_type(context.input(), *_INTEGERS)
    source = require_affine(context.input(), kind)
    require_type(context.output(), DType.FLOAT32)
    context.add(DequantizeLayer(size, float(source.scale), source.zero_point, kind))


def softmax(context: Context) -> None:
    """Lower SOFTMAX: int16, or int8 with an output scale of 1/256 and zero point −128."""
    count = checked_element_count(context)
    beta = context.options.beta
    source, target = context.input_output_quantisation()
    context.check_shapes(bool(context.input().shape))
    size = context.input().shape[-1]
    if context.wide:
        context.add(_softmax_s16(count // size, size, beta, float(source.scale), target))
    elif target.equals(Affine.of(1 / 256, -128)):
        context.add(softmax_s8(count // size, size, beta, float(source.scale)))
    else:
        raise CannotLower("its output must have scale 1/256 and zero point -128")


def softmax_s8(rows: int, size: int, beta: float, scale: float) -> SoftmaxLayer:
    """Build an int8 softmax layer, which scales each difference from the row's maximum to Q5.26."""
    if not beta * scale * (1 << 26) > 1:  # also refuses NaN
        raise CannotLower(
            f"input scale {scale:g} with beta {beta:g} is too small for the int8 softmax"
        )
    if size > _MAX_SOFTMAX_CLASSES:
        raise CannotLower(f"rows of {size} elements are not supported: the sum has 12 integer bits")
    # A factor that is capped below needs a shift of 31. Then only a difference of 0 counts.
    multiplier, shift = quantize_multiplier(
        min(beta * scale * (1 << 26), 2.0**31 - 1), max_shift=31
    )
    # The last argument is the most negative difference that fits the 5 integer bits.
    return SoftmaxLayer(rows, size, multiplier, shift, -input_radius(5, shift))


def _softmax_s16(rows: int, size: int, beta: float, scale: float, target: Affine) -> Layer:
    """Build an int16 softmax layer that uses TFLite's lookup table of exp from −10 to 0."""
    if not abs(float(target.scale) - _UNIT) <= 0.001 * _UNIT:
        raise CannotLower(f"its output scale must be 2^-15, not {target.scale}")
    if not isfinite(beta) or beta <= 0:
        raise CannotLower(f"beta {beta:g} is not a positive number")
    if size > _MAX_CLASSES_S16:
        raise CannotLower(f"rows of {size} elements are too long for the int16 softmax")
    # The table spreads the 65,535 steps of an int16 over a range of 10.
    return SoftmaxS16Layer(rows, size, *quantize_multiplier(scale * beta / (10.0 / 65535.0)))
