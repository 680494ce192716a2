"""Rewrites convolutions, pooling and resampling into the variants that TFLite supports.

The ONNX reader gives padding as (top, left, bottom, right), and resampling as interpolation
matrices. TFLite has only the paddings SAME and VALID, and six ways to resize an image.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import reduce
from itertools import product
from typing import NamedTuple

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.models.graph import Graph, Operator, Shape, Tensor, constant, indices
from tinymlaas.models.graph.expand_lookups import compute_in_float
from tinymlaas.models.graph.float_run import MIN_FLOAT32
from tinymlaas.models.graph.operators import SAME, VALID
from tinymlaas.models.graph.resampling import ResizeAxis, SamplingSettings, weight_matrix

# Each row is a TFLite resize operator, the option that is set on it (if any), and the attributes
# with which ONNX's Resize samples in the same way.
_NEAREST = "RESIZE_NEAREST_NEIGHBOR"
_BILINEAR = "RESIZE_BILINEAR"
_SAMPLINGS = (
    (_NEAREST, "", SamplingSettings("nearest", "asymmetric", "floor")),
    (_NEAREST, "half_pixel_centers", SamplingSettings(nearest_mode="round_prefer_ceil")),
    (_NEAREST, "align_corners", SamplingSettings("nearest", "align_corners", "round_prefer_ceil")),
    (_BILINEAR, "", SamplingSettings("linear", "asymmetric")),
    (_BILINEAR, "half_pixel_centers", SamplingSettings("linear")),
    (_BILINEAR, "align_corners", SamplingSettings("linear", "align_corners")),
)


class _Window(NamedTuple):
    """The geometry of a sliding window along one spatial axis.

    Attributes:
        length: The size of the input, without padding.
        number: The number of window positions, which is the size of the output.
        size: The number of elements (taps) in the window.
        stride: The distance between window positions.
        dilation: The distance between taps.
        pads: The padding before and after the input.
    """

    length: int
    number: int
    size: int
    stride: int
    dilation: int
    pads: tuple[int, int]

    @property
    def is_same_padding(self) -> bool:
        """Whether TFLite's SAME padding gives the same window positions."""
        covered_length = (self.number - 1) * self.stride + (self.size - 1) * self.dilation + 1
        centred = self.pads[0] == max(covered_length - self.length, 0) // 2
        return centred and self.number == -(-self.length // self.stride)

    @property
    def taps(self) -> list[range]:
        """For each tap, its index in the padded input at every window position."""
        starts = range(0, self.size * self.dilation, self.dilation)
        return [
            range(start, start + (self.number - 1) * self.stride + 1, self.stride)
            for start in starts
        ]

    def tap_fraction(self, counted_pads: Sequence[int]) -> Array:
        """Return, for each window position, the fraction of its taps that an average counts.

        A tap counts if it is in the input or in `counted_pads`, a (before, after) pair.
        """
        taps = np.array(self.taps)
        before = self.pads[0]
        inside = (taps >= before - counted_pads[0]) & (
            taps < before + self.length + counted_pads[1]
        )
        return np.asarray(inside.mean(axis=0))


def _windows(operator: Operator, source: Shape, target: Shape, size: Shape) -> list[_Window]:
    """Return the vertical and horizontal windows between the NHWC shapes `source` and `target`."""
    strides = map(operator.option, ("stride_h", "stride_w"))
    dilations = map(operator.option, ("dilation_h_factor", "dilation_w_factor"))
    pads = operator.options["padding"][::2], operator.options["padding"][1::2]
    return list(map(_Window, source[1:3], target[1:3], size, strides, dilations, pads))


def _is_same_padding(windows: list[_Window]) -> bool:
    """Return whether there is any padding, and TFLite's SAME reproduces it."""
    return all(window.is_same_padding for window in windows) and any(
        any(window.pads) for window in windows
    )


def _pad(graph: Graph, x: Tensor, windows: list[_Window], value: float = 0.0) -> Tensor:
    return graph.pad(x, [(0, 0), *(window.pads for window in windows), (0, 0)], value)


def convolution(graph: Graph, operator: Operator) -> Tensor:
    """Replace explicit padding by SAME if possible, else by VALID after a PAD where needed."""
    (x, kernel, *bias) = operator.inputs
    shape = operator.outputs[0].shape
    windows = _windows(operator, x.shape, shape, kernel.shape[1:3])
    if _is_same_padding(windows):
        return graph.add_copy(operator, operator.inputs, shape, padding=SAME)
    return graph.add_copy(operator, [_pad(graph, x, windows), kernel, *bias], shape, padding=VALID)


def transposed_convolution(graph: Graph, operator: Operator) -> Tensor:
    """Replace explicit padding by SAME if possible, else by VALID and a SLICE that crops."""
    (_, kernel, x, *bias) = operator.inputs
    shape = operator.outputs[0].shape
    windows = _windows(operator, shape, x.shape, kernel.shape[1:3])
    if all(window.is_same_padding for window in windows):
        return graph.add_copy(operator, operator.inputs, shape, padding=SAME)
    uncropped = (shape[0], *(window.length + sum(window.pads) for window in windows), shape[3])
    result = graph.add_copy(
        operator, [indices(uncropped), kernel, x, *bias], uncropped, padding=VALID
    )
    inner = [range(window.pads[0], window.pads[0] + window.length) for window in windows]
    return graph.slice(result, [range(shape[0]), *inner, range(shape[3])])


def pool(graph: Graph, operator: Operator) -> Tensor | None:
    """Replace a pool with explicit padding by TFLite operators; keep one with SAME or VALID.

    TFLite's average pool never counts its own padding, and its pools have no dilation. So unless
    SAME fits, the input is padded first. An average that is dilated, or that must not count all of
    this padding, is computed in float and multiplied by a correction for each position.
    """
    (x,) = operator.inputs
    shape = operator.outputs[0].shape
    options = operator.options
    if not isinstance(options["padding"], tuple):
        return None
    # A GENERAL_POOL_2D says in options whether it averages, and which padding the average counts.
    average = options.get("average", operator.name == "AVERAGE_POOL_2D")
    counted_pads = options.get("counted", (0, 0, 0, 0))
    windows = _windows(
        operator, x.shape, shape, (options["filter_height"], options["filter_width"])
    )
    dilated = any(window.dilation > 1 for window in windows)
    pool_options = {
        key: options[key] for key in ("stride_h", "stride_w", "filter_height", "filter_width")
    }
    plain = replace(
        operator, name="AVERAGE_POOL_2D" if average else "MAX_POOL_2D", options=pool_options
    )
    if _is_same_padding(windows) and not any(counted_pads) and not dilated:
        return graph.add_copy(plain, [x], shape, padding=SAME)
    if not average:
        padded = _pad(graph, x, windows, _max_pool_pad_value(x))
        if dilated:
            return _pool_by_strided_slices(graph, padded, windows, "MAXIMUM")
        return graph.add_copy(plain, [padded], shape, padding=VALID)
    counted_fractions = np.outer(
        windows[0].tap_fraction(counted_pads[::2]), windows[1].tap_fraction(counted_pads[1::2])
    )
    if not dilated and (counted_fractions == 1).all():
        return graph.add_copy(plain, [_pad(graph, x, windows)], shape, padding=VALID)

    def corrected(real: Tensor) -> Tensor:
        padded = _pad(graph, real, windows)
        if dilated:
            result = _pool_by_strided_slices(graph, padded, windows, "ADD")
            terms = windows[0].size * windows[1].size
        else:
            result = graph.add(plain.name, padded, shape=shape, padding=VALID, **pool_options)
            terms = 1
        return graph.add("MUL", result, constant(1 / (terms * counted_fractions)[None, :, :, None]))

    return compute_in_float(graph, x, x.affine, corrected)


def _max_pool_pad_value(x: Tensor) -> float:
    """Return the padding value for a max pool, which is the lowest value of the type of `x`.

    If that is the zero point, return 0, so that `Graph.pad` adds a plain PAD, which NPUs need.
    """
    if x.dtype.kind == "f":
        return MIN_FLOAT32
    minimum = np.iinfo(x.dtype).min
    return 0 if x.affine and x.affine.zero_point == minimum else minimum


def _pool_by_strided_slices(graph: Graph, x: Tensor, windows: list[_Window], name: str) -> Tensor:
    """Pool the padded `x` by taking one strided slice per tap and combining them with `name`.

    This implements dilation, which TFLite's pools lack.
    """
    batch = range(x.shape[0])
    channels = range(x.shape[3])
    parts = [graph.slice(x, [batch, *tap, channels]) for tap in product(*(w.taps for w in windows))]
    return reduce(lambda a, b: graph.add(name, a, b), parts)


def match_resize(matrices: Sequence[Array]) -> tuple[str, dict[str, bool]] | None:
    """Return the name and options of the TFLite resize operator that equals `matrices`, or None.

    `matrices` are the interpolation weights for the height and for the width, each of shape (output
    size, input size).
    """
    axes = [
        ResizeAxis(weights.shape[1], len(weights), len(weights) / weights.shape[1])
        for weights in matrices
    ]
    for name, option, sampling in _SAMPLINGS:
        pairs = zip(matrices, axes, strict=True)
        if all(np.allclose(matrix, weight_matrix(axis, sampling)) for matrix, axis in pairs):
            return name, {option: True} if option else {}
    return None


def resample(graph: Graph, operator: Operator) -> Tensor | None:
    """Replace a RESAMPLE by the equivalent TFLite resize operator, or keep it if there is none."""
    if (resize := match_resize(operator.options["matrices"])) is None:
        return None
    (name, options) = resize
    shape = operator.outputs[0].shape
    return graph.add_move(name, operator.inputs[0], indices(shape[1:3]), shape=shape, **options)
