"""Verifies a module in stretches, where no single tolerance suits all of its layers.

A stretch is the part of a model between two quantised tensors. The reference restarts from the
module's values at each, so that errors do not accumulate; see `layerwise_verification`. `golden`
are the test vectors that a module stores, and their `proven` outputs, if set, are the module's own.
A result is `whole` if the module has shown every rounding.
"""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from tinymlaas.contract.models.model import ModelFormat, ModelSummary
from tinymlaas.contract.module.manifest import (
    IN_STRETCHES,
    PARTLY_IN_STRETCHES,
    PARTLY_STEPWISE,
    STEPWISE,
    Numerics,
)
from tinymlaas.models.numerics import (
    FLOAT32_TOLERANCE,
    QUANTIZED_TOLERANCE,
    compare,
    float_tolerances,
    is_within,
    tolerances,
)
from tinymlaas.models.onnx.quantised import has_quantised_activations
from tinymlaas.models.tolerance import has_only_float32
from tinymlaas.module.golden_vectors import Vectors, split_samples, stack
from tinymlaas.module.verify.reference.mixed_models import has_quantised_layers
from tinymlaas.module.verify.sample_errors import max_differences, sample_errors
from tinymlaas.workers.build.verification.converted_verification import (
    ConvertedProbe,
    verify_via_tflite,
)
from tinymlaas.workers.build.verification.layer_probe import LayerProbe, Outputs, is_mixed
from tinymlaas.workers.build.verification.layerwise_verification import (
    LayerwiseResult,
    verify_each_layer,
)
from tinymlaas.workers.build.verification.measured_tolerance import measure_rerun_tolerance
from tinymlaas.workers.build.verification.reference_outputs import Reference
from tinymlaas.workers.build.verification.sample_comparison import check_each_sample
from tinymlaas.workers.build.verification.verification_results import ComparisonResult
from tinymlaas.workers.build.verification.verification_setup import VerificationSetup


def verify_in_stretches(
    setup: VerificationSetup,
    reference: Reference,
    outputs: Outputs,
    golden: Vectors,
    *,
    sequence: bool = True,
) -> tuple[ComparisonResult, LayerwiseResult] | None:
    """Verify a module in stretches; None if its model needs none, or cannot be cut into any.

    `sequence` is true for generated inputs, and false for the user's samples.
    Returns the end-to-end errors, and what the stretches have shown.
    """
    if setup.compiler is None:
        return None
    description = setup.compiler.describe()
    # A compiler that also reads ONNX may have converted the model itself.
    converts_itself = description.can.converted_int8 and not description.taps
    converted = has_quantised_activations(setup.summary) and (
        converts_itself or description.needs_converted(setup.summary)
    )
    probe = (ConvertedProbe if converted else LayerProbe)(
        setup.job,
        setup.compiler,
        setup.files.static,
        exact=False,
        cache=setup.cache,
        stepwise=True,
        emulated=setup.emulated,
    )
    if not _needs_stretches(setup, probe, reference, outputs, generated=sequence):
        return None
    setup.say("comparing layer by layer")
    if isinstance(probe, ConvertedProbe):
        layerwise = verify_via_tflite(probe, reference, outputs, golden, generated=sequence)
    else:
        layerwise = verify_each_layer(probe, reference, outputs, golden, generated=sequence)
    if layerwise is None:
        return None
    module_outputs = stack(outputs)
    from_stretches = replace(reference.vectors, outputs=stack(layerwise.outputs))
    is_sequence = sequence or setup.summary.stateful
    output_check = check_each_sample(
        setup,
        reference,
        from_stretches,
        outputs,
        golden,
        sequence=is_sequence,
        bounds=layerwise.bounds,
    )
    # This only measures the errors, so each tolerance is the whole range.
    end_to_end = compare([reference.vectors.outputs], [module_outputs], [1.0] * len(module_outputs))
    # An infinite bound marks a class number, which may differ after a rounding that is not shown.
    has_other_class = max_differences(from_stretches.outputs, module_outputs)[
        :, np.isinf(layerwise.bounds)
    ].any(axis=1)
    inconclusive = min(
        layerwise.inconclusive + output_check.inconclusive + int(has_other_class.sum()),
        len(outputs),
    )
    return ComparisonResult(end_to_end, inconclusive, layers_on_host=layerwise.on_host), layerwise


