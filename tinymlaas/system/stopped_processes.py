"""Finds and resumes those descendants of this process that a signal has stopped."""

from __future__ import annotations

import contextlib

import psutil


def resume_stopped_descendants() -> list[int]:
    """Send SIGCONT to each stopped descendant, and return their process ids.

    A process that a debugger has stopped has another status, and is left alone.
    """
    resumed_pids = []
    for process in psutil.Process().children(recursive=True):
        with contextlib.suppress(psutil.Error):  # it has just ended
            if process.status() == psutil.STATUS_STOPPED:
                process.resume()
                resumed_pids.append(process.pid)
    return resumed_pids
