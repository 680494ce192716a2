"""Limits what other libraries print, and what their errors add to our messages."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager

_MAX_REASON_CHARS = 200


@contextmanager
def suppress_output(descriptors: tuple[int, ...] = (1, 2)) -> Iterator[None]:
    """Redirect file `descriptors`, by default stdout and stderr, to the null device.

    They belong to the whole process, so other threads are silenced too: keep it short.
    """
    sys.stdout.flush()
    sys.stderr.flush()
    saved = {number: os.dup(number) for number in descriptors}
    null = os.open(os.devnull, os.O_WRONLY)
    try:
        for number in saved:
            os.dup2(null, number)
        yield
    finally:
        for number, copy in saved.items():
            os.dup2(copy, number)
            os.close(copy)
        os.close(null)


def first_line(error: BaseException) -> str:
    """Return the first meaningful line of an error's text, with limited length."""
    lines = [line.strip() for line in str(error).splitlines() if line.strip()]
    return (lines[0] if lines else type(error).__name__)[:_MAX_REASON_CHARS]
