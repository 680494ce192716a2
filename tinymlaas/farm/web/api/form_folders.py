"""Joins the files of a repeated form field into one ZIP file, which a worker unpacks.

The files are only copied to disk as they arrive. Their names are never used as paths here.
"""

from __future__ import annotations

import contextlib
import shutil
import tempfile
import zipfile
from pathlib import PurePosixPath
from typing import IO, BinaryIO

from starlette.datastructures import UploadFile

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.text import path_text
from tinymlaas.prepare.frameworks.model_folders import find_kind

MAX_FOLDER_FILES = 1000
MAX_PATH_CHARS = 512


class FormFolder:
    """Collects the files uploaded under one form field, as for a folder, in a temporary ZIP."""

    def __init__(self, field: str, first: UploadFile, opened: contextlib.AsyncExitStack) -> None:
        """Start a ZIP file for a field whose `first` file has arrived. `opened` will delete it."""
        self._field = field
        self._first = first
        self._file: BinaryIO = opened.enter_context(tempfile.TemporaryFile())  # noqa: SIM115
        self._archive = opened.enter_context(zipfile.ZipFile(self._file, "w"))
        self._member = opened.enter_context(contextlib.ExitStack())
        self._paths = set[str]()

    def add(self, filename: str | None) -> IO[bytes]:
        """End the previous file, and return the stream to write the next one to.

        Raises:
            UsageError: there are too many, or its path is missing, too long or repeated.
        """
        self._member.close()
        entry = zipfile.ZipInfo(path_text(filename or "").replace("\\", "/"))
        if len(self._paths) >= MAX_FOLDER_FILES:
            raise UsageError(
                f"{self._field} has more than {MAX_FOLDER_FILES:,} files: send them as a ZIP file"
            )
        if entry.filename in self._paths or not 0 < len(entry.filename) <= MAX_PATH_CHARS:
            raise UsageError(
                f"{self._field} is given twice or more, so each file needs a path of its own, of "
                f"up to {MAX_PATH_CHARS} characters, as by curl -F "
                f"'{self._field}=@a/1.csv;filename=a/1.csv'"
            )
        self._paths.add(entry.filename)
        if entry.filename.endswith(".npy") and "/" not in entry.filename:
            entry.filename = f"./{entry.filename}"  # or the ZIP file would be read as an .npz file
        return self._member.enter_context(self._archive.open(entry, "w"))

    def finish(self) -> UploadFile:
        """Add the field's first file, close the ZIP file, and return it as one upload."""
        shutil.copyfileobj(self._first.file, self.add(self._first.filename))
        self._member.close()
        self._archive.close()
        return UploadFile(self._file, filename=f"{self._choose_name()}.zip")

    def _choose_name(self) -> str:
        """Name the upload after its files' common folder, or else its model file or its field."""
        tops = {path.removeprefix("./").partition("/")[0] for path in self._paths}
        if len(tops) == 1:
            return tops.pop()
        models = (PurePosixPath(path) for path in sorted(self._paths) if find_kind(path))
        return next((path.stem for path in models if path.suffix), self._field)
