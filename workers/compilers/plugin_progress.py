"""Relays the ``progress:`` lines that an external compiler prints to a listener."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from contextvars import ContextVar

from tinymlaas.contract.errors import one_line

PREFIX = "progress: "
# on a farm, each line becomes a message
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
        self._begun = b""
        self._left = _MAX_LINES

    def feed(self, output: bytes) -> None:
        """Parse the next chunk of a compiler's output, and report any complete progress lines."""
        *lines, rest = (self._begun + output).split(b"\n")
        self._begun = rest[: len(PREFIX) + 4 * _MAX_CHARACTERS]
        for line in lines:
            if self._left and line.startswith(PREFIX.encode()):
                self._left -= 1
                self._listener(
                    one_line(line[len(PREFIX) :].decode(errors="replace")[:_MAX_CHARACTERS])
                )
