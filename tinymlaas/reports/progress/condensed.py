"""Condenses a compile's progress: its candidates are counted, and named only if they fail.

A candidate is one of the builds that a compile compares. In the calls of a progress display, `who`
names a candidate or a step of the job, `what` the stage that it begins, and `how` its outcome.
"""

from __future__ import annotations

import threading
from collections import defaultdict
from collections.abc import Iterable

from tinymlaas.contract.progress import FAILED_BECAUSE, Progress

# The steps of a job that report progress under a name of their own. All other names are candidates.
_JOB_STEPS = frozenset(
    {"model", "quantise", "compress", "train", "original", "samples", "farm", "board"}
)


class CandidateCount:
    """Counts how many of a compile's candidates have finished, for the progress display."""

    def __init__(self) -> None:
        self._expected: set[str] = set()
        self._ended: set[str] = set()
        self._lock = threading.Lock()  # candidates are built on several threads

    def expect(self, names: Iterable[str]) -> None:
        """Add the candidates called `names` to the expected total."""
        self._expected.update(names)

    def end(self, step_name: str) -> bool:
        """Count a step as finished if it is an expected candidate; return whether it is one."""
        with self._lock:
            if step_name in self._expected:
                self._ended.add(step_name)
            return step_name in self._expected

    @property
    def is_complete(self) -> bool:
        """Whether every expected candidate has ended."""
        return len(self._ended) == len(self._expected)

    def __str__(self) -> str:
        return f"{len(self._ended)} of {len(self._expected)}"


class CondensedProgress:
    """A progress display that shows all candidates of a compile as one item, without their names.

    With `repeat`, every stage is passed on, as a live display needs. Without it, a stage is passed
    on only when the first candidate reaches it, which keeps logs short.
    """

    def __init__(self, progress: Progress, *, repeat: bool) -> None:
        self._progress = progress
        self._repeat = repeat
        # The key is the name of the displayed item, of which there is one for each board.
        self._counts: defaultdict[str, CandidateCount] = defaultdict(CandidateCount)
        # The pairs of item and stage that were passed on already.
        self._shown: set[tuple[str, str]] = set()
        self._lock = threading.Lock()  # candidates are built on several threads

    def expect(self, names: Iterable[str]) -> None:
        """Add the candidates called `names` to the total."""
        with self._lock:
            for name in names:
                self._counts[_condensed_item_name(name)].expect([name])

    def stage(self, who: str, what: str) -> None:
        """Show that a step of the job, or one of its candidates, has begun the stage `what`."""
        item = _condensed_item_name(who)
        with self._lock:
            if item == who:
                self._progress.stage(who, what)
            elif what.startswith(FAILED_BECAUSE):
                self._progress.end(who, what)
            elif self._repeat:
                count = self._counts[item]
                self._progress.stage(item, what if count.is_complete else f"{count} done; {what}")
            elif (item, what) not in self._shown:
                self._shown.add((item, what))
                self._progress.stage(item, what)

    def end(self, who: str, how: str) -> None:
        """Show how a step of the job has ended, or how many candidates are done."""
        item = _condensed_item_name(who)
        with self._lock:
            if item == who:
                self._progress.end(who, how)
            elif (count := self._counts[item]).end(who):
                show = self._progress.end if count.is_complete else self._progress.stage
                show(item, f"{count} done")


def _condensed_item_name(step_name: str) -> str:
    """Return the name that `CondensedProgress` shows for `step_name`, keeping any board prefix."""
    board, separator, name = step_name.rpartition(": ")
    return step_name if name in _JOB_STEPS else f"{board}{separator}candidates"
