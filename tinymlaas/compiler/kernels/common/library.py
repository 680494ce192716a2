"""Pastes files of the portable kernel library into a module, each once, after what it includes."""

from __future__ import annotations

import re
from collections.abc import Iterable
from functools import cache
from pathlib import Path

import numpy as np

from tinymlaas.models.arrays import Array

FOLDER = Path(__file__).parents[1]
_INCLUDE = re.compile(r'^#include "([^"]+)"\n', re.MULTILINE)
_SYSTEM = re.compile(r"^#include (<[^>]+>)\n", re.MULTILINE)


def inline_library_files(files: Iterable[str]) -> tuple[str, tuple[str, ...]]:
    """Return the text of `files` and of all that they include, and the system headers they need."""
    done: dict[str, str] = {}
    for name in files:
        _collect_with_includes(name, done)
    text = "\n".join(done.values())
    system = tuple(dict.fromkeys(_SYSTEM.findall(text)))
    return _SYSTEM.sub("", text), system


@cache
def library_file_paths() -> dict[str, Path]:
    """Map the name of each C file in the kernel library to its path; includes name no folder."""
    return {path.name: path for path in FOLDER.rglob("*.[ch]")}


@cache
def read_sigmoid_table() -> Array:
    """Return TFLite's table of the logistic function, as ``nn_sigmoid_table.h`` has it."""
    text = library_file_paths()["nn_sigmoid_table.h"].read_text()
    return np.array(re.findall(r"\d+", text.partition("{")[2]), np.int32)


def _collect_with_includes(name: str, done: dict[str, str]) -> None:
    if name in done:
        return
    text = library_file_paths()[name].read_text()
    for needed in _INCLUDE.findall(text):
        _collect_with_includes(needed, done)
    done[name] = _INCLUDE.sub("", text)
