"""Defines sources.json, which says how to build the files in a module's ``src/`` folder."""

from __future__ import annotations

from collections.abc import Iterable

from tinymlaas.contract.base import Model
from tinymlaas.contract.compiler_names import BINARY_WEIGHTS_SUFFIX
from tinymlaas.contract.module.compiler import RelativePath

SOURCE_LIST_PATH = "sources.json"


class SourceList(Model):
    """The contents of ``sources.json``: a module's sources, include folders and other files.

    Paths are relative to ``src/``. `objects` exist only in the module's library. The file is
    omitted if the whole module is plain C: see `is_plain_c`.
    """

    sources: tuple[str, ...]
    include_dirs: tuple[RelativePath, ...] = ()
    objects: tuple[RelativePath, ...] = ()
    extras: tuple[RelativePath, ...] = ()


def is_plain_c(paths: Iterable[str]) -> bool:
    """Return whether all `paths` are C files, headers or their weights, and none is in a folder."""
    suffixes = (".c", ".h", BINARY_WEIGHTS_SUFFIX)
    return all("/" not in path and path.endswith(suffixes) for path in paths)


def symbols_header(name: str) -> str:
    """Return the header in ``src/`` that renames symbols; a module has it if any were renamed."""
    return f"{name}_own_symbols.h"
