"""Defines how far a module's outputs may differ from the reference runtime's.

`numerics.tolerances` gives the reasons. This needs no NumPy, as a scheduler writes these bounds
into exports.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from tinymlaas.contract.tensors import DType, TensorSpec

FLOAT32_TOLERANCE = 1e-4
MIN_FLOAT32_ERROR = 1e-6
"""The share of its magnitude by which a float32 output may always differ: eight steps or more."""
FLOAT16_TOLERANCE = 2e-3
"""Four times half-precision's unit roundoff of 2**-11, for a result and a few steps before it."""
QUANTIZED_STEPS = 2
QUANTIZED_TOLERANCE = 0.15
"""How far a quantised output may differ, in steps and as a share of its range."""
FLOATS = (DType.FLOAT32, DType.FLOAT16)
_COUNTS = (DType.INT32, DType.INT64, DType.BOOL)


def float_tolerances(outputs: Sequence[TensorSpec]) -> list[float]:
    """Return each output's tolerance for float rounding alone; 0 for integer outputs."""
    floats = {DType.FLOAT32: FLOAT32_TOLERANCE, DType.FLOAT16: FLOAT16_TOLERANCE}
    return [floats.get(spec.dtype, 0.0) for spec in outputs]


def quantised_tolerance(range_in_steps: float) -> float:
    """Return how far quantised values may differ, as a fraction of their range."""
    return max(QUANTIZED_STEPS / range_in_steps, QUANTIZED_TOLERANCE)


def tolerance(spec: TensorSpec, value_range: Callable[[], float], *, stepped: bool) -> float:
    """Return how far an output may differ from the reference, as a fraction of its range.

    `stepped` means that the model quantises between its operators, as ONNX's QDQ form does.
    """
    if spec.quantization is None or spec.dtype in FLOATS:
        type_tolerance = float_tolerances([spec])[0]
    else:
        type_tolerance = quantised_tolerance(value_range())
    return max(
        type_tolerance, QUANTIZED_TOLERANCE if stepped and spec.dtype not in _COUNTS else 0.0
    )


def has_only_float32(outputs: Sequence[TensorSpec]) -> bool:
    """Return whether all outputs are float32, but for class numbers and other plain integers."""
    return all(
        spec.dtype is DType.FLOAT32 or (spec.dtype in _COUNTS and spec.quantization is None)
        for spec in outputs
    )


def widen_tolerances(
    outputs: Sequence[TensorSpec], bounds: Sequence[float], measured: float
) -> list[float]:
    """Return `bounds` with at least the tolerance that was `measured` for a model of float32."""
    least = measured if has_only_float32(outputs) else 0.0
    return [bound and max(bound, least) for bound in bounds]  # an exact output keeps its bound of 0


def nonzero_range(least: float, greatest: float) -> float:
    """Return `greatest` − `least`; if that is 0, their magnitude; if that is 0 too, 1."""
    return greatest - least or abs(greatest) or 1.0


def float32_range(least: float, greatest: float, bound: float) -> float:
    """Return the range of which a float32 output's tolerance `bound` is a share.

    That of a nearly constant output is widened, since no module can be closer than float32's steps.
    """
    min_error = MIN_FLOAT32_ERROR * max(-least, greatest)
    return max(nonzero_range(least, greatest), min_error / bound if bound else 0.0)
