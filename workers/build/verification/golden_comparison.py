"""Chooses the golden vectors that a module stores, and verifies the module by its outputs.

Golden vectors are the first few test inputs with their expected outputs, which firmware can check
again. Their `proven` outputs, if set, are the module's own, and replace the reference's in such
checks. `bounds` has each output's tolerance, as a share of its range.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import numpy as np

from tinymlaas.contract.module.manifest import Layers, Numerics
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.models.arrays import Array
from tinymlaas.models.numerics import (
    FLOAT32_TOLERANCE,
    compare,
    is_within,
    tolerance_usage,
    value_range,
)
from tinymlaas.models.tolerance import widen_tolerances
from tinymlaas.module.golden_vectors import Vectors, split_samples, stack
from tinymlaas.module.verify.reference import budget
from tinymlaas.module.verify.reference.budget import GOLDEN_SAMPLES
from tinymlaas.module.verify.reference.noisy_models import is_flat
from tinymlaas.module.verify.sample_errors import max_differences, pick_nearer, sample_errors
from tinymlaas.workers.build.verification.layer_probe import Outputs
from tinymlaas.workers.build.verification.measured_tolerance import measure_golden_tolerance
from tinymlaas.workers.build.verification.mismatch_diagnosis import (
    find_bad_layer,
    make_mismatch_error,
)
from tinymlaas.workers.build.verification.reference_outputs import Reference, run_in_float64
from tinymlaas.workers.build.verification.sample_comparison import (
    check_each_sample,
    describe_sensitivity,
)
from tinymlaas.workers.build.verification.verification_results import (
    ComparisonResult,
    OutputMismatch,
)
from tinymlaas.workers.build.verification.verification_setup import VerificationSetup

_MIN_GOLDEN_SAMPLES = 2  # so that a self-test notices a constant output


def choose_golden_vectors(
    setup: VerificationSetup, reference: Reference, outputs: Outputs
) -> Vectors:
    """Choose the golden vectors for a module; one with state gets more, if they pass."""
    longer = reference.vectors.select(slice(budget.golden_input_count(setup.summary)))
    if longer.samples > GOLDEN_SAMPLES:
        expected = split_samples(longer.outputs, longer.samples)
        module_outputs = outputs[: longer.samples]
        if is_within(compare(expected, module_outputs, setup.list_tolerances(reference, expected))):
            return longer
    return reference.golden


def verify_end_to_end(
    setup: VerificationSetup, reference: Reference, outputs: Outputs, golden: Vectors
) -> tuple[Vectors, Numerics, Layers | None, ComparisonResult]:
    """Verify a module's `outputs` for the `golden` inputs as firmware will, and then for all.

    Returns the golden vectors to store, the worst errors, the errors of the layers if these were
    compared, and the result for all inputs.

    Raises:
        OutputMismatch: the outputs are wrong.
    """
    setup.say("comparing with the reference")
    bounds = setup.list_tolerances(reference, split_samples(golden.outputs, golden.samples))
    expected_golden, remark = _choose_expected_outputs(
        setup, reference, golden, outputs[: golden.samples], bounds
    )
    vectors = _replace_leading_outputs(reference.vectors, expected_golden)
    by_float64 = expected_golden is not golden
    golden, golden_outputs, bounds = _allow_for_rounding(
        setup, reference, expected_golden, outputs, bounds
    )
    numerics, layers = _check_golden_outputs(
        setup, reference, golden, golden_outputs, bounds, remark
    )
    all_inputs = check_each_sample(
        setup, reference, vectors, outputs, expected_golden, sequence=True
    )
    numerics = _worse_numerics(numerics, all_inputs.numerics, setup.summary.outputs)
    if by_float64:
        all_inputs = replace(all_inputs, by_float64=True)
    return golden, numerics, layers, all_inputs


def _choose_expected_outputs(
    setup: VerificationSetup,
    reference: Reference,
    golden: Vectors,
    module_outputs: Outputs,
    bounds: Sequence[float],
) -> tuple[Vectors, str]:
    """Return the golden vectors to check a module against, and a remark on rounding.

    If the module fails against `golden` but passes with float64's outputs where those are
    nearer, these are returned instead. The module then stores them, so that firmware can repeat
    the check.
    """
    passes = is_within(
        compare(split_samples(golden.outputs, golden.samples), module_outputs, bounds)
    )
    if passes or not setup.can_use_float64(reference):
        return golden, ""
    float64_outputs = run_in_float64(setup.files, golden, sequence=True)
    nearer_vectors = replace(
        golden, outputs=pick_nearer(golden.outputs, float64_outputs, stack(module_outputs))
    )
    expected = split_samples(nearer_vectors.outputs, golden.samples)
    if is_within(compare(expected, module_outputs, bounds)):
        return nearer_vectors, ""
    errors = sample_errors(float64_outputs, stack(module_outputs), float64_outputs, stepped=False)
    return golden, describe_sensitivity(
        reference, golden.outputs, float64_outputs, errors.exceeding(bounds)
    )


def _allow_for_rounding(
    setup: VerificationSetup,
    reference: Reference,
    golden: Vectors,
    outputs: Outputs,
    bounds: list[float],
) -> tuple[Vectors, Outputs, list[float]]:
    """Return the golden vectors, the module's outputs for them and the bounds to check.

    If the outputs exceed `bounds`, these are widened to what rounding can do. If that is too
    little, ill-conditioned inputs are left out instead, since no firmware could repeat them.
    """
    golden_outputs = outputs[: golden.samples]
    expected = split_samples(golden.outputs, golden.samples)
    # A layer with int8 weights rounds its inputs, and another C compiler may round otherwise.
    if is_within(compare(expected, golden_outputs, bounds)) and not setup.summary.int8_weights:
        return golden, golden_outputs, bounds
    # First try a tolerance that is measured by adding rounding noise to the reference.
    measured = measure_golden_tolerance(setup.files, reference.name, golden)
    wider = widen_tolerances(setup.summary.outputs, bounds, measured)
    if is_within(compare(expected, golden_outputs, wider)):
        return golden, golden_outputs, wider
    # Then find the inputs that still fail. A flat input has the same value in all elements.
    is_stateful = setup.summary.stateful
    passing_rows = _find_passing_samples(golden, golden_outputs, bounds, linked=is_stateful)
    samples = enumerate(split_samples(golden.inputs, golden.samples))
    # One random input may lie at a threshold by chance, but several show a fault.
    failed_non_flat_count = sum(
        number not in passing_rows and not is_flat(sample) for number, sample in samples
    )
    if (failed_non_flat_count > 1 and not is_stateful) or not _is_explained_by_rounding(
        setup, reference, outputs
    ):
        return golden, golden_outputs, wider
    # If too few inputs would remain, keep all, with the module's own outputs as the expected ones.
    if passing_rows.size < _MIN_GOLDEN_SAMPLES:
        return replace(golden, proven=stack(golden_outputs)), golden_outputs, wider
    return (
        golden.select(passing_rows),
        [golden_outputs[number] for number in passing_rows],
        bounds,
    )


def _is_explained_by_rounding(
    setup: VerificationSetup, reference: Reference, outputs: Outputs
) -> bool:
    """Return whether a float module passes most inputs, and rounding explains the rest."""
    golden = reference.golden
    if setup.files.quantised or measure_golden_tolerance(
        setup.files, reference.name, golden, only_dynamic_range=True
    ):
        return False
    without_layers = replace(setup, compiler=None)
    try:
        comparison = check_each_sample(
            without_layers, reference, reference.vectors, outputs, golden, sequence=True
        )
    except OutputMismatch:
        return False
    # Inconclusive inputs pass only thanks to rounding. There must be some, and at most half.
    return 0 < 2 * comparison.inconclusive <= len(outputs)


def _check_golden_outputs(
    setup: VerificationSetup,
    reference: Reference,
    golden: Vectors,
    module_outputs: Outputs,
    bounds: Sequence[float],
    remark: str,
) -> tuple[Numerics, Layers | None]:
    """Check a module's golden outputs against fixed `bounds`, as firmware will."""
    expected = split_samples(golden.proven or golden.outputs, golden.samples)
    numerics = compare(expected, module_outputs, bounds)
    layers = None
    finding = ""
    if not numerics.bit_exact and numerics.max_rel_error > FLOAT32_TOLERANCE:
        failed = not is_within(numerics)
        layers, finding = find_bad_layer(setup, reference, golden, module_outputs, failed=failed)
    if not is_within(numerics):
        raise make_mismatch_error(
            setup, reference, numerics.max_rel_error, numerics.tolerance, "", finding, remark
        )
    return numerics, layers


