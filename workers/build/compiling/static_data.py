"""Rejects a module with writable data outside its arena, unless its compiler declared that."""

from __future__ import annotations

from tinymlaas.contract.errors import CompilerCrashed, one_line
from tinymlaas.contract.module.compiler import Compiled
from tinymlaas.module.toolchain.static_library import Library

_LISTED = 3  # how many variables a message names
_MAX_NAME_CHARS = 60


def check_static_data(library: Library, compiled: Compiled) -> None:
    """Raise CompilerCrashed if a module has writable static data that was not declared."""
    if library.variables and not compiled.static_data:
        raise CompilerCrashed(
            f"{compiled.compiler}: {_describe(library)}; this is a bug in the compiler, which must "
            'make it const, put it in the arena, or set "static_data" in compiled.json'
        )


def static_data_remark(library: Library) -> str:
    """Return a warning for a module that has writable static data; empty if it has none."""
    if not library.variables:
        return ""
    return (
        f"it cannot be installed over the air, since {_describe(library)}. Link it into your "
        "firmware, and run one instance at a time"
    )


def _describe(library: Library) -> str:
    names = [one_line(name[:_MAX_NAME_CHARS]) for name in library.variables]
    names_text = ", ".join(names[:_LISTED])
    if len(names) > _LISTED:
        names_text += ", …"
    size = sum(library.variables.values())
    return f"the module has {size:,} B of writable static data outside its arena ({names_text})"
