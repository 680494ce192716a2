"""Reads a model's class names from an option, which lists them or names a file."""

from __future__ import annotations

import os
import re
from pathlib import Path

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.models.classes import MAX_CLASS_TEXT_CHARS, decode_class_file, read_classes
from tinymlaas.contract.text import decode_text, is_code_page, path_text
from tinymlaas.system.inputs import read_input

_ONE_NAME = re.compile(r"\w[\w -]*")  # with neither a folder nor a suffix


def classes_of(classes: object, encoding: str | None = None) -> tuple[str, ...]:
    """Return the class names that an option gives, directly or as the path of a file.

    A string is a path, unless it looks like a list or is one word, and no such file exists.
    `encoding` is for a file that is not Unicode.

    Raises:
        UsageError: the file cannot be read, or its names are not clear.
    """
    source_name = "the class names"
    is_name_list = (
        isinstance(classes, str) and is_list_of_names(classes) and not os.path.exists(classes)
    )
    if _is_one_name(classes):
        classes = [classes]
    try:
        if isinstance(classes, str | os.PathLike) and not is_name_list:
            source_name = os.fspath(classes)
            data = read_input(Path(classes), "file of class names", MAX_CLASS_TEXT_CHARS)
            classes = decode_class_file(data, encoding)
        return read_classes(classes)
    except ValueError as error:
        raise UsageError(f"{source_name}: {error}") from None


def _is_one_name(classes: object) -> bool:
    return (
        isinstance(classes, str)
        and _ONE_NAME.fullmatch(classes) is not None
        and not os.path.exists(classes)
    )


def describe_guess(classes: object, encoding: str | None) -> str | None:
    """Return a note if `classes_of` has guessed: that a word is a name, or a file's encoding."""
    if _is_one_name(classes):
        return f"--labels: there is no file {classes}, so that is the name of the only class"
    if encoding is not None or not isinstance(classes, str | os.PathLike):
        return None
    if not os.path.isfile(classes):
        return None
    data = read_input(Path(classes), "file of class names", MAX_CLASS_TEXT_CHARS)
    if not is_code_page(data, decode_text(data, any_bytes=True)):
        return None
    return (
        f"{path_text(os.fspath(classes))} is not UTF-8, and was read as Windows-1252: if letters "
        "are wrong, state its encoding, as in --labels-encoding cp1250"
    )


def is_list_of_names(text: str) -> bool:
    """Return whether `text` looks like a list of names rather than a file's path."""
    return "," in text or "\n" in text or text.startswith('["')
