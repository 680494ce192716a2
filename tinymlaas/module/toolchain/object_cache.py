"""Caches compiled object files between builds, keyed by a digest of all compiler inputs.

Only the process outside the sandbox reads and writes the cache. A manipulated job can return a
wrong object, but only for exactly the same input, since the key includes all of it.

Each object has a checksum in a file beside it.
"""

from __future__ import annotations

import contextlib
import hashlib
import logging
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

from tinymlaas.contract.errors import ToolchainError
from tinymlaas.system import files, tool_paths

PREBUILT = Path(sys.prefix, "share", "tinymlaas", "objects")
"""Objects that are part of the installation, as in an image. Jobs never add to them."""
_log = logging.getLogger(__name__)


def make_key(words: Sequence[str], contents: Mapping[str, bytes]) -> str:
    """Return an object file's cache key, from its input files and `words` (toolchain, flags)."""
    digest = hashlib.sha256("\0".join(words).encode())
    digest.update(tool_paths.compilers_digest().encode())  # one may have the system's version line
    for path in sorted(contents):
        digest.update(f"\0{path}\0".encode() + hashlib.sha256(contents[path]).digest())
    return digest.hexdigest()


def load(cache: Path | None, key: str) -> bytes | None:
    """Return the compiled object file cached under `key`; None if it is missing or damaged."""
    if cache is None:
        return None
    path, checksum_path = _paths(cache, key)
    try:
        object_bytes = files.read(path, follow_links=False)
        checksum = files.read(checksum_path, follow_links=False)
    except OSError:
        return None
    if checksum != _checksum(key, object_bytes):
        _log.info("the cached object %s is damaged, and is compiled again", path)
        return None
    return object_bytes


def store_object(cache: Path | None, key: str, object_bytes: bytes) -> None:
    """Store a compiled object file in the `cache` folder under `key`, if that can be written."""
    if cache is not None:
        with contextlib.suppress(OSError):  # the build has its object, and the next one is slower
            _write(cache, key, object_bytes)


def install_prebuilt(key: str, object_bytes: bytes) -> None:
    """Add a compiled object file to the installation's prebuilt ones, readable by all users.

    Raises:
        ToolchainError: it cannot be written.
    """
    try:
        _write(PREBUILT, key, object_bytes)
        for path in _paths(PREBUILT, key):
            path.chmod(0o644)
    except OSError as error:
        reason = error.strerror or error
        raise ToolchainError(
            f"cannot keep objects in {PREBUILT}: {reason}. "
            "Check the folder's permissions and free space"
        ) from None


def _write(cache: Path, key: str, object_bytes: bytes) -> None:
    path, checksum_path = _paths(cache, key)
    cache.mkdir(parents=True, exist_ok=True)
    files.replace(checksum_path, _checksum(key, object_bytes), cache)
    files.replace(path, object_bytes, cache)


def _checksum(key: str, object_bytes: bytes) -> bytes:
    """Return a checksum that also covers the key, so that an object under another name fails."""
    return hashlib.sha256(key.encode() + object_bytes).hexdigest().encode()


def _paths(cache: Path, key: str) -> tuple[Path, Path]:
    return cache / f"{key}.o", cache / f"{key}.sum"
