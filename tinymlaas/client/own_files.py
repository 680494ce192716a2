"""Recognises the files that tinymlaas has written: which kind a file is, and whether it is intact.

Modules, images, signatures, exports and reports say who made them. A model or a file of arrays
could be anybody's, so it ends in a seal; once somebody has changed it, it is the user's.
"""

from __future__ import annotations

import contextlib
import zipfile
import zlib
from collections.abc import Callable
from enum import Enum
from pathlib import Path

from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import UsageError, VerificationError
from tinymlaas.module.archive import MANIFEST_PATH, read_archive
from tinymlaas.module.stored_zip import MAX_ARCHIVE_BYTES
from tinymlaas.system.seals import is_sealed


class OwnKind(Enum):
    """A kind of file or folder that we write; the value says what it is and what reads it."""

    MODULE = "a module"
    IMAGE = "an image for devices"
    EXPORT = "an export of a module: its README.md says how to use it; inspect the module's own ZIP"
    AGENT = "the sources of the device agent: build them into your firmware"
    EVIDENCE = "an evidence file: check it with `tinymlaas evidence FILE --verify`"
    REPORT = "a report: open it in a browser"
    PROVENANCE = "a module's signed provenance: `tinymlaas verify MODULE.zip` checks it"
    BUNDLE = "a module's signature as a Sigstore bundle: check it with cosign"
    KEYRING = "a keyring: `tinymlaas keys list` shows its keys"
    PUBLIC_KEY = "a public key: give it to `tinymlaas verify MODULE.zip --key FILE`"
    PRIVATE_KEY = "a private key: keep it secret; `tinymlaas keys list` shows yours"
    PROJECT = "a project's list of models: `tinymlaas check` builds them"
    DEVICE_KEYS = "a list of keys for devices: `tinymlaas devices keys` shows which they trust"
    DEVICE_REPORT = "a device's report: `tinymlaas devices show NAME` shows the latest"


_KINDS_BY_NAME = {
    "*.intoto.jsonl": OwnKind.PROVENANCE,
    "*.sigstore.json": OwnKind.BUNDLE,
    "keyring.json": OwnKind.KEYRING,
    "tinymlaas.toml": OwnKind.PROJECT,
    "*.tmk": OwnKind.DEVICE_KEYS,
    "*.tmr": OwnKind.DEVICE_REPORT,
}
_KINDS_BY_START = {
    b"-----BEGIN PUBLIC KEY": OwnKind.PUBLIC_KEY,
    b"-----BEGIN PRIVATE KEY": OwnKind.PRIVATE_KEY,
}
_MAKER = b"ade by tinymlaas "  # with a capital or a small m
_EXCERPT_BYTES = 4096
_NO_DATE = zipfile.ZipInfo().date_time
_MAX_EXPORT_BYTES = 1 << 30  # when it is unpacked
# An image's header follows its signature of 64 bytes.
_IMAGE_MAGIC_AT = slice(64, 68)
# zipfile raises RuntimeError for a member that is encrypted, or compressed in an unknown way.
_READ_ERRORS = (zipfile.BadZipFile, zlib.error, EOFError, OSError, ValueError, RuntimeError)


def identify_own_file(path: Path) -> OwnKind | None:
    """Return the kind of our file or folder that `path` looks like, even if it is damaged."""
    # Whoever reads the file as a model or as data reports why that fails.
    with contextlib.suppress(*_READ_ERRORS):
        if path.is_dir():
            return _identify_folder(path)
        if path.is_file():  # a pipe can be read only once
            return _identify_file(path)
    return None


def is_own_file(path: Path) -> bool:
    """Return whether the file at `path` is one of our outputs, and so may be replaced.

    Only its content decides. A file that cannot be read is not ours.
    """
    with contextlib.suppress(*_READ_ERRORS):
        with path.open("rb") as file:
            if is_sealed(file):
                return True
        # No other output is this large.
        return path.stat().st_size <= MAX_ARCHIVE_BYTES and _is_intact(path)
    return False


def is_own_readme(path: Path) -> bool:
    """Return whether the file at `path` is the README of one of our exports."""
    return path.is_file() and _MAKER in _read_start(path)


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


