"""MEAN and SUM of int8 or int16."""

from __future__ import annotations

from math import prod

from tinymlaas.compiler.layers import Pair, ReduceLayer
from tinymlaas.compiler.layers.arithmetic import quantize_multiplier
from tinymlaas.compiler.layers.scales import ratio
from tinymlaas.compiler.lower.context import Context
from tinymlaas.compiler.lower.tensor_checks import normalise_axis, require_affine
from tinymlaas.compiler.strides import contiguous


def split_axes(context: Context) -> tuple[tuple[Pair, ...], tuple[Pair, ...]]:
    """Return (count, stride) for each axis that a reduction keeps, and for each that it reduces."""
    context.check_arity(2)
    tensor = context.input()
    output = context.output()
    axes = {normalise_axis(axis, len(tensor.shape)) for axis in context.const_ints(1, "axes")}
    dims = list(zip(tensor.shape, contiguous(tensor.shape), strict=True))
    kept_axes = tuple(d for axis, d in enumerate(dims) if axis not in axes)
    reduced = tuple(d for axis, d in enumerate(dims) if axis in axes)
    context.check_shapes(prod(n for n, _ in kept_axes) == prod(output.shape))
    return kept_axes, reduced


def reduce(context: Context) -> None:
    """Lower SUM, and MEAN, whose division by the count goes into the multiplier."""
    kept_axes, reduced = split_axes(context)
    source = require_affine(context.input(), context.dtype)
    target = require_affine(context.output(), context.dtype)
    multiplier, shift = quantize_multiplier(ratio(source, target))
    if context.operator.name == "MEAN":
        count = prod(n for n, _ in reduced)
        # Add the bits that dividing by the count loses, as far as a shift allows.
        bits = min(count.bit_length() - 1, 32, 31 + shift)
        multiplier = (multiplier << bits) // count
        shift = shift - bits
    layer = ReduceLayer(
        kept_axes,
        reduced,
        input_zero_point=source.zero_point,
        output_zero_point=target.zero_point,
        multiplier=multiplier,
        shift=shift,
        dtype=context.dtype,
    )
    context.add(layer)
