"""Shows what `tinymlaas detect` has measured."""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Sequence

from rich import box
from rich.console import RenderableType
from rich.text import Text

from tinymlaas.client.reports.render.evaluation_table import evaluation_table
from tinymlaas.client.reports.render.table import UncutTable
from tinymlaas.client.reports.terminal import printable
from tinymlaas.contract.results.detection import (
    DetectionReport,
    Finding,
    Mistake,
    OperatingPoint,
    Origin,
)
from tinymlaas.data.evaluate.text import format_number, percent, time_text

_ROWS = 10  # about as many thresholds are shown
_LISTED = 50  # the most wrong hits, and the most missed events, that are listed
_ORIGINS = {
    Origin.GIVEN: "as given",
    Origin.CHOSEN: "chosen for the fewest misses within the limits",
    Origin.HEADER: "from the module's header",
    Origin.DEFAULT: "the defaults; --limit false-accepts=1/h would choose them",
}
_KINDS = {
    Mistake.SPURIOUS: "no event",
    Mistake.WRONG_CLASS: "during another class",
    Mistake.REPEATED: "repeated",
}


def summary_rows(report: DetectionReport) -> Iterator[tuple[str, str]]:
    """Yield labelled lines on a detector's test: the recordings, the machine and its settings."""
    detector = report.detector
    hop = report.hop_seconds
    files = "1 file," if report.files == 1 else f"{report.files:,} files, together"
    yield (
        "recordings",
        f"{files} {time_text(report.seconds)} long, with {report.events:,} events and "
        f"{time_text(report.background_seconds)} of background",
    )
    yield "ran on", report.machine
    yield (
        "detector",
        f"threshold {detector.threshold:g}, smooth {detector.smooth} "
        f"({time_text(detector.smooth * hop)}), pause {detector.pause} "
        f"({time_text(detector.pause * hop)}): {_ORIGINS[report.origin]}",
    )
    yield (
        "a hit",
        f"counts as correct from an event's start until {time_text(report.tolerance)} after its "
        "end",
    )
    if report.written is not None:
        yield "module", f"{report.written}, with these settings in its header"
    if report.origin is Origin.CHOSEN and not report.broken:
        yield "compile", f"--detector {shlex.quote(printable(detector.text))}"


def report_tables(report: DetectionReport) -> Iterator[RenderableType]:
    """Yield a table of a detector's results by threshold, and its evaluation at the one in use."""
    table = UncutTable(
        caption=Text("At most: with 95% confidence. Delays are medians, from an event's start."),
        caption_justify="left",
        box=box.SIMPLE_HEAD,
        pad_edge=False,
    )
    headings = ("threshold", "misses", "false accepts", "per hour", "at most", "delay", "after end")
    for heading in headings:
        table.add_column(heading, justify="right")
    for point in _pick_thresholds_to_show(report):
        is_in_use = point.threshold == report.detector.threshold
        table.add_row(
            f"{'* ' if is_in_use else ''}{point.threshold:g}",
            f"{point.misses:,} ({percent(point.misses / report.events)})" if report.events else "-",
            f"{point.false_accepts:,}",
            *(
                "-" if n is None else format_number(n)
                for n in (point.per_hour, point.per_hour_at_most)
            ),
            *("-" if s is None else f"{s:.2f} s" for s in (point.delay, point.delay_after_end)),
            style="bold" if is_in_use else None,
        )
    yield table
    # The misses of the only class are those of all classes.
    metrics = report.evaluation.metrics
    if sum(metric.part is not None for metric in metrics) == 1:
        metrics = tuple(metric for metric in metrics if metric.part is None)
    if metrics:
        yield evaluation_table(report.evaluation.model_copy(update={"metrics": metrics}))


def _pick_thresholds_to_show(report: DetectionReport) -> list[OperatingPoint]:
    """Pick the detector thresholds to list: evenly spaced ones, the one in use, and some near 1."""
    points = report.thresholds
    if 0 < points[0].threshold < points[-1].threshold < 1:
        thresholds = {*(step / _ROWS for step in range(1, _ROWS)), 0.95, 0.99}
    else:
        thresholds = {point.threshold for point in points[:: max(len(points) // _ROWS, 1)]}
    return [
        point for point in points if point.threshold in {*thresholds, report.detector.threshold}
    ]


def list_detection_errors(report: DetectionReport) -> Iterator[str]:
    """Yield a line for each false accept and each missed event, with its file and time."""
    yield from _list_findings("wrong hits", report.wrong_hits, report.point.false_accepts)
    yield from _list_findings("missed events", report.missed, report.point.misses)


def _list_findings(title: str, findings: Sequence[Finding], count: int) -> Iterator[str]:
    if findings:
        yield f"{title}:"
    for finding in findings[:_LISTED]:
        minutes, seconds = divmod(round(finding.seconds, 2), 60)
        name = printable(finding.name or f"class {finding.class_number}")
        score = "no score" if finding.score is None else f"{finding.score:.3g}"
        score_text = (
            f"at best {score}"
            if finding.kind is Mistake.MISSED
            else f"{score}, {_KINDS[finding.kind]}"
        )
        yield f"  {printable(finding.file)}  {minutes:02.0f}:{seconds:05.2f}  {name}: {score_text}"
    if count > _LISTED:
        yield f"  and {count - _LISTED:,} more; --json lists up to 10,000"