def _find_passing_samples(
    golden: Vectors, module_outputs: Outputs, bounds: Sequence[float], *, linked: bool
) -> Array:
    """Return the indices of golden samples that are within `bounds` of their own outputs' range.

    If the samples are `linked` by state, they end before the first that is not.
    """
    errors = max_differences(golden.outputs, stack(module_outputs))
    passing_rows = np.arange(golden.samples)
    # Dropping a sample may narrow the range, so repeat until all that remain pass.
    while passing_rows.size:
        pairs = zip(golden.outputs, bounds, strict=True)
        ranges = np.array([value_range([output[passing_rows]], bound) for output, bound in pairs])
        passes = (errors[passing_rows] / ranges <= np.array(bounds)).all(axis=1)
        if passes.all():
            break
        passing_rows = passing_rows[np.logical_and.accumulate(passes) if linked else passes]
    return passing_rows


def _replace_leading_outputs(vectors: Vectors, first: Vectors) -> Vectors:
    """Return the test `vectors` with their leading samples' outputs replaced by `first`'s."""
    pairs = zip(first.outputs, vectors.outputs, strict=True)
    return replace(vectors, outputs=tuple(np.concatenate([a, b[len(a) :]]) for a, b in pairs))


def _worse_numerics(golden: Numerics, further: Numerics, outputs: Sequence[TensorSpec]) -> Numerics:
    """Return the worse of two error results, with a tolerance that the golden inputs meet."""
    worse = max(golden, further, key=tolerance_usage)
    tolerance = golden.tolerance if len(outputs) == 1 else worse.tolerance
    (tolerance,) = widen_tolerances(outputs, [tolerance], max(golden.tolerance, further.tolerance))
    return worse.model_copy(update={"bit_exact": further.bit_exact, "tolerance": tolerance})
