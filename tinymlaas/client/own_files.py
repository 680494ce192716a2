"""Tells the files that tinymlaas has written from the user's own, by their content alone.

Modules, images, signatures, exports and reports say who made them. A model or a file of arrays
could be anybody's, so it ends in a seal; once somebody has changed it, it is the user's.
"""

from __future__ import annotations

import contextlib
import zipfile
import zlib
from collections.abc import Callable
from pathlib import Path

from tinymlaas.contract.errors import UsageError, VerificationError
from tinymlaas.module import image
from tinymlaas.module.archive import read_archive
from tinymlaas.module.signing import bundle, dsse
from tinymlaas.module.signing.provenance import BUILD_TYPE
from tinymlaas.module.stored_zip import MAX_ARCHIVE_BYTES
from tinymlaas.system.seals import is_sealed

_MAKER = b"ade by tinymlaas "  # with a capital or a small m
_README_BYTES = 4096


def refuse_foreign_file(path: Path, way_on: str) -> None:
    """Check that nothing of the user's is lost if `path`, a name that we chose, is written.

    `way_on` tells the user how to get another name.

    Raises:
        UsageError: there is a file that tinymlaas did not write, or that was changed since.
    """
    if path.is_file() and not is_own_file(path):
        raise UsageError(
            f"{path} exists, and is not a file as tinymlaas wrote it: move it away, or {way_on}"
        )


def is_own_file(path: Path) -> bool:
    """Return whether tinymlaas has written the file at `path`; False if it cannot be read."""
    try:
        with path.open("rb") as file:
            if is_sealed(file):
                return True
            if path.stat().st_size > MAX_ARCHIVE_BYTES:  # no other output is this large
                return False
            file.seek(0)
            content = file.read()
    except OSError:
        return False
    return (
        b"<footer>M" + _MAKER in content[-_README_BYTES:]
        or _can_read(read_archive, content)
        or _can_read(image.decode, content)
        or _is_signature(content)
        or _has_our_readme(path)
    )


def is_own_readme(path: Path) -> bool:
    """Return whether the file at `path` is the README of one of our exports."""
    return path.is_file() and _MAKER in path.read_bytes()[:_README_BYTES]


def _can_read(read: Callable[[bytes], object], content: bytes) -> bool:
    try:
        read(content)
    except VerificationError:
        return False
    return True


def _is_signature(content: bytes) -> bool:
    """Return whether `content` is a module's provenance, or a Sigstore bundle of it."""
    first_line = content.partition(b"\n")[0]
    with contextlib.suppress(VerificationError):
        first_line = bundle.extract_envelope(first_line)
    try:
        return BUILD_TYPE.encode() in dsse.parse(first_line).payload
    except VerificationError:
        return False


def _has_our_readme(path: Path) -> bool:
    """Return whether `path` is a zipped export or an evidence file."""
    # zipfile raises RuntimeError for a member that is encrypted, or compressed in an unknown way.
    with (
        contextlib.suppress(OSError, RuntimeError, zipfile.BadZipFile, zlib.error),
        zipfile.ZipFile(path) as archive,
    ):
        readmes = [name for name in archive.namelist() if name.endswith("README.md")]
        if readmes:
            with archive.open(min(readmes, key=len)) as readme:
                return _MAKER in readme.read(_README_BYTES)
    return False
