"""The sliding windows of convolutions and pools, over tensors of shape (batch, y, x, channels)."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view

from tinymlaas.models.arrays import Array
from tinymlaas.models.integer_interpreter.reader import DeclaredOperator

# The code of SAME padding in TFLite's schema.
_SAME = 0


def read_strides(node: DeclaredOperator) -> tuple[int, int]:
    """Return an operator's strides along y and x."""
    return node.option("strideH"), node.option("strideW")


def leading_padding(node: DeclaredOperator, length: int, span: int, stride: int) -> int:
    """Return the padding before an axis of `length`, for a window that covers `span` of it."""
    if node.option("padding") != _SAME:
        return 0
    return max((length - 1) // stride * stride + span - length, 0) // 2


class InputWindows:
    """A padded copy of an operator's input, and a view of the window at each output position.

    `inside` is where the input goes. `view` has the shape (batch, y, x, window's y, window's x,
    channels).
    """

    def __init__(
        self, node: DeclaredOperator, size: Sequence[int], dtype: Any, padding: int = 0
    ) -> None:
        """Allocate the buffer for `node`'s first input, filled with the value `padding`.

        `size` is a window's height and width.
        """
        batch, *lengths, channels = node.input(0).shape
        dilations = node.option("dilationHFactor", 1), node.option("dilationWFactor", 1)
        spans = [(taps - 1) * step + 1 for taps, step in zip(size, dilations, strict=True)]
        axes = zip(lengths, node.output.shape[1:3], spans, read_strides(node), strict=True)
        padded_lengths = []
        inside = []
        starts = []
        for length, count, span, stride in axes:
            before = leading_padding(node, length, span, stride)
            last = (count - 1) * stride
            padded_lengths.append(max(before + length, last + span))
            inside.append(slice(before, before + length))
            starts.append(slice(0, last + 1, stride))
        padded = np.full((batch, *padded_lengths, channels), padding, dtype)
        every = sliding_window_view(padded, tuple(spans), (1, 2))  # type: ignore[call-overload]
        strided_windows = every[:, starts[0], starts[1], :, :: dilations[0], :: dilations[1]]
        self.inside: Array = padded[:, inside[0], inside[1]]
        self.view: Array = np.moveaxis(strided_windows, 3, 5)
