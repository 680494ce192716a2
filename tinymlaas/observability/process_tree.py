"""Reads the CPU time and memory of a process and all its descendants from ``/proc``."""

from __future__ import annotations

import contextlib
import os
from pathlib import Path

_TRIES = 5


def list_tree_pids(root: int) -> list[int]:
    """Return the process ids of `root` and all its descendants."""
    pids = [root]
    # The loop goes on to the children that it appends.
    for pid in pids:
        with contextlib.suppress(OSError):  # it has ended
            for thread in Path(f"/proc/{pid}/task").iterdir():
                with contextlib.suppress(OSError):
                    pids += map(int, (thread / "children").read_bytes().split())
    return pids


def processor_seconds(root: int) -> float | None:
    """Return the CPU seconds used by a process tree, including its reaped children.

    The result is None if processes keep exiting while they are read, since one would then be
    counted twice or not at all.
    """
    for _ in range(_TRIES):
        with contextlib.suppress(OSError, ValueError):
            texts = [Path(f"/proc/{pid}/stat").read_bytes() for pid in list_tree_pids(root)]
            # utime, stime, cutime and cstime are fields 14 to 17, and the name may have spaces.
            ticks = (field for text in texts for field in text.rpartition(b")")[2].split()[11:15])
            return sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK")
    return None


def memory_bytes(root: int) -> int:
    """Return the resident memory of a process tree. A shared page counts once."""
    return sum(map(_process_memory_bytes, list_tree_pids(root)))


def _process_memory_bytes(pid: int) -> int:
    # Pss divides each shared page among its processes. Its file cannot be read if the process has
    # made itself undumpable, as a signer does, so VmRSS is the fallback. Both are in KiB.
    for name, field in (("smaps_rollup", b"\nPss:"), ("status", b"\nVmRSS:")):
        with contextlib.suppress(OSError, IndexError):
            return 1024 * int(Path(f"/proc/{pid}/{name}").read_bytes().split(field)[1].split()[0])
    return 0
