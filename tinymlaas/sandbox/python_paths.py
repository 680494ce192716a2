"""Lists the paths that the sandbox must mount so that jobs can import our Python packages."""

from __future__ import annotations

import functools
import os
import site
import sys
from pathlib import Path

from tinymlaas.system import tool_paths

# Our packages that jobs import. In a source tree these are links to folders beside `tinymlaas/`.
_LINKED_PACKAGES = ("storage", "workers")
_RECORDS = (".dist-info", ".egg-info")


def search_path() -> list[Path]:
    """Return the PYTHONPATH for jobs in the sandbox."""
    return list(dict.fromkeys([*_package_roots(), *_other_installations()]))


def paths_to_mount() -> set[Path]:
    """Return the files and folders of Python's environment, our packages and installed ones."""
    paths = tool_paths.python_folders()
    for root in _package_roots():
        paths.add(root / "tinymlaas")
        for link in (root / "tinymlaas" / name for name in _LINKED_PACKAGES):
            # Git for Windows checks a link out as a text file, and WSL may use its clone.
            paths.add(root / link.name if link.is_file() else link.resolve())
    for folder in _other_installations():
        paths |= _installed_entries(folder)
    return paths


def _package_roots() -> list[Path]:
    """Return the folders that contain our packages."""
    return [Path(folder).parent for folder in sys.modules["tinymlaas"].__path__]


def _other_installations() -> list[Path]:
    """Return the folders of packages installed outside site-packages (--target, --user, Nix)."""
    site_folders = set(site.getsitepackages())
    folders = (Path(os.path.abspath(path)) for path in sys.path if path not in site_folders)
    return [folder for folder in folders if _installed_entries(folder)]


@functools.cache
def _installed_entries(folder: Path) -> frozenset[Path]:
    """Return only the entries of `folder` that a package installer created.

    The sandbox must not mount the whole folder, which may be a user's project with secrets in it.
    """
    try:
        present = set(os.listdir(folder))
    except OSError:
        return frozenset()
    names = set()
    for record in (name for name in present if name.endswith(_RECORDS)):
        names |= {record, *_top_level_names(folder / record / "RECORD")}
        modules = _top_level_names(folder / record / "top_level.txt")
        names |= {*modules, *(f"{name}.py" for name in modules)}
    return frozenset(folder / name for name in names & present - {"__pycache__"})


def _top_level_names(path: Path) -> set[str]:
    """Return the top-level names in a Python package's RECORD or top_level.txt file."""
    try:
        lines = path.read_text(encoding="utf-8", errors="replace").splitlines()
    except OSError:
        return set()
    return {line.partition(",")[0].partition("/")[0] for line in lines}
