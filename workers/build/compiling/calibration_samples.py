"""Selects the samples for a compiler that quantises the model itself.

`find_unseen` finds the samples that it was not given, since only those can judge its module.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from tinymlaas.contract.digest import sha256
from tinymlaas.contract.job.jobs import CandidateJob
from tinymlaas.contract.module.compiler import CalibrationSamples, CompileTask
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.data.samples import ModelTensors, read_samples
from tinymlaas.data.user_files.excerpts import UserFile
from tinymlaas.models import class_names, input_columns
from tinymlaas.models.arrays import Array
from tinymlaas.module.verify import harness_streams
from tinymlaas.module.verify.harness_streams import Sample

MAX_CALIBRATION_BYTES = 64 << 20


def select_calibration(
    file: UserFile, job: CandidateJob, model: bytes, max_count: int
) -> list[list[Array]]:
    """Return up to `max_count` samples from all over `file`. The same file always gives the same.

    Raises:
        UsageError: the file has no samples for the job's `model`.
    """
    summary = job.task.summary
    classes = class_names.UserClassNames.from_names(job.classes, class_names.read_embedded(model))
    tensors = ModelTensors.of(
        summary.inputs,
        summary.outputs,
        classes,
        sensor=job.sensor,
        columns=input_columns.read_embedded(model),
    )
    limit = max(min(max_count, MAX_CALIBRATION_BYTES // max(tensors.sample_bytes, 1)), 1)
    return read_samples(file, tensors, limit, spread=True).samples


def attach_calibration(
    task: CompileTask, samples: Sequence[Sample]
) -> tuple[CompileTask, dict[str, bytes]]:
    """Return the task that names the calibration `samples`, and the file that has them."""
    calibration = CalibrationSamples(samples=len(samples))
    content = b"".join(_encode_sample(sample, task.summary.inputs) for sample in samples)
    return task.model_copy(update={"calibration": calibration}), {calibration.file: content}


def find_unseen(
    samples: Sequence[Sample], calibration_samples: Sequence[Sample], inputs: Sequence[TensorSpec]
) -> Array:
    """Return the indices of the `samples` that equal none of the `calibration_samples`."""
    seen_digests = {sha256(_encode_sample(sample, inputs)) for sample in calibration_samples}
    return np.flatnonzero(
        [sha256(_encode_sample(sample, inputs)) not in seen_digests for sample in samples]
    )


def _encode_sample(sample: Sample, inputs: Sequence[TensorSpec]) -> bytes:
    return b"".join(harness_streams.to_bytes(sample, inputs))
