"""Shows a job's progress: live on a terminal, else as lines or JSON objects."""

from __future__ import annotations

import json
import sys
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING

from tinymlaas.client.reports import terminal

if TYPE_CHECKING:
    from rich.console import Console

    from tinymlaas.cli.output import Output
    from tinymlaas.contract.job.job_status import JobStatus


def display_status_changes(
    changes: Iterable[JobStatus], output: Output, *, quiet: bool, details: bool = True
) -> Iterator[JobStatus]:
    """Yield a farm job's status changes, displaying each; if `quiet`, nothing goes to stdout.

    Without `details`, the text does not name the candidate that is being built.
    """
    if output.as_json:
        return iter(changes) if quiet else _display_as_json(changes)
    console = terminal.live_console()
    if not details:
        changes = map(_without_candidate, changes)
    return _display_as_lines(changes) if console is None else _display_live(changes, console)


def _without_candidate(status: JobStatus) -> JobStatus:
    return status if status.final else status.model_copy(update={"candidate": None, "pool": None})


def _display_as_json(changes: Iterable[JobStatus]) -> Iterator[JobStatus]:
    from tinymlaas.contract.results.report import to_json_output

    for status in changes:
        sys.stdout.write(json.dumps(to_json_output(status)) + "\n")
        sys.stdout.flush()
        yield status


def _display_as_lines(changes: Iterable[JobStatus]) -> Iterator[JobStatus]:
    from tinymlaas.client.reports.render import jobs as render_jobs

    before = ""
    for status in changes:
        line = render_jobs.format_status_line(status)
        if line != before and not status.final:
            terminal.write(sys.stderr, line)
        before = line
        yield status


def _display_live(changes: Iterable[JobStatus], console: Console) -> Iterator[JobStatus]:
    from rich.progress import BarColumn, Progress, SpinnerColumn, TextColumn, TimeElapsedColumn

    from tinymlaas.client.reports.render import jobs as render_jobs

    columns = (
        SpinnerColumn(),
        TextColumn("{task.description}", markup=False),
        BarColumn(bar_width=20),
        TextColumn("{task.fields[what]}", style="cyan", markup=False),
        TimeElapsedColumn(),
    )
    with Progress(*columns, console=console, transient=True) as bar:
        task = bar.add_task("asking", total=None, what="")
        for status in changes:
            state, work_text = render_jobs.state_and_work(status)
            completed, total = _progress_bar_amounts(status)
            bar.update(task, description=state, what=work_text, total=total, completed=completed)
            yield status


def _progress_bar_amounts(status: JobStatus) -> tuple[int, int | None]:
    """Return the completed and total amounts for a job's progress bar; the total may be None.

    With several candidates it counts finished ones, because their own percentages would jump up and
    down. With one candidate it is that candidate's percentage.
    """
    if (status.candidates_total or 0) > 1:
        return status.candidates_done or 0, status.candidates_total
    return status.percent or 0, None if status.percent is None else 100
