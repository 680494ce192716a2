"""Shows the progress of a compile in a notebook, as one line of text that is updated in place."""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Callable, Iterator

from tinymlaas.client.reports.report_text import format_duration
from tinymlaas.contract.errors import one_line
from tinymlaas.contract.progress import FAILED_BECAUSE, RULED_OUT, Progress, Silent

_REFRESH_SECONDS = 0.5  # Jupyter stops forwarding a kernel's messages if they come too fast
_TEXT = "text/plain"


@contextlib.contextmanager
def open_notebook_display() -> Iterator[Progress]:
    """Yield a progress display in the current cell, whose last line says how the compile ended."""
    from IPython.display import display

    line = _ProgressLine()
    handle = display({_TEXT: line.describe()}, raw=True, display_id=True)

    def show(text: str) -> None:
        handle.update({_TEXT: text}, raw=True)

    ended = threading.Event()
    refresh = threading.Thread(
        target=line.refresh, args=(show, ended), name="progress", daemon=True
    )
    outcome = "Interrupted after"
    try:
        refresh.start()
        yield line
        outcome = "Compiled in"
    except Exception:
        outcome = "No module after"
        raise
    finally:
        ended.set()
        if refresh.is_alive():
            refresh.join()
        show(f"{outcome} {line.elapsed}")


class _ProgressLine(Silent):
    """A notebook's progress line: the elapsed time, and the stage of each running task."""

    def __init__(self) -> None:
        self._began = time.monotonic()
        self._stages: dict[str, str] = {}

    @property
    def elapsed(self) -> str:
        return format_duration(time.monotonic() - self._began)

    def stage(self, who: str, what: str) -> None:
        self._stages[who] = what

    def end(self, who: str, how: str) -> None:
        if how.startswith((FAILED_BECAUSE, RULED_OUT)):
            self._stages[who] = how
        else:
            self._stages.pop(who, None)

    def describe(self) -> str:
        stages = self._stages.copy()  # other threads change it
        parts = (f"{step_name}: {stage_text}" for step_name, stage_text in stages.items())
        return one_line(" · ".join((f"Compiling, {self.elapsed}", *parts)))

    def refresh(self, show: Callable[[str], None], ended: threading.Event) -> None:
        last_text = self.describe()
        while not ended.wait(_REFRESH_SECONDS):
            if (text := self.describe()) != last_text:
                show(last_text := text)
