"""Lets a ZIP file of a data set, such as an export of Edge Impulse, stand for its folder."""

from __future__ import annotations

import zipfile
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tinymlaas.contract.errors import UsageError
from tinymlaas.samples.user_files.zip_files import BadZip, ZipLimits, open_zip
from tinymlaas.system import guardian
from tinymlaas.system.inputs import read_input

_MAX_ZIP_BYTES = 1 << 30
_LIMITS = ZipLimits(members=200_000, unpacked_bytes=4 << 30)
_START_BYTES = 512  # they have the name of the first member
_UNREADABLE = (BadZip, zipfile.BadZipFile, zlib.error, EOFError, NotImplementedError)
_ADDED_BY_MACOS = "__MACOSX/"


def is_folder_or_zipped(path: Path) -> bool:
    """Return whether `path` is a folder, or a ZIP file that is not NumPy's."""
    if path.suffix.lower() != ".zip" or not path.is_file():
        return path.is_dir()
    try:
        with path.open("rb") as file:
            return b".npy" not in file.read(_START_BYTES)
    except OSError:  # reading it says why
        return False


@contextmanager
def unpack_if_zipped(path: Path) -> Iterator[Path]:
    """Yield a temporary folder with the files of a zipped data set, or else `path` itself.

    That is the one folder around all its files, or else one with the ZIP file's stem: a folder's
    name may be the class of its files.

    Raises:
        UsageError: it is damaged, unsafe or too large, or there is no room for its files.
    """
    if path.is_dir() or not is_folder_or_zipped(path):
        yield path
        return
    with guardian.scratch_folder("data") as scratch:
        unpacked = scratch / (path.stem.strip(".") or "data")
        try:
            unpacked.mkdir()
            with open_zip(read_input(path, "ZIP file", _MAX_ZIP_BYTES), _LIMITS) as archive:
                names = [x for x in archive.namelist() if not x.startswith(_ADDED_BY_MACOS)]
                archive.extractall(unpacked, names)
        except (*_UNREADABLE, OSError, ValueError) as error:
            raise UsageError(
                f"{path}: cannot be unpacked ({error}): unpack it yourself, and give the folder"
            ) from None
        inside = [*unpacked.glob("[!.]*")]
        yield inside[0] if len(inside) == 1 and inside[0].is_dir() else unpacked