def _needs_stretches(
    setup: VerificationSetup,
    probe: LayerProbe,
    reference: Reference,
    outputs: Outputs,
    *,
    generated: bool,
) -> bool:
    """Return whether no single tolerance suits all layers that lead to the `outputs`."""
    summary = setup.summary
    facts = reference.facts
    if not has_quantised_layers(summary):
        return has_quantised_activations(summary)
    if setup.requires_same_bits(reference):
        return False
    # The two reference runtimes disagree, and LiteRT's outputs are used instead of TFLM's.
    if not facts.exact and facts.remark and facts.second:
        return False
    if is_mixed(summary):
        if generated:
            return True
    elif not (probe.can_compare_layers and probe.exact_operators):
        return False
    # Outputs that are the reference's need no explanation, which saves a build.
    expected = reference.vectors.outputs
    errors = sample_errors(expected, stack(outputs), expected, stepped=False)
    return bool(errors.exceeding(float_tolerances(summary.outputs)).any())


def prepare_reruns(
    setup: VerificationSetup,
    reference: Reference,
    outputs: Outputs,
    golden: Vectors,
    total: ComparisonResult,
    layerwise: LayerwiseResult,
) -> tuple[Vectors, Numerics]:
    """Return the golden vectors of a module that was verified in stretches, and its errors.

    These are the `total` errors that have accumulated, with the tolerance for later runs.
    """
    specs = setup.summary.outputs
    golden_outputs = outputs[: golden.samples]
    expected = split_samples(golden.outputs, golden.samples)
    numerics = with_achievable_tolerance(expected, golden_outputs, total.numerics)
    proven = replace(golden, proven=stack(golden_outputs))
    if setup.summary.format is ModelFormat.ONNX and not is_mixed(setup.summary):
        # Integers are the same with every C compiler.
        in_integers = setup.job.task.options.get("integer-onnx") != "off"
        return proven if layerwise.whole and in_integers else golden, numerics
    rerun_tolerance = measure_rerun_tolerance(
        setup.files, reference.vectors, stack(outputs), golden
    )
    # A manifest has one tolerance, and a measured one cannot serve outputs of different types.
    serves_all = len(specs) == 1 or has_only_float32(specs) or rerun_tolerance <= FLOAT32_TOLERANCE
    if serves_all and rerun_tolerance < QUANTIZED_TOLERANCE:
        numerics = numerics.model_copy(update={"tolerance": rerun_tolerance})
    default_bounds = tolerances(specs, expected, stepped=True)
    # An output whose tolerance is 0 stays exact.
    bounds = [bound and numerics.tolerance for bound in default_bounds]
    # No tolerance covers a class number that differs at a tie.
    return golden if is_within(compare(expected, golden_outputs, bounds)) else proven, numerics


def describe_method(summary: ModelSummary, proof: LayerwiseResult) -> str:
    """Return the suffix of a manifest's reference that says how the layers were compared."""
    if proof.layers is None:
        return ""
    if summary.format is ModelFormat.ONNX:
        return STEPWISE if proof.whole else PARTLY_STEPWISE
    return IN_STRETCHES if proof.whole else PARTLY_IN_STRETCHES


def with_achievable_tolerance(
    expected: Outputs, module_outputs: Outputs, total: Numerics
) -> Numerics:
    """Return a module's overall errors, with a tolerance wide enough for its golden outputs."""
    golden = compare(expected, module_outputs, [1.0] * len(expected[0]))
    tolerance = max(QUANTIZED_TOLERANCE, golden.max_rel_error + FLOAT32_TOLERANCE)
    worse = max(golden, total, key=lambda numerics: numerics.max_rel_error)
    return worse.model_copy(update={"bit_exact": total.bit_exact, "tolerance": tolerance})
