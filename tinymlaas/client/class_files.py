"""Finds the names of classes that an option gives: in a file, or in the option itself."""

from __future__ import annotations

import os
from pathlib import Path

from tinymlaas.contract.classes import read_classes
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.text import decoded
from tinymlaas.system.inputs import read_input

_MOST_BYTES = 1 << 20


def classes_of(given: object) -> tuple[str, ...]:
    """Return the names. A text is a file's path, unless it lists names and there is no such file.

    Raises:
        UsageError: the file cannot be read, or its names are not clear.
    """
    what = "the class names"
    listed = isinstance(given, str) and any(c in given for c in ",\n") and not os.path.exists(given)
    if isinstance(given, str | os.PathLike) and not listed:
        what, data = os.fspath(given), read_input(Path(given), "file of class names", _MOST_BYTES)
        try:
            given = decoded(data)
        except UnicodeDecodeError:  # as Excel and older Notepads save
            given = data.decode("cp1252", "replace")
    try:
        return read_classes(given)
    except ValueError as error:
        raise UsageError(f"{what}: {error}") from None
