"""Checks that the outputs of a chip with its own arithmetic follow the reference's at all.

Such a chip rounds differently, so no tolerance for single values can tell its rounding from a
fault. Its errors are compared with how much the reference's outputs vary instead.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import numpy as np

from tinymlaas.contract.module.coverage import Coverage
from tinymlaas.contract.module.manifest import NOT_VERIFIED, Numerics
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.models import export_mark
from tinymlaas.models.arrays import Array
from tinymlaas.models.numerics import FLOAT32_TOLERANCE, compare, is_discrete, tolerances
from tinymlaas.module.golden_vectors import split_samples, stack
from tinymlaas.module.verify.reference.budget import GOLDEN_SAMPLES
from tinymlaas.module.verify.reference.runners import ModelFiles
from tinymlaas.workers.build.verification.layer_probe import Outputs
from tinymlaas.workers.build.verification.reference_outputs import Reference
from tinymlaas.workers.build.verification.verification_results import (
    OutputMismatch,
    PassedVerification,
)
from tinymlaas.workers.build.verification.weak_checks import flat_outputs

MAX_NOISE = 0.5
"""The RMS error, as a share of how much the reference's output varies. A constant has 1 or more."""
MAX_OTHER_CLASSES = 0.5
"""The share of an output's class numbers that may differ from the reference's."""


def check_plausible(
    specs: Sequence[TensorSpec],
    expected: Outputs,
    module_outputs: Outputs,
    module: str,
    reference: str,
) -> Numerics:
    """Return the errors of a module's outputs, if these follow the `expected` ones at all.

    `module` and `reference` say in a message what has computed each.

    Raises:
        OutputMismatch: an output is too far off for any way of rounding.
    """
    # This only measures the errors, so each tolerance is the whole range.
    errors = compare(expected, module_outputs, [1.0] * len(specs))
    bounds = tolerances(specs, expected, stepped=True)
    for spec, bound, expected_output, actual in zip(
        specs, bounds, stack(expected), stack(module_outputs), strict=True
    ):
        if compare([[expected_output]], [[actual]], [bound]).max_rel_error <= bound:
            continue  # an output that hardly varies has no noise to speak of
        if mismatch := _describe_mismatch(spec, expected_output, actual):
            raise OutputMismatch(
                f"{module} gives different results from {reference}: on {len(module_outputs):,} "
                f"inputs, output {spec.name[:60]!r} {mismatch}, which "
                "no way of rounding explains"
            )
    return errors


def _describe_mismatch(spec: TensorSpec, expected: Array, actual: Array) -> str:
    """Return how far an output is off, or nothing if it is plausible. Axis 0 counts samples."""
    if is_discrete(spec):
        share = float((expected != actual).mean())
        return f"differs in {share:.0%} of its values" if share > MAX_OTHER_CLASSES else ""
    expected, actual = (array.astype(np.float64) for array in (expected, actual))
    finite = np.isfinite(expected)
    if not np.isfinite(actual[finite]).all():
        return "is not finite"
    expected = np.where(finite, expected, 0.0)
    actual = np.where(finite, actual, 0.0)
    # The spread is taken over the samples, or over all elements if there are too few samples.
    mean = expected.mean(axis=0) if len(expected) >= GOLDEN_SAMPLES else expected.mean()
    error, spread = (
        float(np.sqrt(np.mean(difference**2)))
        for difference in (actual - expected, expected - mean)
    )
    if error <= MAX_NOISE * spread:
        return ""
    return f"is off by {error:.3g} (RMS) where the reference varies by {spread:.3g}"


def check_build(
    files: ModelFiles, generated: Reference, tried: Reference, outputs: Outputs, module: str
) -> PassedVerification:
    """Check a new module against the reference `tried`, and choose the test vectors that it stores.

    `outputs` begins with the module's outputs for the golden (stored) inputs of `generated`, and
    ends with those for the inputs of `tried`. The module stores the former as `proven`, since only
    it can say what a later run must give. `module` names it in messages.

    Raises:
        OutputMismatch: see `check_plausible`.
    """
    summary = files.summary
    vectors = tried.vectors
    golden = generated.golden
    expected = split_samples(vectors.outputs, vectors.samples)
    golden_outputs = outputs[: golden.samples]
    tried_outputs = outputs[-vectors.samples :]
    errors = check_plausible(summary.outputs, expected, tried_outputs, module, tried.name)
    golden_expected = split_samples(golden.outputs, golden.samples)
    on_golden = compare(golden_expected, golden_outputs, [1.0] * len(summary.outputs))
    tolerance = max(errors.max_rel_error, on_golden.max_rel_error) + FLOAT32_TOLERANCE
    coverage = Coverage(
        inputs=vectors.samples,
        references=(tried.name,),
        as_given=tried.facts.as_given,
        unvaried=flat_outputs(summary, vectors.outputs, exact=False),
        export=export_mark.read_check(files.static, files.source or b""),
    )
    exact = errors.bit_exact and on_golden.bit_exact
    return PassedVerification(
        tried.name + NOT_VERIFIED,
        errors.model_copy(update={"tolerance": tolerance, "bit_exact": exact}),
        replace(golden, proven=stack(golden_outputs)),
        coverage.weighed(),
    )
