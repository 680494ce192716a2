"""Recognises the files that tinymlaas itself writes, so that none is taken for a model or data."""

from __future__ import annotations

import contextlib
import zipfile
import zlib
from pathlib import Path

from tinymlaas.module.archive import MANIFEST_PATH

MODULE = "a module"
IMAGE = "an image for devices"
_HEAD_BYTES = 4096
_READ_ERRORS = (zipfile.BadZipFile, zlib.error, EOFError, OSError, ValueError, NotImplementedError)
# An image's header follows its signature of 64 bytes.
_IMAGE_MAGIC_AT = slice(64, 68)
_EXPORT = "an export of a module: its README.md says how to use it; inspect the module's own ZIP"
_EVIDENCE = "an evidence file: check it with `tinymlaas evidence FILE --verify`"
_BY_NAME = {
    "*.intoto.jsonl": "a module's signed provenance: `tinymlaas verify MODULE.zip` checks it",
    "*.sigstore.json": "a module's signature as a Sigstore bundle: check it with cosign",
    "keyring.json": "a keyring: `tinymlaas keys list` shows its keys",
    "tinymlaas.toml": "a project's list of models: `tinymlaas check` builds them",
    "*.tmk": "a list of keys for devices: `tinymlaas devices keys` shows which they trust",
    "*.tmr": "a device's report: `tinymlaas devices show NAME` shows the latest",
}
_BY_START = {
    b"-----BEGIN PUBLIC KEY": "a public key: give it to `tinymlaas verify MODULE.zip --key FILE`",
    b"-----BEGIN PRIVATE KEY": "a private key: keep it secret; `tinymlaas keys list` shows yours",
}


def identify_own_file(path: Path) -> str | None:
    """Return `MODULE` or `IMAGE` for such a file, or None if tinymlaas did not write the file.

    For our other files, the result is a text that says what the file is and what reads it.
    """
    # Whoever reads the file as a model or as data reports why that fails.
    with contextlib.suppress(*_READ_ERRORS):
        if path.is_dir():
            return _identify_folder(path)
        if path.is_file():  # a pipe can be read only once
            return _identify(path)
    return None


def _identify_folder(folder: Path) -> str | None:
    if (folder / "updater.c").is_file() and (folder / "slots.c").is_file():
        return "the sources of the device agent: build them into your firmware"
    if not (folder / "SHA256SUMS").is_file():
        return None
    with (folder / "README.md").open("rb") as file:
        return _EXPORT if b"tinymlaas" in file.read(_HEAD_BYTES) else None


def _identify(path: Path) -> str | None:
    """Identify a regular file by its first bytes or its name; see `identify_own_file`."""
    with path.open("rb") as file:
        head = file.read(_HEAD_BYTES)
    if head[_IMAGE_MAGIC_AT] == b"TMLI":
        return IMAGE
    if head.startswith(b"PK"):
        with zipfile.ZipFile(path) as archive:
            return _identify_archive(archive)
    if head.lower().startswith(b"<!doctype html") and b"tinymlaas" in head:
        return "a report: open it in a browser"
    by_name = [description for pattern, description in _BY_NAME.items() if path.match(pattern)]
    by_start = [description for start, description in _BY_START.items() if head.startswith(start)]
    return next(iter(by_name + by_start), None)


def _identify_archive(archive: zipfile.ZipFile) -> str | None:
    names = archive.namelist()
    if {"evidence.json", "module.zip"} <= set(names):
        return _EVIDENCE
    if MANIFEST_PATH in names and any(name.startswith("include/") for name in names):
        return MODULE
    # An export has a header or MicroPython code, and its top README mentions tinymlaas.
    readme = min((name for name in names if name.endswith("README.md")), key=len, default=None)
    if readme and any(name.endswith((".h", ".mpy", "example.py")) for name in names):
        with contextlib.suppress(RuntimeError), archive.open(readme) as file:  # if encrypted
            return _EXPORT if b"tinymlaas" in file.read(_HEAD_BYTES) else None
    return None
