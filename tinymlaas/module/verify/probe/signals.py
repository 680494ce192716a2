"""Postpones Ctrl-C and the other terminating signals until a board has been restored."""

from __future__ import annotations

import contextlib
import signal
import threading
from collections.abc import Callable, Iterator

from tinymlaas.module.verify.probe.errors import BoardError

_NAMES = ("SIGINT", "SIGTERM", "SIGHUP", "SIGBREAK")


class Interrupted(BaseException):
    """A terminating signal, such as Ctrl-C, arrived while signals were being postponed."""


@contextlib.contextmanager
def postpone_signals(
    *, unwind: bool = False, outcome: Callable[[], str] | None = None
) -> Iterator[Callable[[], None]]:
    """Postpone terminating signals, and yield a function that raises `Interrupted` after one.

    A handler that raises at any point could cut a request in half, or interrupt the restoring of
    the board. So a signal is only recorded here, and its former handler gets it when the context
    ends.

    With `unwind`, the first signal raises `Interrupted` at once. That is for a main thread which
    only waits while another thread uses the board. If the former handler raises, the text that
    `outcome` returns is added to its exception as a note, to tell the user the state of the board.
    """
    received: list[int] = []

    def check() -> None:
        if received:
            raise Interrupted

    def note(number: int, _: object) -> None:
        received.append(number)
        if unwind and len(received) == 1:
            raise Interrupted

    former = {}
    if threading.current_thread() is threading.main_thread():
        for number in (getattr(signal, name) for name in _NAMES if hasattr(signal, name)):
            if signal.getsignal(number) not in (signal.SIG_IGN, None):
                former[number] = signal.signal(number, note)
    try:
        yield check
    except BoardError:
        received.clear()  # the command ends anyway, and the user must see this message
        raise
    finally:
        # `note` reads this variable, and must not raise while the former handlers are put back.
        unwind = False
        for number, handler in former.items():
            signal.signal(number, handler)
        if received:
            try:
                signal.raise_signal(received[0])
            except BaseException as stop:
                if outcome is not None:
                    stop.add_note(outcome())
                raise
