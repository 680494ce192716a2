"""Passes on the lines in which a compiler's program says what it is doing."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from contextvars import ContextVar

from tinymlaas.contract.errors import one_line

PREFIX = "progress: "
_LONGEST, _MOST = 100, 200  # characters of a line; lines of a call, each a message on a farm
_listener: ContextVar[Callable[[str], None]] = ContextVar("listener", default=lambda _: None)


@contextlib.contextmanager
def told_to(listener: Callable[[str], None]) -> Iterator[None]:
    """Give `listener` the stages of the programs that are called in this context."""
    token = _listener.set(listener)
    try:
        yield
    finally:
        _listener.reset(token)


class Stages:
    """Finds them in the output of one call."""

    def __init__(self) -> None:
        """Begin at the start of a line."""
        self._listener, self._begun, self._left = _listener.get(), b"", _MOST

    def hear(self, output: bytes) -> None:
        """Take the next piece."""
        *lines, rest = (self._begun + output).split(b"\n")
        self._begun = rest[: len(PREFIX) + 4 * _LONGEST]
        for line in lines:
            if self._left and line.startswith(PREFIX.encode()):
                self._left -= 1
                self._listener(one_line(line[len(PREFIX) :].decode(errors="replace")[:_LONGEST]))
