"""Compares a module's outputs with the reference's, each sample against its own range.

`golden` are the test vectors that the module stores; their outputs help to find the typical range.
`bounds` has each output's tolerance, as a share of its range.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import numpy as np

from tinymlaas.contract.module.manifest import Numerics
from tinymlaas.models.arrays import Array
from tinymlaas.models.numerics import compare, tolerance_usage
from tinymlaas.models.tolerance import widen_tolerances
from tinymlaas.module.golden_vectors import Vectors, stack
from tinymlaas.module.verify.sample_errors import Errors, pick_nearer, sample_errors
from tinymlaas.workers.build.verification.layer_probe import Outputs, needs_probe
from tinymlaas.workers.build.verification.measured_tolerance import measure_golden_tolerance
from tinymlaas.workers.build.verification.mismatch_diagnosis import (
    find_bad_layer,
    make_mismatch_error,
)
from tinymlaas.workers.build.verification.reference_outputs import (
    Reference,
    measure_summation_tolerance,
    measure_tolerance,
    run_in_float64,
)
from tinymlaas.workers.build.verification.verification_results import ComparisonResult
from tinymlaas.workers.build.verification.verification_setup import VerificationSetup

_MAX_DIAGNOSED_SAMPLES = 5  # wrong samples whose layers are compared
# Noise on sums counts only if it moves outputs this many times as far as noise on inputs does.
# Where both reach a sum, the wider allowance would excuse a loop that loses digits.
_MIN_SUM_NOISE_RATIO = 8
_AMPLIFIED_ERROR_SHARE = 0.01  # of the range: an error of float32 itself that is worth a remark


def check_each_sample(
    setup: VerificationSetup,
    reference: Reference,
    vectors: Vectors,
    outputs: Outputs,
    golden: Vectors,
    *,
    sequence: bool,
    bounds: Sequence[float] | None = None,
) -> ComparisonResult:
    """Check each sample's outputs against a tolerance relative to that sample's range.

    For samples that fail, a float64 evaluation is tried, and then an allowance for how far
    rounding alone moves the reference.

    `vectors` has the inputs and the expected outputs. `sequence` says that the samples were run
    one after another, without a reset.
    """
    module_outputs = stack(outputs)
    if bounds is None:
        bounds = setup.list_tolerances(reference, [vectors.outputs, golden.outputs])
    errors = sample_errors(
        vectors.outputs, module_outputs, golden.outputs, stepped=setup.files.quantised
    )
    beyond = errors.exceeding(bounds)
    is_linked_by_state = sequence and setup.summary.stateful
    by_float64 = False
    remark = ""
    # Step 1: accept a value that agrees with a float64 evaluation, where that is nearer.
    if beyond.any() and setup.can_use_float64(reference):
        rechecked = _outliers(beyond, linked=is_linked_by_state)
        in_float64 = _recompute_in_float64(setup, vectors, rechecked, sequence=sequence)
        nearer = pick_nearer(vectors.outputs, in_float64, module_outputs)
        # The ranges stay those of the reference, so that float64 cannot widen a tolerance.
        nearer_errors = sample_errors(nearer, module_outputs, golden.outputs, stepped=False)
        errors = replace(nearer_errors, scale=errors.scale)
        beyond_before = beyond
        beyond = errors.exceeding(bounds)
        by_float64 = bool((beyond_before & ~beyond).any())
        remark = describe_sensitivity(reference, vectors.outputs, in_float64, beyond)
    # Step 2: widen the tolerance for a model whose layers round their inputs in each call.
    if beyond.any():
        measured = measure_golden_tolerance(
            setup.files, reference.name, golden, only_dynamic_range=True
        )
        bounds = widen_tolerances(setup.summary.outputs, bounds, measured)
        beyond = errors.exceeding(bounds)
    # `beyond` and `wrong` have a row for each sample and a column for each output. A sample
    # that is beyond its bound, but within what rounding does to the reference, is inconclusive
    # and not wrong.
    wrong = beyond.copy()
    doubtful = np.flatnonzero(beyond.any(axis=1))
    # Step 3: allow for what noise on the inputs, or else on the sums, does to the reference.
    if doubtful.size and not setup.requires_same_bits(reference):
        rechecked = _outliers(beyond, linked=is_linked_by_state)
        allowance = np.zeros(beyond.shape)
        rechecked_vectors = vectors.select(rechecked)
        allowance[rechecked] = measure_tolerance(
            setup.files, reference.name, rechecked_vectors, sequence=sequence
        )
        wrong = errors.exceeding(bounds, allowance)
        if wrong.any() and not setup.files.quantised and setup.summary.trees is None:
            sum_allowance = measure_summation_tolerance(setup.files, rechecked_vectors)
            sums_dominate = sum_allowance > _MIN_SUM_NOISE_RATIO * allowance[rechecked]
            allowance[rechecked] = np.where(sums_dominate, sum_allowance, allowance[rechecked])
            wrong = errors.exceeding(bounds, allowance)
    # What is still wrong fails the module. Look for the first wrong layer, for the message.
    if wrong.any():
        failed = np.flatnonzero(wrong.any(axis=1))
        diagnosed = (
            np.arange(failed[0] + 1) if is_linked_by_state else failed[:_MAX_DIAGNOSED_SAMPLES]
        )
        finding = ""
        if not needs_probe(setup.summary) and (sequence or not setup.summary.stateful):
            diagnosed_outputs = [outputs[n] for n in diagnosed]
            finding = find_bad_layer(
                setup, reference, vectors.select(diagnosed), diagnosed_outputs, failed=True
            )[1]
        worst = np.where(wrong, errors.relative, -1).max(axis=0)
        failure_count_text = (
            f" for {failed.size} of {len(outputs)} {'inputs' if sequence else 'samples'}"
        )
        raise make_mismatch_error(
            setup,
            reference,
            worst.max(),
            bounds[worst.argmax()],
            failure_count_text,
            finding,
            remark,
        )
    is_bit_exact = compare([vectors.outputs], [module_outputs], bounds).bit_exact
    conclusive_errors = Errors(np.where(beyond, 0.0, errors.absolute), errors.scale)
    return ComparisonResult(
        _worst_case_numerics(conclusive_errors, bounds, bit_exact=is_bit_exact),
        doubtful.size,
        by_float64,
        (remark,),
    )


def _recompute_in_float64(
    setup: VerificationSetup, vectors: Vectors, indices: Array, *, sequence: bool
) -> list[Array]:
    """Return the expected outputs, with those of the samples at `indices` computed in float64."""
    outputs = [output.copy() for output in vectors.outputs]
    computed = run_in_float64(setup.files, vectors.select(indices), sequence=sequence)
    for all_values, recomputed in zip(outputs, computed, strict=True):
        all_values[indices] = recomputed
    return outputs


def _outliers(beyond: Array, *, linked: bool) -> Array:
    """Return the indices of samples with an output `beyond` its tolerance.

    If the samples are `linked` by state, all earlier samples are included too.
    """
    outlier_rows = np.flatnonzero(beyond.any(axis=1))
    return np.arange(outlier_rows[-1] + 1) if linked else outlier_rows


def describe_sensitivity(
    reference: Reference, expected: Sequence[Array], exact: Sequence[Array], missed: Array
) -> str:
    """Return a warning that the model amplifies rounding errors, or an empty string.

    It does so if the reference is also far from float64 on outputs that the module `missed`. An
    output that only the reference misses shows an inexact operator, not a fault of the model.
    """
    is_float = [output.dtype.kind == "f" for output in expected]
    reference_errors = sample_errors(exact, expected, exact, stepped=False).relative
    worst = np.where(missed & is_float, reference_errors, 0.0).max(axis=1)
    if not (count := int((worst > _AMPLIFIED_ERROR_SHARE).sum())):
        return ""
    return (
        f"the model amplifies rounding: for {count:,} of {len(worst):,} inputs, {reference.name} "
        f"itself is off from float64, by up to {min(worst.max(), 1.0):.0%} of the output's range. "
        "If it subtracts large and nearly equal numbers, remove the inputs' offset first"
    )


def _worst_case_numerics(errors: Errors, bounds: Sequence[float], *, bit_exact: bool) -> Numerics:
    """Return the errors of the sample and output that use up most of their tolerance."""
    relative = errors.relative
    worst_per_output = (
        Numerics(
            max_abs_error=errors.absolute[sample, number],
            max_rel_error=relative[sample, number],
            bit_exact=bit_exact,
            tolerance=min(bounds[number], 1.0),
        )
        for number, sample in enumerate(relative.argmax(axis=0))
    )
    return max(worst_per_output, key=tolerance_usage)
