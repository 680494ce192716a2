"""Completes names of boards, compilers and objectives in a shell, from file names alone."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

from tinymlaas.contract.toml_text import load_toml
from tinymlaas.targets import profile_files
from tinymlaas.workers.compilers.built_in_table import BUILT_IN, FOR_ACCELERATORS


def boards(incomplete: str) -> list[str]:
    """Complete a board's name in the shell, or else the path of a board profile or folder."""
    board_names = [name for name in profile_files.list_board_names() if name.startswith(incomplete)]
    return board_names or sorted(_matching_profile_paths(incomplete))


def compilers(incomplete: str) -> list[str]:
    """Complete a compiler's name in the shell, including ``auto``, ``all`` and plugins."""
    names = ("auto", "all", *BUILT_IN, *FOR_ACCELERATORS, *_plugin_names())
    return [name for name in names if name.startswith(incomplete)]


def objectives(incomplete: str) -> list[str]:
    """Complete the value of ``--objective`` in the shell: latency, flash or ram."""
    return [name for name in ("latency", "flash", "ram") if name.startswith(incomplete)]


def _matching_profile_paths(incomplete: str) -> Iterator[str]:
    """Yield the board profile files and folders whose paths start with the typed text."""
    folder, _, name_prefix = incomplete.rpartition("/")
    before = incomplete[: len(incomplete) - len(name_prefix)]
    try:
        # With no folder, the text is either in the root (`before` is "/") or has no slash.
        for path in Path(folder or (before or ".")).iterdir():
            if path.name.startswith(name_prefix):
                if path.is_dir():
                    yield f"{before}{path.name}/"
                elif profile_files.file_of(path.name):
                    yield f"{before}{path.name}"
    except OSError:
        return


def _plugin_names() -> Iterator[str]:
    """Yield the names of the compiler plugins in TINYMLAAS_COMPILERS, skipping unreadable ones."""
    for folder in filter(None, os.environ.get("TINYMLAAS_COMPILERS", "").split(os.pathsep)):
        try:
            yield str(load_toml((Path(folder) / "compiler.toml").read_bytes())["name"])
        except (OSError, ValueError, KeyError):
            continue
