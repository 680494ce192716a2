"""Remembers the versions of programs, so that each is asked once until its file is replaced.

A task's process is short-lived, so its worker hands it what earlier tasks have found.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Hashable, Mapping

Versions = Mapping[Hashable, str]
_known: dict[Hashable, str] = {}


def read_once(program: str, ask: Callable[[], str], question: Hashable = None) -> str:
    """Call `ask`, which reads a tool's version or the like; cache that until the tool changes.

    `program` is the tool's path. `question` tells different queries of one tool apart, and must be
    picklable. Errors are not cached.
    """
    try:
        file = os.stat(program)
    except OSError:
        return ask()
    key = (program, question, file.st_ino, file.st_size, file.st_mtime_ns, file.st_ctime_ns)
    if key not in _known:
        _known[key] = ask()
    return _known[key]


def export_known() -> Versions:
    """Return this process's cached tool versions, to pass to `add_known` in another process."""
    return dict(_known)


def add_known(versions: Versions) -> None:
    """Add the tool versions that another process on this machine has cached."""
    _known.update(versions)
