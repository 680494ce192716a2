"""Recognises models of Keras and TensorFlow, and packs a SavedModel into one file."""

from __future__ import annotations

import io
import re
import zipfile
from pathlib import Path

from tinymlaas.contract.errors import UsageError
from tinymlaas.system.inputs import read_input

_GRAPH = "saved_model.pb"
_HDF5 = b"\x89HDF\r\n\x1a\n"
# A ZIP file begins with a header of 30 bytes and the name of its first member.
_FIRST_MEMBERS = tuple(name.encode() for name in (_GRAPH, "metadata.json", "config.json"))
_VARIABLES = re.compile(r"variables\.(index|data-\d{5}-of-\d{5})")


def pack(folder: Path, limit: int) -> bytes:
    """Pack a SavedModel's graph and variables into a ZIP file of at most about `limit` bytes.

    The result is reproducible. Other files, such as vocabularies and Keras metadata, are left out,
    because a microcontroller cannot use them.

    Raises:
        UsageError: it is no SavedModel, is too large, or cannot be read.
    """
    if not (folder / _GRAPH).is_file():
        raise UsageError(
            f"cannot read the model {folder}: it is a folder, but not a SavedModel: it has no "
            f"{_GRAPH}. Give the model's own file or folder"
        )
    variables = folder / "variables"
    parts = sorted(variables.iterdir()) if variables.is_dir() else []
    members = [folder / _GRAPH, *(part for part in parts if _VARIABLES.fullmatch(part.name))]
    sink = io.BytesIO()
    left = limit
    with zipfile.ZipFile(sink, "w", zipfile.ZIP_STORED) as archive:
        for member in members:
            data = read_input(member, "model", left)
            left -= len(data)
            entry = zipfile.ZipInfo(member.relative_to(folder).as_posix())
            entry.create_system = 3  # Unix, on any system
            archive.writestr(entry, data)
    return sink.getvalue()


def is_keras_or_saved_model(beginning: bytes, name: str) -> bool:
    """Return whether a file's first bytes and name show a Keras model or a packed SavedModel."""
    if not beginning.startswith(b"PK\x03\x04"):
        return beginning.startswith(_HDF5)
    if name.lower().endswith(".zip"):  # any zipped folder may begin with a config.json
        return beginning[30:].startswith(_GRAPH.encode())
    return beginning[30:].startswith(_FIRST_MEMBERS) or name.lower().endswith(".keras")
