"""Compares a module's outputs with the reference's."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

import numpy as np

from tinymlaas.contract.errors import Failure
from tinymlaas.contract.module.manifest import Numerics
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.models.arrays import Array
from tinymlaas.models.tolerance import FLOAT16_TOLERANCE as FLOAT16_TOLERANCE  # noqa: PLC0414
from tinymlaas.models.tolerance import FLOAT32_TOLERANCE as FLOAT32_TOLERANCE  # noqa: PLC0414
from tinymlaas.models.tolerance import QUANTIZED_STEPS as QUANTIZED_STEPS  # noqa: PLC0414
from tinymlaas.models.tolerance import QUANTIZED_TOLERANCE as QUANTIZED_TOLERANCE  # noqa: PLC0414
from tinymlaas.models.tolerance import float32_range, nonzero_range, tolerance
from tinymlaas.models.tolerance import float_tolerances as float_tolerances  # noqa: PLC0414

Outputs = Sequence[Array]
"""The outputs of one sample, in the model's order."""

WORST = float(np.finfo(np.float32).max)
"""Stands for "not comparable" (NaN against a number). It is finite, as JSON has no infinity."""


def compare(
    reference: Sequence[Outputs], actual: Sequence[Outputs], bounds: Sequence[float]
) -> Numerics:
    """Compare outputs of the same samples, sample by sample, output by output.

    `bounds` has one bound on the relative error for each output. The returned errors and tolerance
    are those of the output that comes closest to its own bound, or exceeds it most, since one
    output's bound does not excuse another. If all are equal it is the output with the widest bound,
    so a satisfied tolerance of 0 means that all bounds were 0.

    Differences are computed in double precision; for an integer output the unit is one step. NaN
    equals NaN, and an infinity equals the same infinity; their difference to anything else is
    `WORST`. `max_rel_error` divides by the range, max − min of that output's finite reference
    values over all samples; if that is 0, by their largest magnitude; if that is 0 too, by 1.
    A float32 output that hardly varies gets a wider range; see `float32_range`.
    `bit_exact` compares representations, so that 0.0 and −0.0 differ, but all NaNs are equal; it is
    true only if all outputs are.

    Raises:
        Failure: there are no samples, or the numbers of samples or outputs, or their shapes or
            types, differ.
    """
    _check_structure(reference, actual, len(bounds))
    output_comparisons = [
        _compare_output([sample[index] for sample in reference], [s[index] for s in actual], bound)
        for index, bound in enumerate(bounds)
    ]
    if not output_comparisons:
        return Numerics(max_abs_error=0.0, max_rel_error=0.0, bit_exact=True, tolerance=0.0)
    exact = all(comparison.bit_exact for comparison in output_comparisons)
    return max(output_comparisons, key=tolerance_usage).model_copy(update={"bit_exact": exact})


def _compare_output(expected: Outputs, actual: Outputs, bound: float) -> Numerics:
    error = max(map(_max_difference, expected, actual))
    return Numerics(
        max_abs_error=error,
        max_rel_error=min(error / value_range(expected, bound), WORST),
        bit_exact=all(map(_is_bit_identical, expected, actual)),
        tolerance=bound,
    )


def tolerance_usage(numerics: Numerics) -> tuple[float, float, float]:
    """Return the share of its tolerance that an output uses; more than 1 is too much.

    The error and the bound follow it in the tuple, to break ties when outputs are sorted.
    """
    error = numerics.max_rel_error
    bound = numerics.tolerance
    return (error / bound if bound else float("inf") if error else 0.0), error, bound


def is_within(numerics: Numerics) -> bool:
    """Return whether the outputs are within their tolerance."""
    return numerics.max_rel_error <= numerics.tolerance


