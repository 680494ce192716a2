"""Lets a ZIP file of a data set, such as an export of Edge Impulse, stand for its folder."""

from __future__ import annotations

import mmap
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tinymlaas.data.user_files.unzipping import LOCAL_LIMITS, rename_in_errors, unzip
from tinymlaas.models.zip_formats import is_zip, is_zipped_folder
from tinymlaas.system import guardian
from tinymlaas.system.inputs import read_input

_MAX_ZIP_BYTES = 1 << 30


def is_folder_or_zipped(path: Path) -> bool:
    """Return whether `path` is a folder, or a ``.zip`` file that is not NumPy's."""
    if path.suffix.lower() != ".zip" or not path.is_file():
        return path.is_dir()
    try:
        with path.open("rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as data:
            return is_zipped_folder(data, path.name) or not is_zip(data)
    except (OSError, ValueError):  # unpacking it says what is wrong
        return True


@contextmanager
def unpack_if_zipped(path: Path) -> Iterator[Path]:
    """Yield a temporary folder with the files of a zipped data set, or else `path` itself.

    Raises:
        UsageError: see `unzip`.
    """
    if path.is_dir() or not is_folder_or_zipped(path):
        yield path
        return
    with guardian.scratch_folder("data") as scratch:
        data = read_input(path, "ZIP file", _MAX_ZIP_BYTES)
        folder = unzip(data, str(path), scratch, LOCAL_LIMITS)
        with rename_in_errors(folder, str(path)):
            yield folder
