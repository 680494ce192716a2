"""Turns a SavedModel, a C array, or ONNX with external weights into a single model file.

None of these can run code, so the command line and a farm's workers both read them here.
"""

from __future__ import annotations

import os
import stat
from contextlib import ExitStack
from pathlib import Path

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.text import format_bytes
from tinymlaas.models.c_arrays import extract_tflite
from tinymlaas.models.onnx.external_data import ExternalRange, inline_external_data
from tinymlaas.prepare.frameworks.saved_models import pack
from tinymlaas.system.files import PLAIN
from tinymlaas.system.inputs import read_input

_ONE_FILE = "save the model as one file (onnx.save(onnx.load('model.onnx'), 'one.onnx'))"


def read_plain_model(path: Path, limit: int, data: bytes | None = None) -> bytes:
    """Return the model at `path` as one file of at most `limit` bytes.

    A SavedModel is packed, a C array is decoded, and an ONNX model gets its external weights.
    Weights are read only from the model's own folder, because the model is not trusted. Any other
    file is returned unchanged. Pass `data` if the file was read already.

    Raises:
        Rejection: a file is missing, unreadable, too large, or not what the model says.
    """
    if path.is_dir():
        return pack(path, limit)
    if data is None:
        data = read_input(path, "model", limit)
    if embedded := extract_tflite(data, path.name):
        return embedded
    with ExitStack() as files:
        return inline_external_data(data, _ExternalWeights(path, limit - len(data), files).read)


class _ExternalWeights:
    """Reads an ONNX model's external weight files, at most `left` bytes in total."""

    def __init__(self, model: Path, left: int, files: ExitStack) -> None:
        self._model = model
        self._left = left
        self._limit = left
        self._files = files
        # The descriptor and the size of each file, by its name.
        self._opened: dict[str, tuple[int, int]] = {}

    def read(self, byte_range: ExternalRange) -> bytes:
        """Return the `byte_range` of an ONNX model's external weight file.

        Raises:
            UsageError: see `read_plain_model`.
        """
        if byte_range.name not in self._opened:
            self._opened[byte_range.name] = self._open(byte_range.name)
        file, size = self._opened[byte_range.name]
        length = size - byte_range.offset if byte_range.length is None else byte_range.length
        if length < 0 or byte_range.offset + length > size:
            raise UsageError(
                f"the model {self._model} needs bytes {byte_range.offset:,} to "
                f"{byte_range.offset + max(length, 0):,} of {byte_range.name}, which has {size:,}. "
                "The two files are from different exports, or one is truncated. Export the model "
                "again, and copy both"
            )
        self._left -= length
        if self._left < 0:
            raise UsageError(
                f"the model {self._model} is too large: the limit for its external weights is "
                f"{format_bytes(self._limit)}. Use a smaller model"
            )
        with open(file, "rb", closefd=False) as stream:
            stream.seek(byte_range.offset)
            data = stream.read(length)
        if len(data) != length:
            raise UsageError(
                f"cannot read {byte_range.name} beside {self._model}: it has changed. Run the "
                "command again"
            )
        return data

    def _open(self, name: str) -> tuple[int, int]:
        """Return a descriptor of the file `name` beside the model, and its size.

        Raises UsageError unless it is a readable, regular file in the model's own folder.
        """
        says = f"the model {self._model} keeps weights in {name[:200]!r} (external data)"
        if Path(name).name != str(Path(name)) or "\\" in name or "\0" in name or name == "..":
            raise UsageError(f"{says}, and only files in its own folder are read: {_ONE_FILE}")
        try:
            path = (self._model.parent / name).resolve(strict=True)
            # A cache of downloads may hold links to both files, which then lie side by side.
            folders = (self._model.parent.resolve(), self._model.resolve().parent)
            if path.parent not in folders:
                raise UsageError(f"{says}, a link to another folder: copy the file itself there")
            file = os.open(path, os.O_RDONLY | PLAIN | getattr(os, "O_NONBLOCK", 0))
        except FileNotFoundError:
            raise UsageError(
                f"{says}, which is not beside it: copy it there too, or {_ONE_FILE}"
            ) from None
        except (OSError, RuntimeError) as error:  # RuntimeError: links in a circle
            reason = getattr(error, "strerror", None) or "it is a broken link"
            raise UsageError(
                f"{says}, which cannot be read: {reason}. Put the weights' file beside the model"
            ) from None
        self._files.callback(os.close, file)
        status = os.fstat(file)
        if not stat.S_ISREG(status.st_mode):
            raise UsageError(f"{says}, which is not a file. Put the weights' file beside the model")
        return file, status.st_size