def _identify_folder(folder: Path) -> OwnKind | None:
    if (folder / "updater.c").is_file() and (folder / "slots.c").is_file():
        return OwnKind.AGENT
    if (folder / "SHA256SUMS").is_file() and b"tinymlaas" in _read_start(folder / "README.md"):
        return OwnKind.EXPORT
    return None


def _identify_file(path: Path) -> OwnKind | None:
    start = _read_start(path)
    if start[_IMAGE_MAGIC_AT] == b"TMLI":
        return OwnKind.IMAGE
    if start.startswith(b"PK"):
        return _identify_archive(path)
    if start.lower().startswith(b"<!doctype html") and b"tinymlaas" in start:
        return OwnKind.REPORT
    kinds = [kind for pattern, kind in _KINDS_BY_NAME.items() if path.match(pattern)]
    kinds += [kind for prefix, kind in _KINDS_BY_START.items() if start.startswith(prefix)]
    return next(iter(kinds), None)


def _identify_archive(path: Path) -> OwnKind | None:
    with zipfile.ZipFile(path) as archive:
        names = archive.namelist()
    if {"evidence.json", "module.zip"} <= set(names):
        return OwnKind.EVIDENCE
    if MANIFEST_PATH in names and any(name.startswith("include/") for name in names):
        return OwnKind.MODULE
    has_code = any(name.endswith((".h", ".mpy", "example.py")) for name in names)
    return OwnKind.EXPORT if has_code and b"tinymlaas" in _read_zipped_readme(path) else None


def _is_intact(path: Path) -> bool:
    """Return whether the file at `path` passes the test of its kind of output."""
    from tinymlaas.module import image

    match identify_own_file(path):
        case OwnKind.MODULE:
            return _can_read(read_archive, path)
        case OwnKind.IMAGE:
            return _can_read(image.decode, path)
        case OwnKind.EXPORT:
            return _MAKER in _read_zipped_readme(path) and _is_export_unchanged(path)
        case OwnKind.EVIDENCE:
            return _MAKER in _read_zipped_readme(path)
        case OwnKind.REPORT:
            return b"<footer>M" + _MAKER in path.read_bytes()[-_EXCERPT_BYTES:]
        case _:  # a signature is ours under any name
            return _is_signature(path)


def _is_export_unchanged(path: Path) -> bool:
    """Return whether each file in a zipped export has the digest that its comment states."""
    with zipfile.ZipFile(path) as archive:
        members = [member for member in archive.infolist() if not member.is_dir()]
        # Before 0.9.0 there were no comments, but a file that somebody has saved since has a date.
        if not any(member.comment for member in members):
            return all(member.date_time == _NO_DATE for member in members)
        return sum(member.file_size for member in members) <= _MAX_EXPORT_BYTES and all(
            member.comment == sha256(archive.read(member)).encode() for member in members
        )


def _can_read(read: Callable[[bytes], object], path: Path) -> bool:
    try:
        read(path.read_bytes())
    except VerificationError:
        return False
    return True


def _is_signature(path: Path) -> bool:
    """Return whether the file at `path` is a module's provenance, or a Sigstore bundle of it."""
    from tinymlaas.module.signing import bundle, dsse
    from tinymlaas.module.signing.provenance import BUILD_TYPE

    first_line = path.read_bytes().partition(b"\n")[0]
    with contextlib.suppress(VerificationError):
        first_line = bundle.extract_envelope(first_line)
    try:
        return BUILD_TYPE.encode() in dsse.parse(first_line).payload
    except VerificationError:
        return False


def _read_start(path: Path) -> bytes:
    with path.open("rb") as file:
        return file.read(_EXCERPT_BYTES)


def _read_zipped_readme(path: Path) -> bytes:
    """Return the start of the topmost README in the ZIP file at `path`; empty if it has none."""
    with zipfile.ZipFile(path) as archive:
        names = [name for name in archive.namelist() if name.endswith("README.md")]
        if not names:
            return b""
        with archive.open(min(names, key=len)) as readme:
            return readme.read(_EXCERPT_BYTES)
