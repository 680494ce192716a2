"""The weights of one-dimensional resampling, by the formulas of the ONNX operator Resize."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import numpy as np
import numpy.typing as npt

Array = npt.NDArray[np.float64]
# onnxruntime treats a position within this distance of the middle of two elements as a tie.
_HALF_WAY = 1e-6


@dataclass(frozen=True)
class SamplingSettings:
    """The attributes of Resize that decide how it samples, by their ONNX names."""

    mode: str = "nearest"
    coordinate_transformation_mode: str = "half_pixel"
    nearest_mode: str = "round_prefer_floor"
    cubic_coeff_a: float = -0.75
    exclude_outside: int = 0
    antialias: int = 0


@dataclass(frozen=True)
class ResizeAxis:
    """One axis of an ONNX Resize: input and output length, scale, and region of interest."""

    before: int
    after: int
    scale: float
    roi: tuple[float, float] = (0.0, 1.0)


def source_positions(axis: ResizeAxis, transformation: str, real: Any = np.float64) -> Array:
    """Return the position in the input of each output element, [after], computed as `real`.

    Raises:
        ValueError: the transformation is unknown.
    """
    x: Array = np.arange(axis.after, dtype=real)
    scale: float = real(axis.scale)
    width = axis.scale * axis.before
    half_pixel: Array = (x + 0.5) / scale - 0.5
    if transformation == "half_pixel":
        return half_pixel
    if transformation == "half_pixel_symmetric":
        offset: float = real(axis.before / 2) * (1 - real(axis.after) / (scale * real(axis.before)))
        return np.asarray(offset + (x + 0.5) / np.float64(scale) - 0.5, real)
    if transformation == "pytorch_half_pixel":
        # As specified and as onnxruntime has it; ONNX's own code differs for a single element.
        return half_pixel if axis.after > 1 else np.zeros_like(x)
    if transformation == "asymmetric":
        return x / scale
    if transformation == "align_corners":
        return x * (axis.before - 1) / (width - 1) if width != 1 else np.zeros_like(x)
    if transformation == "tf_crop_and_resize":
        start, end = axis.roi
        span = (end - start) * (axis.before - 1)
        inside = x * span / (width - 1) if width != 1 else np.full_like(x, span / 2)
        return start * (axis.before - 1) + inside
    raise ValueError(f"unknown coordinate_transformation_mode {transformation}")


def weight_matrix(axis: ResizeAxis, sampling: SamplingSettings) -> Array:
    """Return the matrix [after, before] by which an axis is resampled.

    Raises:
        ValueError: a mode is unknown.
    """
    # Midway between two elements, rounding errors decide which is nearest. So that mode computes
    # its positions in float32, as onnxruntime does.
    real = np.float32 if sampling.mode == "nearest" else np.float64
    positions = source_positions(axis, sampling.coordinate_transformation_mode, real)
    matrix = np.zeros((axis.after, axis.before))
    rows = np.arange(axis.after)
    if sampling.mode == "nearest":
        matrix[rows, _nearest_index(positions, axis, sampling.nearest_mode)] = 1.0
        return matrix
    kernel, support = _interpolation_kernel(sampling)
    # To avoid aliasing, a reduction widens the kernel by the factor 1 / scale.
    stretch = min(axis.scale, 1.0) if sampling.antialias else 1.0
    radius = int(np.ceil(support / stretch)) + 1
    neighbours = np.floor(positions)[:, None] + np.arange(-radius, radius + 1)[None, :]
    weights = kernel(np.abs(neighbours - positions[:, None]) * stretch)
    if sampling.exclude_outside:
        weights[(neighbours < 0) | (neighbours >= axis.before)] = 0.0
    if sampling.exclude_outside or sampling.antialias:
        weights /= weights.sum(axis=1, keepdims=True)
    columns = np.clip(neighbours, 0, axis.before - 1).astype(int)
    np.add.at(matrix, (rows[:, None], columns), weights)
    return matrix


def _nearest_index(positions: Array, axis: ResizeAxis, mode: str) -> npt.NDArray[Any]:
    """Return the index of the input element that nearest-neighbour resizing picks."""
    rounding: dict[str, Callable[[Array], Array]] = {
        "round_prefer_floor": lambda p: np.ceil(p.astype(float) - 0.5 - _HALF_WAY),
        "round_prefer_ceil": lambda p: np.floor(p.astype(float) + 0.5 + _HALF_WAY),
        "floor": np.floor,
        "ceil": np.ceil,
    }
    if mode not in rounding:
        raise ValueError(f"unknown nearest_mode {mode}")
    return np.clip(rounding[mode](positions), 0, axis.before - 1).astype(int)


def _interpolation_kernel(sampling: SamplingSettings) -> tuple[Callable[[Array], Array], float]:
    """Return the linear or cubic interpolation kernel, and the radius of its support."""
    if sampling.mode == "linear":
        return lambda d: np.clip(1 - d, 0, None), 1.0
    if sampling.mode != "cubic":
        raise ValueError(f"unknown mode {sampling.mode}")
    a = sampling.cubic_coeff_a

    def cubic(d: Array) -> Array:
        # Keys' cubic convolution kernel, for the distances 0 to 1 and 1 to 2.
        near = ((a + 2) * d - (a + 3)) * d * d + 1
        outer = ((a * d - 5 * a) * d + 8 * a) * d - 4 * a
        return np.where(d < 1, near, np.where(d < 2, outer, 0.0))

    return cubic, 2.0
