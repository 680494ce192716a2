"""Prints a compile's progress as plain lines, for logs and pipes."""

from __future__ import annotations

import sys
from collections.abc import Iterable

from tinymlaas.reports import terminal
from tinymlaas.reports.progress.condensed import CandidateCount


class LineProgress:
    """A progress display that prints one line on stderr for each build stage."""

    def __init__(self) -> None:
        """Start the progress display with no candidates expected."""
        self._count = CandidateCount()

    def expect(self, names: Iterable[str]) -> None:
        """Add the candidates called `names` to the total shown in progress lines."""
        self._count.expect(names)

    def stage(self, who: str, what: str) -> None:
        """Print that the candidate or step `who` has begun the stage `what`."""
        terminal.write(sys.stderr, f"{who}: {what}")

    def end(self, who: str, how: str) -> None:
        """Print how the candidate or step `who` has ended, and how many candidates are done."""
        count_suffix = f" ({self._count})" if self._count.end(who) else ""
        self.stage(who, f"{how}{count_suffix}")
