"""Output size and padding of convolutions and pools, as TFLite computes them."""

from __future__ import annotations

from tinymlaas.compiler.layers import Pair, Shape4
from tinymlaas.compiler.lower.context import Context
from tinymlaas.compiler.lower.tensor_checks import CannotLower
from tinymlaas.compiler.strides import Shape
from tinymlaas.models.graph.operators import SAME


def stride_dilation_padding(
    context: Context, source: Shape4, target: Shape4, window: Shape
) -> tuple[Pair, Pair, tuple[int, int, int, int]]:
    """Return stride, dilation and padding (top, left, bottom, right) between two NHWC shapes.

    Raises:
        CannotLower: this `window` gives another size than that of the target.
    """
    if source[0] != target[0]:
        raise CannotLower(f"the input has a batch of {source[0]}, the output one of {target[0]}")
    options = context.options
    stride = options.stride_h, options.stride_w
    dilation = options.dilation_h_factor, options.dilation_w_factor
    if isinstance(options.padding, tuple):  # ONNX has numbers in place of a scheme
        return stride, dilation, options.padding
    axes = zip(source[1:3], target[1:3], window, stride, dilation, strict=True)
    (top, bottom), (left, right) = (_padding(*axis, options.padding) for axis in axes)
    return stride, dilation, (top, left, bottom, right)


def _padding(size: int, output: int, window: int, stride: int, dilation: int, scheme: int) -> Pair:
    """Return the padding before and after one axis, for TFLite's `scheme` SAME or VALID."""
    if min(size, window, stride, dilation) < 1:
        raise CannotLower(
            f"size {size}, window {window}, stride {stride} and dilation {dilation} "
            "must be positive"
        )
    dilated_window = (window - 1) * dilation + 1
    expected = -(-(size if scheme == SAME else size - dilated_window + 1) // stride)
    if output != expected or output < 1:
        raise CannotLower(
            f"the output has {output} rows or columns, but its window gives {expected}"
        )
    total = max(0, (output - 1) * stride + dilated_window - size)
    return total // 2, total - total // 2
