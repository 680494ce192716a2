"""Finds a user's own package `scheduler` or `workers`, which our former name must not hide."""

from __future__ import annotations

import sys
from importlib.machinery import ModuleSpec, PathFinder
from pathlib import Path


def find_users_package(name: str) -> ModuleSpec | None:
    """Return what Python would import without our shim, unless that is ours or has no code.

    The shim hides a folder without ``__init__.py`` (PEP 420), and all that follows it on the path.
    """
    clone = Path(__file__).parents[2]
    entries = [path_entry for path_entry in sys.path if Path(path_entry).absolute() != clone]
    spec = PathFinder.find_spec(
        name, [path_entry for path_entry in entries if not _has_shim(path_entry, name)]
    )
    if spec is not None and spec.origin is not None:
        return spec
    candidates = (Path(path_entry, name).absolute() for path_entry in entries)
    folders = [str(folder) for folder in candidates if any(folder.glob("**/*.py"))]
    if not folders:
        return None
    namespace = ModuleSpec(name, None, is_package=True)
    namespace.submodule_search_locations = folders
    return namespace


def _has_shim(folder: str, name: str) -> bool:
    """Return whether `folder` has our shim; several installations may be on the path."""
    try:
        return Path(folder, f"{name}.py").read_bytes().startswith(b'"""Keeps ``python -m')
    except OSError:
        return False
