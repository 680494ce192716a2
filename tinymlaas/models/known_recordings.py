"""Stores in a trained model's file what it has learnt from, so that `--data` can be checked."""

from __future__ import annotations

import re
from enum import Enum, auto

from pydantic import ValidationError

from tinymlaas.contract.errors import InvalidModel
from tinymlaas.contract.front_ends.sensor import KnownRecordings
from tinymlaas.contract.wire import parse_stored

MARK_TAIL_BYTES = 16 << 10
"""The mark lies within so many bytes of the file's end."""
_MARK = b"trained by tinymlaas on: "
_MARKED = re.compile(re.escape(_MARK) + rb"([^\n]*)\n")


class Novelty(Enum):
    """Whether samples are known to a model from its training, or that could not be checked."""

    NEW = auto()
    KNOWN = auto()
    UNCHECKED = auto()


def encode_known_recordings(training_data: KnownRecordings | None) -> bytes:
    """Return the mark that stores `training_data` at the end of a model's file; empty for None."""
    return (
        _MARK + training_data.shorten().model_dump_json().encode() + b"\n" if training_data else b""
    )


def read_known_recordings(model: bytes) -> KnownRecordings | None:
    """Return what a model of `train` has learnt from, by the end of its file; None for others.

    Raises:
        InvalidModel: the mark is damaged.
    """
    if (mark := _MARKED.search(model[-MARK_TAIL_BYTES:])) is None:
        return None
    try:
        return parse_stored(mark[1], KnownRecordings)
    except ValidationError:
        raise InvalidModel(
            "the model's list of recordings is damaged in the file's metadata: use an intact "
            "copy, or train the model again"
        ) from None


def without_known_recordings(model: bytes) -> bytes:
    """Return a model's file without the mark, which must not reach an export or a device."""
    if (mark := _MARKED.search(model, max(len(model) - MARK_TAIL_BYTES, 0))) is None:
        return model
    # A TFLite file has the mark behind its end. In an ONNX file it is a text of a stated length.
    filling = b"" if model[4:8] == b"TFL3" else b" " * len(mark[0])
    return model[: mark.start()] + filling + model[mark.end() :]
