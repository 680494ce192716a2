"""Computes the digest of a user's samples as they lie on the disk, whatever a reader makes of them.

Modules record it, so the way in which it is computed must never change.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
from pathlib import Path

from tinymlaas.data.user_files.folder_walk import walk_visible

# A job calibrates on a small part of a larger folder, and should not have to read the rest.
_MAX_READ_BYTES = 1 << 30
# Commands may write their results into the folder, and people add notes. These are no samples.
_SKIPPED_SUFFIXES = (".html", ".intoto.jsonl", ".md", ".onnx", ".tflite", ".tmi", ".toml", ".zip")


def digest_user_files(path: Path) -> str | None:
    """Return the SHA-256 of a file, or of a folder's listing; None for a pipe.

    The listing has the line ``SHA256  PATH`` for each file that is not hidden or of a skipped kind,
    sorted by the bytes of the path inside the folder. Above 1 GiB, each file's size replaces its
    SHA-256.
    """
    if not path.is_dir():
        return _digest_file(path)
    files = {
        os.fsencode(file.relative_to(path).as_posix()): file
        for folder, names in walk_visible(path)
        for file in map(folder.joinpath, names)
        if file.is_file() and not file.name.lower().endswith(_SKIPPED_SUFFIXES)
    }
    sizes = {name: file.stat().st_size for name, file in files.items()}
    is_large = sum(sizes.values()) > _MAX_READ_BYTES
    listing = hashlib.sha256()
    for name in sorted(files):
        content = sizes[name] if is_large else _digest_file(files[name])
        listing.update(f"{content}  ".encode() + name + b"\n")
    return listing.hexdigest()


def _digest_file(path: Path) -> str | None:
    """Return None for what cannot be read; a job that needs the file says why."""
    with contextlib.suppress(OSError):
        if path.is_file():
            with path.open("rb") as file:
                return hashlib.file_digest(file, "sha256").hexdigest()
    return None
