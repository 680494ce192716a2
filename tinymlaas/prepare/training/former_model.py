"""Brings the model of the module that is trained again (``--for``) into the training's job.

It follows the packed recordings as one line, which workers of earlier versions skip.
"""

from __future__ import annotations

import base64
from dataclasses import dataclass, replace
from typing import Annotated

from pydantic import Field, ValidationError

from tinymlaas.contract.base import Model, omittable
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.sensor import KnownRows
from tinymlaas.contract.front_ends.stream import HeaderDetector
from tinymlaas.contract.patterns import BASE64
from tinymlaas.contract.wire import parse_stored
from tinymlaas.data.samples import DataSet, Recording
from tinymlaas.module.archive import Archive
from tinymlaas.module.archive_layout import TRAINED_MODEL_PATH
from tinymlaas.module.record import read_record
from tinymlaas.prepare.training.fingerprints import match_recordings, match_rows

_MARK = b"\nthe former model follows: "
_Base64 = Annotated[str, Field(pattern=BASE64)]


class FormerModel(Model):
    """The model that a training is to replace.

    Attributes:
        encoded_file: Its TFLite or ONNX file.
        classes: The names of its classes.
        detector: The settings in the header of a stream.
        trained_on: The fingerprints of its recordings; empty if they are not known.
        accepts_worse: Whether the user takes the new model even if it is worse.
        trained_rows: The rows of its table, if they are known.
    """

    encoded_file: _Base64
    classes: tuple[str, ...]
    detector: HeaderDetector | None
    trained_on: _Base64
    accepts_worse: bool
    trained_rows: KnownRows | None = omittable(None)

    @staticmethod
    def of(module: Archive, accepts_worse: bool) -> FormerModel:
        """Return the model of a `module` that `train` has made."""
        record = read_record(module)
        report = record.training
        return FormerModel(
            encoded_file=base64.b64encode(module.members[TRAINED_MODEL_PATH]).decode(),
            classes=report.classes if report else (),
            detector=record.detector,
            trained_on=report.trained_on if report else "",
            accepts_worse=accepts_worse,
            trained_rows=report.trained_rows if report else None,
        )

    @property
    def file(self) -> bytes:
        """The bytes of the model's file."""
        return base64.b64decode(self.encoded_file)


@dataclass(frozen=True)
class _NewRecording(Recording):
    """A recording that has not trained the former model. Its parts and copies keep this type."""


def append_former_model(packed: bytes, former: FormerModel) -> bytes:
    """Return the file of a job that trains on the `packed` recordings, and tests `former` too."""
    return packed + _MARK + former.model_dump_json().encode() + b"\n"


def split_off_former_model(file: bytes) -> tuple[bytes, FormerModel | None]:
    """Return the packed recordings in a job's `file`, and the former model if it has one.

    Raises:
        UsageError: that is damaged.
    """
    packed, mark, line = file.rpartition(_MARK)
    if not mark:
        return file, None
    try:
        return packed, parse_stored(line, FormerModel)
    except ValidationError:
        raise UsageError(
            "the job's former model is damaged: its file is not as tinymlaas writes it. Send the "
            "job again with 'tinymlaas train --for MODULE.zip'"
        ) from None


def mark_new_recordings(data: DataSet, former: FormerModel) -> DataSet:
    """Mark the recordings that `former` was not trained on, as far as that is known."""
    if former.trained_rows is not None:
        are_new = match_rows(data, former.trained_rows).is_new
    else:
        _, are_new = match_recordings(data.recordings, former.trained_on)
    recordings = [
        _NewRecording(**vars(recording)) if is_new else recording
        for recording, is_new in zip(data.recordings, are_new, strict=True)
    ]
    return replace(data, recordings=recordings)


def select_new_recordings(data: DataSet) -> DataSet:
    """Return the part of `data` that comes from recordings which `mark_new_recordings` marked."""
    recordings = [member for member in data.recordings if isinstance(member, _NewRecording)]
    return replace(data, recordings=recordings)
