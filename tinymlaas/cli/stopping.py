"""Ends the process at once on Ctrl-C, SIGTERM or a closed terminal.

Worker threads wait for compilers and simulators and cannot be interrupted. So nothing here waits
for them: the main thread unwinds, the process dies, and the guardian
(`system.guardian`) ends and removes what it had started.
"""

from __future__ import annotations

import contextlib
import os
import signal
import sys
from collections.abc import Iterator
from types import FrameType
from typing import NoReturn

# Windows has SIGBREAK in place of SIGHUP.
_SIGNALS = tuple(
    getattr(signal, name)
    for name in ("SIGINT", "SIGTERM", "SIGHUP", "SIGBREAK")
    if hasattr(signal, name)
)


class Stopped(BaseException):
    """Raised when a signal such as Ctrl-C ends the process.

    It is a BaseException, so that no handler mistakes it for a failure.
    """

    def __init__(self, number: int) -> None:
        """Remember the number of the signal that stopped the process."""
        self.number = number
        super().__init__(signal.Signals(number).name)


@contextlib.contextmanager
def handle_signals() -> Iterator[None]:
    """Make Ctrl-C and other terminating signals raise `Stopped` in the main thread.

    Signals that are ignored stay ignored. After unwinding, the process ends by the same signal, so
    that a shell loop around the command ends too.
    """
    for number in _SIGNALS:
        if signal.getsignal(number) is not signal.SIG_IGN:
            signal.signal(number, _raise_stopped)
    try:
        yield
    except Stopped as stop:
        notes = getattr(stop, "__notes__", ())
        print("; ".join([f"stopped by {stop}", *notes]), file=sys.stderr, flush=True)
        if sys.platform != "win32":  # there `kill` makes the number our status, and 2 is "rejected"
            os.kill(os.getpid(), stop.number)
        os._exit(128 + stop.number)  # the first process of a container outlives its own signal


def _raise_stopped(number: int, frame: FrameType | None) -> NoReturn:
    for stop_signal in _SIGNALS:
        if signal.getsignal(stop_signal) is _raise_stopped:
            signal.signal(stop_signal, signal.SIG_DFL)  # a second signal ends the process at once
    raise Stopped(number)


heeded = handle_signals  # copies of the digits example use this name