def tolerances(
    outputs: Sequence[TensorSpec], reference: Sequence[Outputs], *, stepped: bool = False
) -> list[float]:
    """Return how far each of these outputs of a module may differ; see `compare`.

    float32: 1e-4, float16: 2e-3 of the output's range. A quantised integer output may differ by
    `QUANTIZED_STEPS` steps or `QUANTIZED_TOLERANCE` of its range over `reference`, whichever is
    more. Any other integer and bool output must be exact (0).

    An integer reference rounds after every operator. A module that computes in floats between
    operators, or with other fixed-point multipliers, sometimes rounds the other way (measured: one
    step in 0.1% of a convolution's results), and later layers, a final softmax most of all,
    multiply that. On MLPerf Tiny's kws and ic this adds up to 25 steps (10% of the range), although
    every single operator is within one step. Changing their *inputs* by one step changes the
    reference's own output by up to 34 (13%), so no stricter test is possible. Where `bit_exact` is
    available, judge a quantised module by that.

    `stepped` means that the model quantises between its operators, as ONNX's QDQ does. Then real
    and narrow integer outputs also result from such steps, although they have no quantisation
    themselves. A module that shows its layers is judged by those instead: see `reference.stepwise`.
    """
    return [
        tolerance(
            spec, partial(value_range, [sample[index] for sample in reference]), stepped=stepped
        )
        for index, spec in enumerate(outputs)
    ]


def is_discrete(spec: TensorSpec) -> bool:
    """Return whether a tensor holds classes, counts or truth values, and no real numbers."""
    return spec.quantization is None and spec.dtype not in (DType.FLOAT32, DType.FLOAT16)


def value_range(values: Outputs, bound: float = 0.0) -> float:
    """Return max − min of the finite values; if that is 0, their magnitude, or else 1.

    If errors of up to `bound` times the range are allowed, see `float32_range`.
    """
    flat = np.concatenate([np.asarray(value, dtype=np.float64).ravel() for value in values])
    finite = flat[np.isfinite(flat)]
    if finite.size == 0:
        return 1.0
    least, greatest = float(finite.min()), float(finite.max())
    if np.asarray(values[0]).dtype == np.float32:
        return float32_range(least, greatest, bound)
    return nonzero_range(least, greatest)


def _check_structure(
    reference: Sequence[Outputs], actual_samples: Sequence[Outputs], outputs: int
) -> None:
    """Raise `Failure` unless both sides have the same samples, outputs, shapes and types."""
    if not reference or len(reference) != len(actual_samples):
        raise Failure(
            f"the module answered {len(actual_samples)} samples of {len(reference)} "
            "that it was given. Please report this bug"
        )
    for expected, actual in zip(reference, actual_samples, strict=True):
        if not outputs == len(expected) == len(actual):
            raise Failure(
                f"the module has {len(actual)} outputs, the reference {len(expected)}, "
                f"the model {outputs}. Please report this bug"
            )
        for index, (expected_output, other) in enumerate(zip(expected, actual, strict=True)):
            if (expected_output.shape, expected_output.dtype) != (other.shape, other.dtype):
                raise Failure(
                    f"output {index} of the module is {other.dtype}{list(other.shape)}, "
                    f"the reference's {expected_output.dtype}{list(expected_output.shape)}. "
                    "Please report this bug"
                )


def _max_difference(expected: Array, actual: Array) -> float:
    """Return the largest absolute difference, at most `WORST`. NaN counts as equal to NaN."""
    if np.array_equal(expected, actual):
        return 0.0
    expected_floats = expected.astype(np.float64)
    other = actual.astype(np.float64)
    same = (expected_floats == other) | (np.isnan(expected_floats) & np.isnan(other))
    with np.errstate(invalid="ignore"):
        difference = np.where(same, 0.0, np.abs(expected_floats - other))
    return min(float(np.nan_to_num(difference, nan=WORST, posinf=WORST).max()), WORST)


def _is_bit_identical(expected: Array, actual: Array) -> bool:
    if expected.dtype.kind != "f":
        return bool(np.array_equal(expected, actual))
    both_nan = np.isnan(expected) & np.isnan(actual)
    bits = f"u{expected.dtype.itemsize}"
    expected_bits = np.ascontiguousarray(expected).view(bits)
    other = np.ascontiguousarray(actual).view(bits)
    return bool(np.all(both_nan | (expected_bits == other)))
