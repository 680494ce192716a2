"""Defines sources.json, which says how to build the files in a module's ``src/`` folder."""

from __future__ import annotations

from tinymlaas.contract.base import Model
from tinymlaas.contract.module.compiler import RelativePath

SOURCE_LIST_PATH = "sources.json"


class SourceList(Model):
    """The contents of ``sources.json``: a module's sources, include folders and other files.

    Paths are relative to ``src/``. `objects` exist only in the module's library. The file is
    omitted if the whole module consists of C files and headers directly in ``src/``.
    """

    sources: tuple[str, ...]
    include_dirs: tuple[RelativePath, ...] = ()
    objects: tuple[RelativePath, ...] = ()
    extras: tuple[RelativePath, ...] = ()


def symbols_header(name: str) -> str:
    """Return the header in ``src/`` that renames symbols; a module has it if any were renamed."""
    return f"{name}_own_symbols.h"
