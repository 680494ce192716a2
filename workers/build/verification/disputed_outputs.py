"""Tells a fault of a compiler from a quantised file on which TFLite's own interpreters disagree.

Their integer kernels overflow in different ways if a scale is far out of the usual range, as after
a calibration with the wrong data. Such a file has no outputs that a module could be held to.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress

import numpy as np

from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import CompilerCrashed, Rejection
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.arrays import Array
from tinymlaas.models.tolerance import QUANTIZED_TOLERANCE
from tinymlaas.module.golden_vectors import stack
from tinymlaas.module.verify.sample_errors import sample_errors
from tinymlaas.workers.build.verification.layer_probe import Outputs
from tinymlaas.workers.build.verification.reference_outputs import Reference, run_in_litert
from tinymlaas.workers.build.verification.verification_results import OutputMismatch
from tinymlaas.workers.build.verification.verification_setup import VerificationSetup

_MAX_ERROR_RATIO = 2.0  # a module that is this much further off than an interpreter is wrong itself


class DisputedOutputs(OutputMismatch):
    """A module differs from the reference, and so does another interpreter of its format."""

    is_defect = False


@contextmanager
def blame_the_file_if_disputed(
    setup: VerificationSetup, reference: Reference, outputs: Outputs
) -> Iterator[None]:
    """Turn a mismatch of a module's `outputs` into `DisputedOutputs`, if the file is the cause."""
    try:
        yield
    except OutputMismatch as error:
        if (reason := _describe_dispute(setup, reference, outputs)) is None:
            raise
        raise DisputedOutputs(reason, *error.reasons[:1]) from error


def _describe_dispute(
    setup: VerificationSetup, reference: Reference, outputs: Outputs
) -> str | None:
    files = setup.files
    is_quantised_tflite = files.quantised and files.summary.format is ModelFormat.TFLITE
    # A compiler that promises the reference's bits must give them, whatever the scales.
    if not is_quantised_tflite or setup.requires_same_bits(reference):
        return None
    expected = reference.vectors.outputs

    def measure(other_outputs: Sequence[Array]) -> Array:
        """Return each sample's largest error, as a share of its output's range."""
        errors = sample_errors(expected, other_outputs, expected, stepped=True)
        return np.asarray(errors.relative.max(axis=1))

    min_mean = measure(stack(outputs)).mean() / _MAX_ERROR_RATIO
    for fast in (False, True):
        with suppress(Rejection, CompilerCrashed):
            name, litert_outputs = run_in_litert(files, reference.vectors, fast=fast)
            distances = measure(litert_outputs)
            if distances.max() > QUANTIZED_TOLERANCE and distances.mean() >= min_mean:
                share = f"{min(distances.max(), 1):.0%}"
                return Code.INTERPRETERS_DISAGREE(first=reference.name, second=name, share=share)
    return None
