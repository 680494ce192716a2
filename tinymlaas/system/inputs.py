"""Reads input files given by the user, with a size limit and clear error messages."""

from __future__ import annotations

import io
import os
from pathlib import Path
from typing import IO

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.text import format_bytes

_PIECE_BYTES = 256 << 10


def read_at_most(stream: IO[bytes], count: int) -> bytes:
    """Read `count` bytes, or fewer if `stream` ends, with memory only for those that arrive.

    ``stream.read(count)`` reserves all of `count` first, which fails on a machine that has less.
    """
    data = io.BytesIO()
    while piece := stream.read(min(count - data.tell(), _PIECE_BYTES)):
        data.write(piece)
    return data.getvalue()


def read_input(path: Path, file_kind: str, limit: int) -> bytes:
    """Return the content of `path`, a file or pipe of at most `limit` bytes; `file_kind` names it.

    Raises:
        UsageError: it is not there, cannot be read, or is larger.
    """
    try:
        with path.open("rb") as file:
            too_large = os.fstat(file.fileno()).st_size > limit
            data = b"" if too_large else read_at_most(file, limit + 1)
    except FileNotFoundError:
        raise UsageError(f"there is no file {path}. Check the path") from None
    except OSError as error:
        raise UsageError(
            f"cannot read the {file_kind} {path}: {error.strerror or error}. Check the path and "
            "its permissions"
        ) from None
    if too_large or len(data) > limit:
        raise UsageError(
            f"the {file_kind} {path} is larger than {format_bytes(limit)}. Give a smaller one"
        )
    return data
