"""Handles stop signals and exit statuses for the farm's processes.

The status is 0 after a requested stop, 2 if the environment is wrong (a restart would not help),
and 1 for anything else.
"""

from __future__ import annotations

import contextlib
import os
import select
import signal
import threading
from collections.abc import Callable, Iterator
from types import FrameType

from tinymlaas.contract.errors import TinymlaasError
from tinymlaas.system.observability.log_lines import LOG_FORMAT_VARIABLE
from tinymlaas.system.observability.logs import get_logger, print_exit_reasons

WRONG_ENVIRONMENT = 2
_STARTUP_GRACE_SECONDS = 2.0  # after a stop signal, the time in which a start may end by itself
_log = get_logger(__name__)


class Stop:
    """Handles SIGTERM, SIGINT and SIGHUP: the first asks to stop, the second to hurry, the third
    kills.

    If the process dies while it works, the guardian (`system.guardian`) ends its
    children, and another process does the work.
    """

    def __init__(self, hurry: Callable[[], None] | None = None) -> None:
        """Install the handlers for stop signals. Call this in the main thread.

        The second signal calls `hurry` on a thread of its own, to end what the main thread waits
        for. Without `hurry` the second signal kills.
        """
        self._is_requested = False
        self._hurry = hurry
        # Pipes, since a handler must not take a lock that the interrupted thread may hold.
        self._first_signal = os.pipe()
        self._second_signal = os.pipe()
        stop_signals = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)
        # What is ignored, as SIGHUP under nohup, must stay so during the stop too.
        self._signals = [
            stop_signal
            for stop_signal in stop_signals
            if signal.getsignal(stop_signal) is not signal.SIG_IGN
        ]
        for number in self._signals:
            signal.signal(number, self._on_signal)
        if hurry is not None:
            threading.Thread(target=self._await_second_signal, name="hurry", daemon=True).start()

    @property
    def stop_requested(self) -> bool:
        """Whether a stop was requested."""
        return self._is_requested

    def wait(self, seconds: float) -> bool:
        """Wait up to `seconds`; return whether a stop was requested."""
        select.select([self._first_signal[0]], [], [], seconds)
        return self._is_requested

    @contextlib.contextmanager
    def guard_startup(self) -> Iterator[None]:
        """End the process if a stop is requested, and the start in this context does not end.

        A server that does not answer would hold the start for minutes, and there is no work to
        drain yet.
        """
        has_ended = threading.Event()

        def end_stuck_process() -> None:
            while not has_ended.is_set():
                if self.wait(1.0) and not has_ended.wait(_STARTUP_GRACE_SECONDS):
                    _log.info("stopped during startup")
                    os._exit(0)

        threading.Thread(target=end_stuck_process, name="startup guard", daemon=True).start()
        try:
            yield
        finally:
            has_ended.set()

    def _on_signal(self, number: int, frame: FrameType | None) -> None:
        # After the last signal that is handled here, the default action returns, which kills.
        last = self._is_requested or self._hurry is None
        for handled_signal in self._signals if last else ():
            signal.signal(handled_signal, signal.SIG_DFL)
        pipe = self._second_signal if self._is_requested else self._first_signal
        self._is_requested = True
        os.write(pipe[1], b"!")

    def _await_second_signal(self) -> None:
        os.read(self._second_signal[0], 1)
        if self._hurry is not None:
            self._hurry()


def kill_own_process() -> None:
    """Kill this process at once, as kill -9 would."""
    os.kill(os.getpid(), signal.SIGKILL)


def run_for_exit_status(work: Callable[[], None]) -> int:
    """Run `work`; return the exit status, and log the reasons if it failed."""
    try:
        work()
    except TinymlaasError as error:
        # The environment itself may be wrong, before logging is configured.
        print_exit_reasons(error.reasons, os.environ.get(LOG_FORMAT_VARIABLE, "").strip() or None)
        return WRONG_ENVIRONMENT if not error.retryable else 1
    return 0
