"""Reads what a model's file says about itself, for a module's header and record."""

from __future__ import annotations

from dataclasses import dataclass

from tinymlaas.contract.front_ends.sensor import Readings
from tinymlaas.contract.job.jobs import CandidateJob
from tinymlaas.contract.module.input_columns import InputColumn
from tinymlaas.models import class_names, input_columns, user_names
from tinymlaas.models.float_origin import was_quantised_from_float
from tinymlaas.models.readings import find_readings
from tinymlaas.module.archive_layout import MODEL_PATH
from tinymlaas.module.verify.reference.runners import ModelFiles


@dataclass(frozen=True, kw_only=True)
class ModelFacts:
    """What a build knows of its model before it compiles it.

    Attributes:
        from_float: Whether the model was quantised from a float model.
        classes: The names of its classes, from the job or else from the file.
        columns: The columns of the table that it takes, if any.
        readings: How its first input holds a sensor's readings.
        user_tensor_names: The user's name for each tensor that the file calls otherwise.
        archive_members: The model's own file, if it was compressed and so goes into the module.
    """

    from_float: bool
    classes: tuple[str, ...]
    columns: tuple[InputColumn, ...]
    readings: Readings | None
    user_tensor_names: dict[str, str]
    archive_members: dict[str, bytes]


def read_model_facts(job: CandidateJob, files: ModelFiles) -> ModelFacts:
    """Return the facts of the model that `job` compiles."""
    data = files.static
    is_compressed = job.compressed_from is not None
    return ModelFacts(
        from_float=was_quantised_from_float(data),
        user_tensor_names=user_names.read_embedded(data) or job.signature_names,
        columns=input_columns.read_embedded(data),
        readings=find_readings(job.task.summary, data, job.sensor),
        classes=class_names.UserClassNames.from_names(job.classes, class_names.read_embedded(data)),
        archive_members={MODEL_PATH: files.source or data} if is_compressed else {},
    )
