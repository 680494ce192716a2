"""Serves the top-level names `scheduler` and `workers`, unless a user's own package has them."""

from __future__ import annotations

import runpy
import sys
from importlib import import_module, util
from importlib.machinery import ModuleSpec, PathFinder
from pathlib import Path
from types import ModuleType


def stand_in_for(name: str, shim: ModuleType) -> None:
    """Make ``import name`` give the user's package if there is one, and else ``tinymlaas.name``.

    `shim` is our top-level module of that name. If it runs as ``__main__``, so does the package.
    """
    user_spec = _find_users_package(name)
    if user_spec is None or (shim.__name__ == "__main__" and not _is_runnable(user_spec)):
        name = f"tinymlaas.{name}"
        shim.__path__ = import_module(name).__path__
    else:
        sys.modules[name] = util.module_from_spec(user_spec)
        if user_spec.loader is not None:
            user_spec.loader.exec_module(sys.modules[name])
    if shim.__name__ == "__main__":
        runpy.run_module(name, run_name="__main__", alter_sys=True)


def _has_shim(folder: str, name: str) -> bool:
    """Return whether `folder` has our shim; several installations may be on the path."""
    try:
        return Path(folder, f"{name}.py").read_bytes().startswith(b'"""Keeps ``python -m')
    except OSError:
        return False


def _is_runnable(spec: ModuleSpec) -> bool:
    folders = spec.submodule_search_locations
    return folders is None or PathFinder.find_spec("__main__", folders) is not None


def _find_users_package(name: str) -> ModuleSpec | None:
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
