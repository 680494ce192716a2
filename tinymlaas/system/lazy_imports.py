"""Loads a package's names on first use, from the imports that it shows to type checkers.

So a name is listed once. Scientific Python's SPEC 1 does the same with a stub file.
"""

from __future__ import annotations

import ast
import sys
from functools import cache
from importlib import import_module
from pathlib import Path


def import_lazy_name(package: str, name: str) -> object:
    """Return what `package` imports as `name` under ``if TYPE_CHECKING:``.

    Raises:
        AttributeError: it imports no such name there.
    """
    module = _read_lazy_imports(package).get(name)
    if module is None:
        raise AttributeError(f"module {package!r} has no attribute {name!r}")
    return getattr(import_module(module), name)


@cache
def _read_lazy_imports(package: str) -> dict[str, str]:
    """Map each name that `package` imports only for type checkers to the module that has it."""
    tree = ast.parse(Path(str(sys.modules[package].__file__)).read_bytes())
    return {
        alias.name: statement.module
        for block in tree.body
        if isinstance(block, ast.If) and ast.unparse(block.test) == "TYPE_CHECKING"
        for statement in block.body
        if isinstance(statement, ast.ImportFrom) and statement.module
        for alias in statement.names
    }
