"""A file that is passed on to a farm's store without being read into memory."""

from __future__ import annotations

import hashlib
from dataclasses import dataclass
from typing import BinaryIO

from tinymlaas.contract.job.order import MAX_INLINE
from tinymlaas.data.user_files.excerpts import UserFile

_PIECE = 256 << 10


@dataclass(frozen=True, kw_only=True)
class Upload(UserFile):
    """An open file that is too large for a message. Its `beginning` identifies its format."""

    stream: BinaryIO
    beginning: bytes


def wrap_upload(stream: BinaryIO, name: str) -> UserFile:
    """Wrap and hash an uploaded file; `stream` must stay open until the job is submitted."""
    beginning = stream.read(MAX_INLINE + 1)
    if len(beginning) <= MAX_INLINE:
        return UserFile.of(beginning, name)
    digest = hashlib.sha256(beginning)
    while piece := stream.read(_PIECE):
        digest.update(piece)
    return Upload(name, stream.tell(), digest.hexdigest(), stream=stream, beginning=beginning)
