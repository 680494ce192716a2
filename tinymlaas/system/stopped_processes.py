"""Finds and resumes those descendants of this process that a signal has stopped, on Linux."""

from __future__ import annotations

import contextlib
import os
import signal
from collections import defaultdict
from pathlib import Path

_STOPPED = b"T"  # proc_pid_stat(5); one that a debugger has stopped has "t", and is left alone


def resume_stopped_descendants() -> list[int]:
    """Send SIGCONT to each stopped descendant, and return their process ids."""
    children = defaultdict(list)
    stopped = set()
    for pid in map(int, filter(str.isdigit, os.listdir("/proc"))):
        with contextlib.suppress(OSError, ValueError):  # it has just ended
            after_name = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2]
            state, parent = after_name.split()[:2]
            children[int(parent)].append(pid)
            if state == _STOPPED:
                stopped.add(pid)
    resumed = []
    pending = children.pop(os.getpid(), [])
    while pending:
        pid = pending.pop()
        pending += children.pop(pid, [])
        if pid in stopped:
            with contextlib.suppress(OSError):
                os.kill(pid, signal.SIGCONT)
                resumed.append(pid)
    return resumed
