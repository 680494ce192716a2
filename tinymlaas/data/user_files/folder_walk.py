"""Walks through a user's folder, in an order that is the same on every machine."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path


def walk_visible(folder: Path) -> Iterator[tuple[Path, list[str]]]:
    """Yield `folder` and each one below it, with its files' names; skip what begins with a dot.

    A folder comes before its subfolders, and both these and the names are sorted.
    Symbolic links to folders are followed, but a folder that was already visited under another path
    is skipped, so a cycle of links ends.
    """
    visited_folders = set()
    for parent, folders, files in os.walk(folder, followlinks=True):
        real_path = os.path.realpath(parent)
        if real_path in visited_folders:
            folders.clear()
            continue
        visited_folders.add(real_path)
        folders[:] = sorted(name for name in folders if not name.startswith("."))
        yield Path(parent), sorted(name for name in files if not name.startswith("."))
