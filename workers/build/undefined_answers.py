"""Leaves out of a comparison the inputs for which a model's format defines no answer.

For example, 0 / 0 is NaN. A runtime's max pool may drop that NaN, and a module's passes it on.
Neither is wrong, and they do not agree. Such an input is inconclusive, and the user is told.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.models.float_limits import has_singular_operators
from tinymlaas.models.numerics import float_tolerances
from tinymlaas.module.golden_vectors import stack
from tinymlaas.verify.reference.noisy_models import is_flat
from tinymlaas.verify.reference.runners import ModelFiles
from tinymlaas.verify.reference.singularities import Singularity
from tinymlaas.verify.sample_errors import find_lost_numbers, sample_errors
from tinymlaas.workers.build.reference_outputs import Reference, rate_singularities

Outputs = Sequence[Sequence[Array]]

_REMARK = (
    "for {count:,} of {inputs} the model computes NaN or infinity, and the module answers with "
    "{answer}, unlike the reference; if flat or silent inputs can occur, add a small constant to "
    "divisors, and before roots and logarithms"
)
_MIN_COMPARED = 2  # a module that differs on nearly all generated inputs is not excused


@dataclass(frozen=True)
class DefinedAnswers:
    """What remains to be compared.

    Attributes:
        reference: The inputs, and the expected outputs.
        outputs: The module's outputs for these inputs.
        left_out: The number of inputs without a defined answer.
        unsaturated: The number of flat inputs for which the module gives NaN or infinity, while the
            reference stops at the largest float. Rounding cannot excuse these.
        remark: A note for the user.
    """

    reference: Reference
    outputs: Outputs
    left_out: int = 0
    unsaturated: int = 0
    remark: str = ""


def keep_defined_answers(
    files: ModelFiles,
    reference: Reference,
    outputs: Outputs,
    *,
    excused: Singularity,
    generated: bool,
) -> DefinedAnswers:
    """Leave out the inputs on which a module differs, if their singularity is `excused` or worse.

    A sequence of calls must stay whole, so there the module's outputs replace the expected ones.
    """
    vectors = reference.vectors
    got = stack(outputs)
    if [each.shape for each in got] != [each.shape for each in vectors.outputs]:
        return DefinedAnswers(reference, outputs)  # the comparison reports that
    lost = find_lost_numbers(vectors.outputs, got).any(axis=1)
    if not lost.any() and not has_singular_operators(files.summary):
        return DefinedAnswers(reference, outputs)
    levels = _rate_differing_inputs(files, reference, got)
    undefined = levels >= excused
    if generated and (~undefined).sum() < _MIN_COMPARED:
        undefined[:] = False
    flat = np.array([*map(is_flat, reference.samples)])
    unsaturated = lost & flat & ~undefined & (levels > Singularity.NONE)
    remark = ""
    if (noted := undefined | lost).any():
        remark = _REMARK.format(
            count=int(noted.sum()),
            inputs=f"{len(noted):,} {'test inputs' if generated else 'samples'}",
            answer="NaN or infinity" if lost.any() else "other numbers",
        )
    if files.summary.stateful or undefined.all():
        expected = tuple(each.copy() for each in vectors.outputs)
        for theirs, ours in zip(expected, got, strict=True):
            theirs[undefined] = ours[undefined]
        vectors = replace(vectors, outputs=expected)
    else:
        kept = np.flatnonzero(~undefined)
        vectors = vectors.select(kept)
        outputs = [outputs[number] for number in kept]
    return DefinedAnswers(
        reference=replace(reference, vectors=vectors),
        outputs=outputs,
        left_out=int(undefined.sum()),
        unsaturated=int(unsaturated.sum()),
        remark=remark,
    )


def _rate_differing_inputs(files: ModelFiles, reference: Reference, got: Sequence[Array]) -> Array:
    """Return the `Singularity` of each input on which the module differs, and 0 for the others."""
    vectors = reference.vectors
    errors = sample_errors(vectors.outputs, got, vectors.outputs, stepped=False)
    differs = errors.exceeding(float_tolerances(files.summary.outputs)).any(axis=1)
    levels = np.zeros(vectors.samples, int)
    if differs.any():
        asked = np.flatnonzero(differs | files.summary.stateful)
        levels[asked] = rate_singularities(files, vectors.select(asked))
    return np.where(differs, levels, 0)
