"""Shows the progress of candidates on a terminal: a line each, with a spinner and a clock."""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Iterable, Iterator

from rich.console import Console, RenderableType
from rich.progress import Progress as Bar
from rich.progress import SpinnerColumn, Task, TaskID, TextColumn, TimeElapsedColumn
from rich.table import Column
from rich.text import Text

from tinymlaas.client.reports.progress.condensed import CandidateCount
from tinymlaas.contract.progress import RULED_OUT, Progress

_ENDED_SHOWN = 10  # finished lines to keep; with the running ones they fit on 24 lines


@contextlib.contextmanager
def open_spinner_display(console: Console, *, capture_output: bool = True) -> Iterator[Progress]:
    """Yield a live progress display with spinners on `console`, which is erased at the end.

    With `capture_output`, what the program prints meanwhile goes above it, on the same console.
    Output to a file or a pipe stays there.
    """
    columns = (
        _Spinner(),
        TextColumn("{task.description}", markup=False),
        # A long text wraps. Otherwise it would push the spinners and clocks off the screen.
        TextColumn("{task.fields[what]}", style="cyan", markup=False, table_column=Column()),
        TimeElapsedColumn(),
    )
    with Bar(
        *columns,
        console=console,
        transient=True,
        redirect_stdout=capture_output and sys.stdout is not None and sys.stdout.isatty(),
        redirect_stderr=capture_output,
    ) as bar:
        yield _SpinnerProgress(bar)


class _Spinner(SpinnerColumn):
    """A progress column that spins while a stage runs, then shows a tick, cross or dash."""

    def render(self, task: Task) -> RenderableType:
        return Text(task.fields["mark"]) if task.finished else super().render(task)


class _SpinnerProgress:
    """Shows the current build stage of each candidate on its own line, with the elapsed time.

    Finished lines stay, with their clocks stopped, as long as there is room for them. While no
    stage is running, a line of its own has the spinner.
    """

    def __init__(self, bar: Bar) -> None:
        self._bar = bar
        self._tasks: dict[str, TaskID] = {}
        self._ended: list[TaskID] = []
        self._count = CandidateCount()
        self._header: TaskID | None = None
        self._idle = bar.add_task("working", total=None, what="", mark="")

    def expect(self, names: Iterable[str]) -> None:
        self._count.expect(names)
        if self._header is None:
            self._header = self._bar.add_task("", total=None, what="", mark="")
        self._update_header()

    def stage(self, who: str, what: str) -> None:
        if who not in self._tasks:
            self._tasks[who] = self._bar.add_task(who, total=None, what=what, mark="")
        self._bar.update(self._tasks[who], what=what)
        self._bar.update(self._idle, visible=False)

    def end(self, who: str, how: str) -> None:
        self.stage(who, how)
        row = self._tasks.pop(who)
        self._bar.update(row, total=1, completed=1, mark=_result_symbol(how))
        self._bar.update(self._idle, visible=not self._tasks)
        if self._count.end(who):
            self._update_header()
        self._ended.append(row)
        for old in self._ended[:-_ENDED_SHOWN]:
            self._bar.update(old, visible=False)

    def _update_header(self) -> None:
        if self._header is not None:
            self._bar.update(self._header, description=f"{self._count} candidates")


def _result_symbol(outcome: str) -> str:
    """Return the tick, cross or dash for a finished step, given the text of how it ended."""
    from tinymlaas.contract.results.report import NOT_APPLICABLE, CandidateStatus

    bad = (CandidateStatus.REJECTED, CandidateStatus.FAILED, CandidateStatus.SKIPPED, RULED_OUT)
    return "–" if outcome == NOT_APPLICABLE else "✗" if outcome.startswith(bad) else "✓"
