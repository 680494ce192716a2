"""Waits for what other threads and processes do."""

import time
from collections.abc import Callable

from tests.support import processes


def eventually(holds: Callable[[], object], seconds: float = 120.0, pause: float = 0.05) -> bool:
    """Return whether `holds` comes true within `seconds`."""
    deadline = time.monotonic() + seconds
    while not holds():
        if time.monotonic() > deadline:
            return False
        time.sleep(pause)
    return True


def until(holds: Callable[[], object], seconds: float = 120.0) -> None:
    assert eventually(holds, seconds), "it did not come about"


def alive(pid: int) -> bool:
    """Return whether the process is there, and is no zombie."""
    return processes.stat(pid)[:1] not in ([], ["Z"])
