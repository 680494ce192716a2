"""Condenses a compile's progress: its candidates are counted, and named only if they fail.

A candidate is one of the builds that a compile compares. In the calls of a progress display, `who`
names a candidate or a step of the job, `what` the stage that it begins, and `how` its outcome.
"""

from __future__ import annotations

import re
import threading
from collections import defaultdict
from collections.abc import Iterable

from tinymlaas.contract.codes import Code
from tinymlaas.contract.progress import FAILED_BECAUSE, NPU, SO_FAR, Progress

# The steps of a job that report progress under a name of their own. All other names are candidates.
_JOB_STEPS = frozenset(
    {"model", "quantise", "compress", "train", "original", "samples", "farm", "board", NPU, SO_FAR}
)
# A stage that ends in `Code.INPUTS_DONE`.
_COUNTED_STAGE = re.compile(r"(.*), ([\d,]+) of ([\d,]+) inputs done")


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

    A display that `is_live` replaces its lines, so each also says how many candidates are done.
    The inputs that the candidates have run are added up, so that their count only rises.
    """

    def __init__(self, progress: Progress, *, is_live: bool) -> None:
        self._progress = progress
        self._is_live = is_live
        # The key is the name of the displayed item, of which there is one for each board.
        self._counts: defaultdict[str, CandidateCount] = defaultdict(CandidateCount)
        # For each item, the inputs that are done and all inputs, by candidate and stage.
        self._inputs: defaultdict[str, dict[tuple[str, str], tuple[int, int]]] = defaultdict(dict)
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
            else:
                count = self._counts[item]
                prefix = f"{count} done; " if self._is_live and not count.is_complete else ""
                self._progress.stage(item, prefix + self._add_up_inputs(item, who, what))

    def _add_up_inputs(self, item: str, candidate: str, stage: str) -> str:
        """Return a candidate's `stage`, with the inputs of all candidates in place of its own."""
        match = _COUNTED_STAGE.fullmatch(stage)
        if match is None:
            return stage
        stage_text = match[1]
        done, total = (int(number.replace(",", "")) for number in (match[2], match[3]))
        runs = self._inputs[item]
        # A stage may run the module twice, and then counts from the start again.
        run = candidate, stage_text
        runs[run] = max((done, total), runs.get(run, (0, 0)))
        all_done, all_inputs = map(sum, zip(*runs.values(), strict=True))
        return f"{stage_text}, {Code.INPUTS_DONE(done=all_done, total=all_inputs)}"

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
