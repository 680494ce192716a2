"""Adds up the CPU time and memory of a process and all its descendants."""

from __future__ import annotations

import contextlib

import psutil

_TRIES = 5


def processor_seconds(root: int) -> float | None:
    """Return the CPU seconds used by a process tree, including its reaped children.

    The result is None if processes keep exiting while they are read, since one would then be
    counted twice or not at all.
    """
    for _ in range(_TRIES):
        with contextlib.suppress(psutil.Error):
            times = [process.cpu_times() for process in _list_tree(root)]
            return float(
                sum(x.user + x.system + x.children_user + x.children_system for x in times)
            )
    return None


def memory_bytes(root: int) -> int:
    """Return the resident memory of a process tree. A shared page counts once."""
    try:
        return sum(map(_process_memory_bytes, _list_tree(root)))
    except psutil.NoSuchProcess:
        return 0


def _list_tree(root: int) -> list[psutil.Process]:
    process = psutil.Process(root)
    return [process, *process.children(recursive=True)]


def _process_memory_bytes(process: psutil.Process) -> int:
    # Linux's PSS divides each shared page among its processes. It cannot be read if the process has
    # made itself undumpable, as a signer does.
    with contextlib.suppress(psutil.Error, AttributeError):
        return int(process.memory_full_info().pss)
    with contextlib.suppress(psutil.Error):  # it has ended
        return int(process.memory_info().rss)
    return 0
