"""AVERAGE_POOL_2D and MAX_POOL_2D."""

from __future__ import annotations

from typing import Literal

from tinymlaas.compiler.layers import Pair, PoolLayer, PoolS16Layer, Shape4
from tinymlaas.compiler.lower.context import Context
from tinymlaas.compiler.lower.tensor_checks import CannotLower, as_nhwc
from tinymlaas.compiler.lower.windows import stride_dilation_padding

_SAME_SCALE = 1e-6  # the difference that TFLM allows between a pool's scales


def pool_geometry(
    context: Context,
) -> tuple[Literal["average", "max"], Shape4, Shape4, Pair, Pair, tuple[int, int, int, int]]:
    """Return a pool's kind, its input and output shapes, its window, stride and padding."""
    context.check_arity(1)
    size = context.options.filter_height, context.options.filter_width
    source = as_nhwc(context.input())
    target = as_nhwc(context.output())
    context.check_shapes((source[0], source[3]) == (target[0], target[3]))
    stride, _, padding = stride_dilation_padding(context, source, target, size)
    average = context.operator.name == "AVERAGE_POOL_2D"
    return "average" if average else "max", source, target, size, stride, padding


def pool(context: Context) -> None:
    """Lower AVERAGE_POOL_2D and MAX_POOL_2D."""
    geometry = pool_geometry(context)
    (source, target) = context.input_output_quantisation()
    # `wide` means that the pool computes int16, and not int8.
    if context.wide and abs(source.scale - target.scale) > _SAME_SCALE:
        raise CannotLower("its input and output must have the same quantisation")
    layer = PoolLayer(*geometry, *context.int_bounds())
    context.add(PoolS16Layer(layer) if context.wide else layer)
