"""Enters the network namespace of something that a test has started."""

from __future__ import annotations

import contextlib
import ctypes
import os
from collections.abc import Iterator
from pathlib import Path

from tinymlaas.sandbox.linux import CLONE_NEWNET


@contextlib.contextmanager
def network_of(namespace: Path) -> Iterator[None]:
    """Put this thread, and the threads and processes that it starts, into a network."""
    libc = ctypes.CDLL(None, use_errno=True)
    with open("/proc/thread-self/ns/net") as ours, namespace.open() as theirs:
        assert libc.setns(theirs.fileno(), CLONE_NEWNET) == 0, os.strerror(ctypes.get_errno())
        try:
            yield
        finally:
            assert libc.setns(ours.fileno(), CLONE_NEWNET) == 0, os.strerror(ctypes.get_errno())
