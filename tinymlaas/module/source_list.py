"""Says how the files below a module's ``src/`` are built, where their names do not show it."""

from __future__ import annotations

from tinymlaas.contract.base import Model
from tinymlaas.contract.compiler import RelativePath

SOURCE_LIST_PATH = "sources.json"


class SourceList(Model):
    """``sources.json``: what `Compiled` has listed, with the names that the files have in ``src/``.

    `objects` are only in the library. A module has no such list if ``src/`` is all of it, and has
    only C files and headers, and no folders.
    """

    sources: tuple[str, ...]
    include_dirs: tuple[RelativePath, ...] = ()
    objects: tuple[RelativePath, ...] = ()
    extras: tuple[RelativePath, ...] = ()


def symbols_header(name: str) -> str:
    """Return the header in ``src/`` that renames symbols; a module has it if any were renamed."""
    return f"{name}_own_symbols.h"
