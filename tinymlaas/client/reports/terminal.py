"""The terminal: its width, and the consoles of `rich`, which is loaded on first use."""

from __future__ import annotations

import os
import shutil
import sys
from typing import TYPE_CHECKING, TextIO

if TYPE_CHECKING:
    from rich.console import Console

_PIPED_COLUMNS = 120


def console(*, stderr: bool = False) -> Console:
    """Return a `rich` console without markup, since untrusted names may look like markup.

    Output to a file or pipe is wrapped at 120 columns instead of 80.
    """
    from rich.console import Console

    stream = sys.stderr if stderr else sys.stdout
    piped = not _is_terminal(stream) and "COLUMNS" not in os.environ
    width = _PIPED_COLUMNS if piped else None
    return Console(stderr=stderr, width=width, markup=False, emoji=False, highlight=False)


def live_console() -> Console | None:
    """Return a console on stderr if it is a terminal that supports live updates; else None."""
    forced = os.environ.get("FORCE_COLOR") or os.environ.get("TTY_COMPATIBLE") == "1"
    if not forced and not _is_terminal(sys.stderr):
        return None
    error_console = console(stderr=True)
    return (
        error_console if error_console.is_terminal and not error_console.is_dumb_terminal else None
    )


def terminal_width() -> int:
    """Return the width that text on stdout is folded to."""
    return shutil.get_terminal_size((_PIPED_COLUMNS, 24)).columns


def printable(text: str) -> str:
    """Return untrusted text unchanged, or quoted and escaped if it is not printable."""
    return text if text.isprintable() else ascii(text)


def write(stream: TextIO | None, text: str) -> None:
    """Write a line to the stream and flush it, escaping control characters from untrusted names."""
    if stream is None:  # the stream was closed before the process started
        return
    if not text.isprintable():
        text = "".join(c if c.isprintable() or c in "\n\t" else ascii(c)[1:-1] for c in text)
    stream.write(text + "\n")
    stream.flush()


def _is_terminal(stream: TextIO | None) -> bool:
    return stream is not None and stream.isatty()
