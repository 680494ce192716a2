"""Seals the files of ours that could be anybody's, such as models, so that we know them again.

A seal is a last line with the digest of all bytes before it. Any change to the file breaks it.
It is no signature: it guards against overwriting by mistake, and anybody can make one.
"""

from __future__ import annotations

import hashlib
import io
import os
from pathlib import Path
from typing import BinaryIO

_SEAL_START = b"# tinymlaas sha256 "
_DIGEST_CHARS = 32
_SEAL_BYTES = len(_SEAL_START) + _DIGEST_CHARS + 1
# Protobuf's tags and lengths that make the seal a key in ONNX's `metadata_props`, field 14.
_METADATA_KEY = bytes([14 << 3 | 2, _SEAL_BYTES + 2, 1 << 3 | 2, _SEAL_BYTES])
_BLOCK_BYTES = 1 << 20


def seal_model(model: bytes) -> bytes:
    """Return an ONNX or TFLite `model` with a seal. TFLite's readers ignore bytes at the end."""
    return seal_text(model + _METADATA_KEY)


def seal_text(text: bytes) -> bytes:
    """Return `text` with a seal, which TOML takes for a comment."""
    return text + _compute_seal(io.BytesIO(text), len(text))


def seal_zip(path: Path) -> None:
    """Give the ZIP file at `path`, which has no comment, a seal as its comment."""
    with path.open("r+b") as file:
        file.seek(-2, os.SEEK_END)  # a ZIP file ends with the length of its comment
        file.write(_SEAL_BYTES.to_bytes(2, "little"))
        seal = _compute_seal(file, file.tell())
        file.seek(0, os.SEEK_END)
        file.write(seal)


def is_sealed(file: BinaryIO) -> bool:
    """Return whether `file` ends in a seal, and has not changed since it was sealed."""
    content_bytes = max(file.seek(0, os.SEEK_END) - _SEAL_BYTES, 0)
    file.seek(content_bytes)
    seal = file.read()
    return seal.startswith(_SEAL_START) and seal == _compute_seal(file, content_bytes)


def _compute_seal(file: BinaryIO, size: int) -> bytes:
    """Return the seal of the first `size` bytes of `file`."""
    digest = hashlib.sha256()
    file.seek(0)
    for offset in range(0, size, _BLOCK_BYTES):
        digest.update(file.read(min(_BLOCK_BYTES, size - offset)))
    return _SEAL_START + digest.hexdigest()[:_DIGEST_CHARS].encode() + b"\n"
