"""Prints a command's progress as plain lines, for logs and pipes."""

from __future__ import annotations

import contextlib
import sys
import threading
import time
from collections.abc import Callable, Iterable, Iterator

from tinymlaas.client.reports import terminal
from tinymlaas.client.reports.progress.condensed import CandidateCount

MAX_SILENT_SECONDS = 8.0  # leaves a busy machine time to keep every silence under ten seconds


@contextlib.contextmanager
def open_line_display(*, once: bool) -> Iterator[LineProgress]:
    """Yield a `LineProgress` that says what is running whenever it has been silent for a while."""
    lines = LineProgress(once=once)
    ended = threading.Event()

    def remind() -> None:
        with contextlib.suppress(OSError):  # the command itself reports a closed pipe
            while not ended.wait(lines.remind_if_silent()):
                pass

    thread = threading.Thread(target=remind, name="progress", daemon=True)
    thread.start()
    try:
        yield lines
    finally:
        ended.set()
        thread.join()


class LineProgress:
    """A progress display that prints one line on stderr for each stage.

    With `once`, a step's stage is printed only the first time, which keeps logs short.
    """

    def __init__(self, *, once: bool = False, now: Callable[[], float] = time.monotonic) -> None:
        """Start the progress display with no candidates expected."""
        self._count = CandidateCount()
        self._once = once
        self._now = now
        self._began_at = now()
        self._printed_at = self._began_at
        self._printed: set[str] = set()
        self._running: dict[str, str] = {}  # the line of each step, the latest last
        self._lock = threading.Lock()  # builds and reminders come from several threads

    def expect(self, names: Iterable[str]) -> None:
        """Add the candidates called `names` to the total shown in progress lines."""
        self._count.expect(names)

    def stage(self, who: str, what: str) -> None:
        """Print that the candidate or step `who` has begun the stage `what`."""
        line = f"{who}: {what}"
        with self._lock:
            self._running.pop(who, None)
            self._running[who] = line
            if line not in self._printed:
                self._print(line)
            if self._once:
                self._printed.add(line)

    def end(self, who: str, how: str) -> None:
        """Print how the candidate or step `who` has ended, and how many candidates are done."""
        with self._lock:
            count_suffix = f" ({self._count})" if self._count.end(who) else ""
            self._running.pop(who, None)
            self._print(f"{who}: {how}{count_suffix}")

    def remind_if_silent(self) -> float:
        """Repeat the latest stage after a long silence; return the seconds until the next check."""
        with self._lock:
            if self._now() - self._printed_at >= MAX_SILENT_SECONDS:
                latest = next(reversed(self._running.values()), None)
                text = f"still working after {self._now() - self._began_at:.0f} s"
                self._print(f"{latest} ({text})" if latest else text)
            return self._printed_at + MAX_SILENT_SECONDS - self._now()

    def _print(self, line: str) -> None:
        self._printed_at = self._now()
        terminal.write(sys.stderr, line)
