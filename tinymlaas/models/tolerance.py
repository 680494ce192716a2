"""Says how far an output may differ from the reference's; `numerics.tolerances` says why.

It needs no NumPy, as a scheduler writes these bounds into exports.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from tinymlaas.contract.tensors import DType, TensorSpec

FLOAT32_TOLERANCE = 1e-4
FLOAT16_TOLERANCE = 2e-3
"""Four times half-precision's unit roundoff of 2**-11, for a result and a few steps before it."""
QUANTIZED_STEPS = 2
QUANTIZED_TOLERANCE = 0.15
"""How far a quantised output may differ, in steps and as a share of its range."""
FLOATS = (DType.FLOAT32, DType.FLOAT16)
_COUNTS = (DType.INT32, DType.INT64, DType.BOOL)


def unrounded(outputs: Sequence[TensorSpec]) -> list[float]:
    """Return how far each output may differ if no value on its way has rounded to another step."""
    floats = {DType.FLOAT32: FLOAT32_TOLERANCE, DType.FLOAT16: FLOAT16_TOLERANCE}
    return [floats.get(spec.dtype, 0.0) for spec in outputs]


def tolerance(spec: TensorSpec, value_range: Callable[[], float], *, stepped: bool) -> float:
    """Return the share of its range by which an output may differ."""
    if spec.quantization is None or spec.dtype in FLOATS:
        own = unrounded([spec])[0]
    else:
        own = max(QUANTIZED_STEPS / value_range(), QUANTIZED_TOLERANCE)
    return max(own, QUANTIZED_TOLERANCE if stepped and spec.dtype not in _COUNTS else 0.0)


def range_between(least: float, most: float) -> float:
    """Return the range of finite values; if that is 0, their magnitude; if that is 0 too, 1."""
    return most - least or abs(most) or 1.0
