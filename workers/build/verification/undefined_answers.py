"""Leaves out of a comparison the inputs for which a module cannot give the reference's answer.

For example, 0 / 0 is NaN. A runtime's max pool may drop that NaN, and a module's passes it on.
Neither is wrong, and they do not agree. Such an input is inconclusive, and the user is told.

An updatable module of an earlier release has no clamps at the largest float, and must still take
new weights. It is held to the model without clamps wherever those change the answer.

An input's `Singularity` rates the huge, infinite or NaN values that the model computes for it. A
module has "lost" a number where it gives NaN or infinity, and the reference a finite value.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

import numpy as np

from tinymlaas.contract.models.model import ModelFormat, ModelSummary
from tinymlaas.contract.module.module_record import ModuleRecord
from tinymlaas.models.arrays import Array
from tinymlaas.models.float_limits import has_singular_operators
from tinymlaas.models.numerics import float_tolerances
from tinymlaas.module.golden_vectors import Vectors, stack
from tinymlaas.module.verify.reference.noisy_models import is_flat
from tinymlaas.module.verify.reference.runners import ModelFiles
from tinymlaas.module.verify.reference.singularities import Singularity
from tinymlaas.module.verify.sample_errors import find_lost_numbers, sample_errors
from tinymlaas.workers.build.verification.reference_outputs import (
    Reference,
    rate_singularities,
    run_in_float64,
)

Outputs = Sequence[Sequence[Array]]

_REMARK = (
    "{count:,} of {inputs} were not compared: for them {cause}, and the module answers with "
    "{answer}, unlike the reference. If flat or silent inputs can occur, {advice}"
)
_UNDEFINED_ANSWER_WORDS = {
    "cause": "the model computes NaN or infinity",
    "advice": "add a small constant to divisors, and before roots and logarithms",
}
_MISSING_CLAMP_WORDS = {
    "cause": "the code of an earlier release does not stop at the largest float",
    "advice": "compile a new module, which needs a firmware update",
}
# Generated inputs are excused only if this many, or half of all, have a defined answer.
_ENOUGH_DEFINED = 16
_MIN_KEPT = 2  # for a self-test


@dataclass(frozen=True)
class DefinedAnswers:
    """What remains to be compared.

    Attributes:
        reference: The inputs, and the expected outputs.
        outputs: The module's outputs for these inputs.
        left_out: The number of inputs that are not compared.
        unsaturated: The number of flat inputs for which the module gives NaN or infinity, while the
            reference stops at the largest float. Rounding cannot excuse these.
        remarks: Notes for the user.
    """

    reference: Reference
    outputs: Outputs
    left_out: int = 0
    unsaturated: int = 0
    remarks: tuple[str, ...] = ()


def lacks_clamps(record: ModuleRecord, summary: ModelSummary) -> bool:
    """Return whether a module is updatable, and older than the clamps that its model may need."""
    code = record.updatable
    return summary.format is ModelFormat.TFLITE and code is not None and not code.saturates


def keep_defined_answers(
    files: ModelFiles,
    reference: Reference,
    outputs: Outputs,
    *,
    excused: Singularity,
    generated: bool,
    without_clamps: bool,
) -> DefinedAnswers:
    """Leave out the inputs on which a module differs, if their singularity is `excused` or worse.

    Of `generated` inputs, many must be free of such a singularity, or it could hide any fault.
    For `without_clamps`, see `lacks_clamps`.
    """
    vectors = reference.vectors
    module_outputs = stack(outputs)
    if [output.shape for output in module_outputs] != [output.shape for output in vectors.outputs]:
        return DefinedAnswers(reference, outputs)  # the comparison reports that
    # This mask and the following ones have an element for each sample.
    lost = find_lost_numbers(vectors.outputs, module_outputs).any(axis=1)
    if not lost.any() and not has_singular_operators(files.summary):
        return DefinedAnswers(reference, outputs)
    differs = _find_differing(files.summary, vectors.outputs, module_outputs)
    if not (differs | lost).any():
        return DefinedAnswers(reference, outputs)

    singularities = np.array(rate_singularities(files, vectors))
    is_singular = singularities > Singularity.NONE
    undefined = differs & (singularities >= excused)
    if generated and (singularities < excused).sum() < min(_ENOUGH_DEFINED, vectors.samples / 2):
        undefined[:] = False
    unclamped = np.zeros_like(differs)
    unsaturated = np.zeros_like(differs)
    # In a model with state, a singularity also affects all later inputs.
    if without_clamps:
        reached = np.logical_or.accumulate(is_singular) if files.summary.stateful else is_singular
        unclamped = _match_without_clamps(files, vectors, module_outputs, differs & reached)
    else:
        unsaturated = lost & is_singular & ~undefined & np.array([*map(is_flat, reference.samples)])

    inputs = f"{vectors.samples:,} {'test inputs' if generated else 'samples'}"
    # Where the module has lost a number, the comparison either fails or is inconclusive.
    masks_and_wordings = (
        (unclamped, _MISSING_CLAMP_WORDS),
        ((undefined | lost) & ~unclamped, _UNDEFINED_ANSWER_WORDS),
    )
    remarks = tuple(
        _REMARK.format(
            count=int(mask.sum()),
            inputs=inputs,
            answer="NaN or infinity" if (mask & lost).any() else "other numbers",
            **wording,
        )
        for mask, wording in masks_and_wordings
        if mask.any()
    )
    remaining = _leave_out(files.summary, reference, outputs, undefined | unclamped)
    return replace(remaining, unsaturated=int(unsaturated.sum()), remarks=remarks)


def _find_differing(
    summary: ModelSummary, expected: Sequence[Array], actual: Sequence[Array]
) -> Array:
    """Return for each sample whether any output is beyond the usual float tolerance."""
    errors = sample_errors(expected, actual, expected, stepped=False)
    return np.asarray(errors.exceeding(float_tolerances(summary.outputs)).any(axis=1))


def _match_without_clamps(
    files: ModelFiles, vectors: Vectors, module_outputs: Sequence[Array], is_candidate: Array
) -> Array:
    """Return for which candidate inputs the model without clamps gives the `module_outputs`."""
    if not is_candidate.any():
        return is_candidate
    stateful = files.summary.stateful
    # A model with state must be run on all inputs.
    candidate_rows = np.flatnonzero(is_candidate | stateful)
    expected = [output.copy() for output in vectors.outputs]
    unclamped = replace(files, saturates=False)
    computed = run_in_float64(unclamped, vectors.select(candidate_rows), sequence=stateful)
    for all_values, recomputed in zip(expected, computed, strict=True):
        all_values[candidate_rows] = recomputed
    return np.asarray(is_candidate & ~_find_differing(files.summary, expected, module_outputs))


def _leave_out(
    summary: ModelSummary, reference: Reference, outputs: Outputs, left_out: Array
) -> DefinedAnswers:
    """Remove the inputs that are `left_out`.

    A sequence of calls must stay whole, so there the module's outputs replace the expected ones.
    They also do if hardly any input would remain.
    """
    vectors = reference.vectors
    remaining_rows = np.flatnonzero(~left_out)
    if summary.stateful or remaining_rows.size < _MIN_KEPT:
        expected = tuple(output.copy() for output in vectors.outputs)
        for from_reference, from_module in zip(expected, stack(outputs), strict=True):
            from_reference[left_out] = from_module[left_out]
        vectors = replace(vectors, outputs=expected)
    else:
        vectors = vectors.select(remaining_rows)
        outputs = [outputs[number] for number in remaining_rows]
    return DefinedAnswers(replace(reference, vectors=vectors), outputs, int(left_out.sum()))
