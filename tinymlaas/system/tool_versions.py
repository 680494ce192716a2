"""Remembers the versions of programs, so that each is asked once until its file is replaced.

A task's process is short-lived, so its worker hands it what earlier tasks have found.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Hashable, Mapping

Versions = Mapping[Hashable, str]
_known: dict[Hashable, str] = {}


def read_once(program: str, ask: Callable[[], str], question: Hashable = None) -> str:
    """Return what `ask` says about the file `program`; an error of `ask` is not remembered.

    `question` tells different questions about one program apart, and must be picklable.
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
    """Return all that this process has found, for `add_known` in another."""
    return dict(_known)


def add_known(versions: Versions) -> None:
    """Take over what another process on this machine has found."""
    _known.update(versions)
