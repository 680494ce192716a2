"""Lets a module decide a tie between scores otherwise than the reference does."""

from __future__ import annotations

from dataclasses import replace
from typing import NamedTuple

import numpy as np

from tinymlaas.contract.models.classes import SELECTING_OPERATORS
from tinymlaas.module.golden_vectors import stack
from tinymlaas.module.verify.reference.budget import GOLDEN_SAMPLES
from tinymlaas.module.verify.sample_errors import sample_errors
from tinymlaas.module.verify.tied_boxes import accept_tied_boxes
from tinymlaas.module.verify.tied_classes import accept_tied_classes
from tinymlaas.workers.build.verification.layer_probe import Outputs
from tinymlaas.workers.build.verification.reference_outputs import Reference, read_selection
from tinymlaas.workers.build.verification.verification_setup import VerificationSetup


class AcceptedTies(NamedTuple):
    """The `reference` to compare with, and the number of inputs that it checks only in part."""

    reference: Reference
    unchecked_count: int = 0

    @property
    def remarks(self) -> tuple[str, ...]:
        """What the user is told about those inputs."""
        if not self.unchecked_count:
            return ()
        return (
            f"for {self.unchecked_count:,} of {self.reference.vectors.samples:,} inputs, scores "
            "tie and the module selects other boxes, so only those before the tie were compared",
        )


def accept_ties(setup: VerificationSetup, reference: Reference, outputs: Outputs) -> AcceptedTies:
    """Return `reference` with the module's choice wherever the scores of trees or boxes tie."""
    summary = setup.summary
    vectors = reference.vectors
    if summary.trees is not None:
        accepted = accept_tied_classes(vectors.outputs, stack(outputs))
        return AcceptedTies(replace(reference, vectors=replace(vectors, outputs=accepted)))
    # Quantised scores tie exactly, and both sides then take the first.
    selects = any(use.name in SELECTING_OPERATORS for use in summary.operators)
    if not selects or setup.files.quantised or summary.stream is not None or summary.stateful:
        return AcceptedTies(reference)
    module_outputs = stack(outputs)
    errors = sample_errors(vectors.outputs, module_outputs, vectors.outputs, stepped=False)
    is_beyond = errors.exceeding(setup.list_tolerances(reference, [vectors.outputs]))
    if not is_beyond.any():
        return AcceptedTies(reference)
    # The first samples are ordinary ones, which show where the outputs have their scores.
    is_beyond[:GOLDEN_SAMPLES] = True
    samples = np.flatnonzero(is_beyond.any(axis=1))
    if (selection := read_selection(setup.files, vectors.select(samples))) is None:
        return AcceptedTies(reference)
    accepted, unchecked_count = accept_tied_boxes(
        vectors.outputs, module_outputs, samples, selection
    )
    return AcceptedTies(
        replace(reference, vectors=replace(vectors, outputs=accepted)), unchecked_count
    )
