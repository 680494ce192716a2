"""The sliding-window geometry of ONNX's convolutions and pools.

A 1-D input is treated as an image of height 1.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from tinymlaas.models.graph import Shape
from tinymlaas.models.graph.from_onnx.values import Refusal
from tinymlaas.models.onnx.node_fields import Node, attributes

Padding = tuple[int, int, int, int]  # top, left, bottom, right
NO_PADDING = (0, 0, 0, 0)


@dataclass(frozen=True)
class WindowGeometry:
    """The geometry of a 2-D convolution or pool. Pairs are (vertical, horizontal).

    Attributes:
        source: The input shape, as NHWC.
        target: The output shape, as NHWC.
        size: The size of the kernel.
        stride: The distance between window positions.
        dilation: The distance between the elements of a window.
        padding: The padding that the windows actually cover.
        declared: The padding that the node declares. At the bottom and right it can be larger than
            `padding` because of the stride, or smaller because of ``ceil_mode``.
    """

    source: Shape
    target: Shape
    size: Shape
    stride: Shape = (1, 1)
    dilation: Shape = (1, 1)
    padding: Padding = NO_PADDING
    declared: Padding = NO_PADDING

    @property
    def overhangs_padding(self) -> bool:
        """Whether the last window reaches beyond the padding that the node declares."""
        return any(a > d for a, d in zip(self.padding, self.declared, strict=True))

    def options(self) -> dict[str, Any]:
        """Return the padding and stride options, which both convolutions and pools have."""
        return {"padding": self.padding, "stride_h": self.stride[0], "stride_w": self.stride[1]}

    def dilation_options(self) -> dict[str, Any]:
        """Return the dilation as the options of a TFLite operator."""
        return {"dilation_h_factor": self.dilation[0], "dilation_w_factor": self.dilation[1]}


def _as_pair(per_axis: Sequence[int], default: int = 1) -> Shape:
    """Return one or two per-axis values as a pair, filled from the left with `default`."""
    return (default, default, *per_axis)[-2:]


def to_nhwc_shape(shape: Shape) -> Shape:
    """Return ONNX's shape (N, C, H, W) or (N, C, W) as NHWC, or raise `Refusal` for other ranks."""
    if len(shape) not in (3, 4):
        raise Refusal(f"windows of {len(shape) - 2} dimensions are not supported")
    return (shape[0], *_as_pair(shape[2:]), shape[1])


def read_windows(node: Node, source: Shape, target: Shape, kernel: Sequence[int]) -> WindowGeometry:
    """Return the geometry of `node`, from its ONNX input shape, output shape and kernel size.

    Raises:
        Refusal: the node is neither 1-D nor 2-D, or its padding is negative.
    """
    attrs = attributes(node)
    rank = len(kernel)
    source = to_nhwc_shape(source)
    target = to_nhwc_shape(target)
    size = _as_pair(kernel)
    stride = _as_pair(attrs.get("strides", ()))
    dilation = _as_pair(attrs.get("dilations", ()))
    # The total padding that the windows cover, vertically and horizontally.
    needed = [
        max(0, (target[1 + a] - 1) * stride[a] + (size[a] - 1) * dilation[a] + 1 - source[1 + a])
        for a in (0, 1)
    ]
    pads = attrs.get("pads", ())
    scheme = attrs.get("auto_pad", "NOTSET")
    (top, left) = _as_pair(pads[:rank], 0)
    (bottom, right) = _as_pair(pads[rank:], 0)
    if scheme.startswith("SAME"):
        top, left = (n - n // 2 if scheme == "SAME_LOWER" else n // 2 for n in needed)
        bottom = needed[0] - top
        right = needed[1] - left
    if min(top, left, bottom, right) < 0:
        raise Refusal("negative padding is not supported")
    padding = (top, left, max(0, needed[0] - top), max(0, needed[1] - left))
    return WindowGeometry(
        source, target, size, stride, dilation, padding, (top, left, bottom, right)
    )
