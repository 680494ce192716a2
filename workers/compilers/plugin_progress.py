"""Relays the ``progress:`` lines that an external compiler prints to a listener."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from contextvars import ContextVar

from tinymlaas.contract.errors import one_line

PREFIX = "progress: "
# Progress lines are limited in length and number, since on a farm each becomes a message.
_MAX_CHARACTERS = 100
_MAX_LINES = 200
_listener: ContextVar[Callable[[str], None]] = ContextVar("listener", default=lambda _: None)


@contextlib.contextmanager
def relay_progress_to(listener: Callable[[str], None]) -> Iterator[None]:
    """Within the context, send the progress lines of external compilers to `listener`."""
    token = _listener.set(listener)
    try:
        yield
    finally:
        _listener.reset(token)


class ProgressParser:
    """Extracts the ``progress:`` lines from the output of one run of an external compiler."""

    def __init__(self) -> None:
        """Create a parser that reports progress lines to the current context's listener."""
        self._listener = _listener.get()
        self._partial_line = b""
        self._lines_left = _MAX_LINES

    def feed(self, output: bytes) -> None:
        """Parse the next chunk of a compiler's output, and report any complete progress lines."""
        *lines, rest = (self._partial_line + output).split(b"\n")
        # A character takes up to 4 bytes in UTF-8.
        self._partial_line = rest[: len(PREFIX) + 4 * _MAX_CHARACTERS]
        for line in lines:
            if self._lines_left and line.startswith(PREFIX.encode()):
                self._lines_left -= 1
                self._listener(
                    one_line(line[len(PREFIX) :].decode(errors="replace")[:_MAX_CHARACTERS])
                )
