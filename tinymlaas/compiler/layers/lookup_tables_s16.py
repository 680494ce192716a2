"""TFLite's interpolated tables for int16: 512 steps over the input's range, and one more entry.

All arithmetic is float32, as in TFLite.
"""

from __future__ import annotations

from collections.abc import Callable

import numpy as np
from numpy.typing import NDArray

from tinymlaas.compiler.layers.arithmetic import round_half_away
from tinymlaas.models.arrays import Array

_LOW, _HIGH = -32768, 32767
_STEPS = 512
_RANGE = np.float32(_HIGH - _LOW)

Real = np.float32


def exponential() -> NDArray[np.int16]:
    """Return the int16 interpolation table of exp(x) for x from −10 to 0, in Q0.15."""
    return _make_table(Real(10) / _RANGE, _HIGH, lambda x: np.exp(x, dtype=np.float64).astype(Real))


def reciprocal() -> NDArray[np.int16]:
    """Return the int16 interpolation table of 1 / (1 + x) for x from 0 to 1, in Q0.15."""
    return _make_table(Real(1) / _RANGE, _LOW, lambda x: Real(1) / (Real(1) + x))


def _round(values: Array) -> Array:
    return np.asarray(round_half_away(values), Real)


def _make_table(scale: Real, zero: int, function: Callable[[Array], Array]) -> NDArray[np.int16]:
    """Return the 513-entry table of `function` over int16 inputs with this scale and zero point.

    The output's scale is 2 / 65535.
    """
    first, last = scale * Real(_LOW - zero), scale * Real(_HIGH - zero)
    output_scale = Real(2) / _RANGE
    inverse = Real(_HIGH - _LOW + 1) / (output_scale * Real(_HIGH) - output_scale * Real(_LOW))
    step = (last - first) / Real(_STEPS)
    inputs = first + np.arange(_STEPS + 1, dtype=Real) * step
    samples = _round(function(inputs[:-1]) * inverse)
    # Shift each entry by half the error that interpolation makes in the middle of its step.
    midpoints = _round((function(inputs[1:]) * inverse + samples) / 2)
    errors = midpoints - _round(function(inputs[:-1] + step / 2) * inverse)
    entries = np.append(samples - _round(errors / 2), _round(function(np.array([last])) * inverse))
    return np.clip(entries, _LOW, _HIGH).astype(np.int16)
