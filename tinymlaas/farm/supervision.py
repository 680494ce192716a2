"""Keeps processes running: restarts each that ends, with growing pauses if it keeps failing."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from typing import Protocol

from tinymlaas.broker.connection import reconnect_delays
from tinymlaas.contract.errors import TinymlaasError

_POLL_SECONDS = 0.2
_STABLE_SECONDS = 3.0  # a process that has run so long is restarted without a long pause
_MAX_PAUSE_SECONDS = 10.0

Say = Callable[[str], None]


class SupervisedProcess(Protocol):
    """A process that is kept running."""

    name: str

    @property
    def running(self) -> bool:
        """Whether the supervised process is running."""
        ...

    def start(self) -> None:
        """Start the supervised process. Raises TinymlaasError if that fails."""
        ...

    def describe_exit(self) -> str:
        """Describe in one line how the supervised process ended."""
        ...

    def rotate_log(self) -> None:
        """Rotate the supervised process's log, so that it does not fill the disk."""
        ...


class Supervisor:
    """Restarts one process whenever it ends."""

    def __init__(self, process: SupervisedProcess, say: Say) -> None:
        """Watch the running `process` on a new thread, reporting each restart to `say`."""
        self._process = process
        self._say = say
        self._released = threading.Event()
        self._began = time.monotonic()
        self._thread = threading.Thread(
            target=self._keep_up, name=f"keep-{process.name}", daemon=True
        )
        self._thread.start()

    def stop_supervising(self) -> None:
        """Stop watching the process, so that it is no longer restarted."""
        self._released.set()
        self._thread.join()

    def _keep_up(self) -> None:
        pauses = reconnect_delays(first=_POLL_SECONDS, longest=_MAX_PAUSE_SECONDS)
        while not self._released.wait(_POLL_SECONDS):
            if self._process.running:
                self._process.rotate_log()
                continue
            if time.monotonic() - self._began > _STABLE_SECONDS:
                pauses = reconnect_delays(first=_POLL_SECONDS, longest=_MAX_PAUSE_SECONDS)
            self._say(f"{self._process.name} {self._process.describe_exit()}; starting it again")
            if self._released.wait(next(pauses)):
                return
            self._start()

    def _start(self) -> None:
        self._began = time.monotonic()
        try:
            self._process.start()
        except TinymlaasError as error:
            self._say(f"{self._process.name}: {error}")
