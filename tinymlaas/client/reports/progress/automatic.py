"""Chooses how a compile from Python shows its progress: in a notebook, on a terminal, or not."""

from __future__ import annotations

import contextlib
import sys
import threading
from collections.abc import Iterator

from tinymlaas.client.reports.progress.condensed import CondensedProgress
from tinymlaas.contract.progress import Progress, Silent


@contextlib.contextmanager
def open_progress(progress: Progress | bool | None) -> Iterator[Progress]:
    """Yield the caller's `progress`; for None or True, a display if somebody watches."""
    if progress is not None and progress is not True:
        yield Silent() if progress is False else progress
        return
    display = _choose_display()
    if display is None:
        yield Silent()
        return
    with display as live_display:
        yield CondensedProgress(live_display, is_live=True)


def _choose_display() -> contextlib.AbstractContextManager[Progress] | None:
    # Displays of several threads or processes would draw over each other.
    processes = sys.modules.get("multiprocessing")
    is_child = processes is not None and processes.parent_process() is not None
    if is_child or threading.current_thread() is not threading.main_thread():
        return None
    if _is_in_kernel():
        from tinymlaas.client.reports.progress.notebook import open_notebook_display

        return open_notebook_display()
    if not _is_terminal():
        return None
    from rich.console import Console

    from tinymlaas.client.reports.progress.spinner import open_spinner_display

    console = Console(stderr=True, markup=False, emoji=False, highlight=False)
    return open_spinner_display(console, capture_output=False) if console.is_interactive else None


def _is_in_kernel() -> bool:
    ipython = sys.modules.get("IPython")
    return ipython is not None and hasattr(ipython.get_ipython(), "kernel")


def _is_terminal() -> bool:
    """Return whether stderr is a terminal; a program may have closed or replaced it."""
    try:
        return sys.stderr.isatty()
    except (AttributeError, ValueError):
        return False
