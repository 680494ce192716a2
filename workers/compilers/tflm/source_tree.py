"""Finds the files that a module needs in the TFLM source tree ``TINYMLAAS_TFLM_ROOT``."""

from __future__ import annotations

import os
import re
import shutil
from collections.abc import Iterable, Mapping
from functools import cache
from pathlib import Path

from tinymlaas.contract.errors import ToolchainError
from tinymlaas.module.source_digest import files_digest

VARIABLE = "TINYMLAAS_TFLM_ROOT"
FOLDER = "tflm"

# Folders of sources below the root, and of third-party headers in a tree that
# `create_tflm_tree.py` made (or in a checkout after `make third_party_downloads`).
_SOURCES = (
    "tensorflow/lite/micro",
    "tensorflow/lite/micro/kernels",
    "tensorflow/lite/micro/memory_planner",
    "tensorflow/lite/micro/arena_allocator",
    "tensorflow/lite/micro/tflite_bridge",
    "tensorflow/lite/micro/core/api",
    "tensorflow/lite/micro/kernels/internal",
    "tensorflow/lite/micro/kernels/internal/reference",
    "tensorflow/lite/core/api",
    "tensorflow/lite/core/c",
    "tensorflow/lite/kernels",
    "tensorflow/lite/kernels/internal",
    "tensorflow/lite/kernels/internal/reference",
    "tensorflow/lite/schema",
    "tensorflow/compiler/mlir/lite/core/api",
    "tensorflow/compiler/mlir/lite/schema",
    "signal/src",
    "signal/src/kiss_fft_wrappers",
    "signal/micro/kernels",
)
_THIRD_PARTY = ("flatbuffers/include", "gemmlowp", "ruy", "kissfft")
_THIRD_PARTY_ROOTS = ("third_party", "tensorflow/lite/micro/tools/make/downloads")
_NOT_OURS = ("_test.cc", "_test_common.cc", "_benchmark.cc", "test_helpers.cc", "test_helper.cc")
_HEADERS = (".h", ".hpp", ".inc", ".c")  # some of the signal library's files include a .c
_RESOLVER = "tensorflow/lite/micro/micro_mutable_op_resolver.h"
# These declare the registration of every operator, so their includes do not show what is needed.
_LISTS = (_RESOLVER, "tensorflow/lite/micro/kernels/micro_ops.h")
# The headers that the module's own source includes; see `cpp_source`.
_MODULE = (
    "tensorflow/lite/micro/micro_allocator.h",
    "tensorflow/lite/micro/micro_interpreter.h",
    _RESOLVER,
    "tensorflow/lite/micro/micro_resource_variable.h",
    "tensorflow/lite/schema/schema_generated.h",
)
_INCLUDED = re.compile(r'^\s*#\s*include\s+["<]([^">]+)[">]', re.MULTILINE)
_REGISTER = re.compile(r"\bRegister_\w+")
_DEFINED = re.compile(r"\b(Register_\w+)\s*\([^)]*\)\s*\{")
_PROOF = "tensorflow/lite/micro/micro_interpreter.h"


def configured(environment: Mapping[str, str] = os.environ) -> Path | None:
    """Return the tree's root, or None if the variable is not set.

    Raises:
        ToolchainError: the variable names a folder that is no TFLM tree.
    """
    named = environment.get(VARIABLE)
    if not named:
        return None
    root = Path(named)
    if not (root / _PROOF).is_file():
        raise ToolchainError(f"{VARIABLE}={named} is not a TFLM source tree: {_PROOF} is missing")
    if not _third_party(root):
        raise ToolchainError(
            f"{VARIABLE}={named} has no third-party headers (flatbuffers, gemmlowp, ruy): "
            "make the tree with create_tflm_tree.py, or run its third_party_downloads"
        )
    return root


@cache
def digest(root: Path) -> str:
    """Return the SHA-256 of all files that can become part of a module."""
    return files_digest(root, _files(root))


def copy_in(
    root: Path, out: Path, methods: Iterable[str]
) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Copy the files that a module needs for these resolver `methods` to ``out/tflm``.

    Return the sources and the include folders there.
    """
    sources = _needed(root, methods)
    for path in {*sources, *_included(root, [root / name for name in _MODULE], sources)}:
        target = out / FOLDER / path.relative_to(root)
        target.parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(path, target)
    folders = [f"{FOLDER}/{path.relative_to(root)}" for path in _third_party(root)]
    includes = (FOLDER, *(name for name in folders if (out / name).is_dir()))
    return tuple(f"{FOLDER}/{path.relative_to(root)}" for path in sources), includes


def _needed(root: Path, methods: Iterable[str]) -> list[Path]:
    """Return the sources of the interpreter and of the operators that `methods` register.

    TFLM defines the declarations of ``x.h`` in ``x.cc`` and ``x_common.cc`` beside it. So includes
    lead from the interpreter's headers, and from the files that define registrations, to the rest.
    """
    registered = {name for method in methods for name in _registrations(root, method)}
    kernels = [
        path
        for path in _sources(root)
        if registered.intersection(_DEFINED.findall(path.read_text(errors="replace")))
    ]
    todo = [*(root / name for name in _MODULE if name not in _LISTS), *kernels]
    seen: set[Path] = set()
    while todo:
        path = todo.pop()
        if path in seen or not path.is_file() or path.name.endswith(_NOT_OURS):
            continue
        seen.add(path)
        if path.relative_to(root).as_posix() in _LISTS:
            continue
        todo += [root / name for name in _INCLUDED.findall(path.read_text(errors="replace"))]
        if path.suffix == ".h":
            todo += [path.with_suffix(".cc"), path.with_name(f"{path.stem}_common.cc")]
    return sorted(path for path in seen if path.suffix == ".cc")


def _registrations(root: Path, method: str) -> list[str]:
    """Return the functions that the resolver's `method` registers an operator with."""
    text = (root / _RESOLVER).read_text(errors="replace")
    _, found, after = text.partition(f"TfLiteStatus {method}(")
    return _REGISTER.findall(after.partition("TfLiteStatus Add")[0]) if found else []


def _included(root: Path, *starts: Iterable[Path]) -> set[Path]:
    """Return the files of `starts` and all files of the tree that they include."""
    folders = [root, *_third_party(root)]
    todo = [path for start in starts for path in start]
    seen: set[Path] = set()
    while todo:
        path = todo.pop()
        if path in seen:
            continue
        seen.add(path)
        for name in _INCLUDED.findall(path.read_text(errors="replace")):
            places = (folder / name for folder in (path.parent, *folders))
            found = next((place for place in places if place.is_file()), None)
            if found is not None:
                todo.append(found.resolve())
    return seen


def _third_party(root: Path) -> list[Path]:
    """Return the third-party folders with headers. A checkout has empty ones too, for Bazel."""
    candidates = [root / base / name for base in _THIRD_PARTY_ROOTS for name in _THIRD_PARTY]
    return [path for path in candidates if next(path.rglob("*.h"), None) is not None]


def _sources(root: Path) -> list[Path]:
    found = [path for folder in _SOURCES for path in (root / folder).glob("*.cc")]
    return sorted(p for p in found if not p.name.endswith(_NOT_OURS) and p.is_file())


def _files(root: Path) -> list[Path]:
    folders = (root / "tensorflow/lite", root / "tensorflow/compiler", root / "signal")
    headers = {
        path
        for folder in (*folders, *_third_party(root))
        for path in folder.rglob("*")
        if path.suffix in _HEADERS and path.is_file()
    }
    return sorted({*headers, *_sources(root)})
