"""Compares a module's size, time and accuracy with a baseline, and formats a Markdown table."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator

from tinymlaas.client.ci_gate.config import AllowedRegressions
from tinymlaas.contract.base import Model, omittable
from tinymlaas.contract.errors import one_line
from tinymlaas.contract.models.evaluation import MetricName
from tinymlaas.data.evaluate.text import format_value

# Keeps a figure that is exactly at its limit from failing by floating-point error.
_ROUNDING = 1e-9


class Figures(Model):
    """The size, time and accuracy of a compiled model, named as in ``compile --json``.

    None means unknown. With ``[model.detect]``, `misses` is the share of events that the detector
    misses, and `false_accepts` are per hour.
    """

    flash_bytes: int | None = None
    ram_bytes: int | None = None
    instructions: int | None = None
    cycles: int | None = None
    accuracy: float | None = None
    misses: float | None = omittable(None)
    false_accepts: float | None = omittable(None)


class Row(Model):
    """The result of `tinymlaas check` for one model on one board; it passes without `faults`."""

    model: str
    board: str
    now: Figures | None = None
    before: Figures | None = None
    faults: tuple[str, ...] = ()


class CheckReport(Model):
    """The output of `tinymlaas check --json`; `base` is the baseline's commit or file."""

    passed: bool
    base: str | None
    rows: tuple[Row, ...]
    notes: tuple[str, ...] = ()


def regressions(before: Figures, now: Figures, allow: AllowedRegressions) -> Iterator[str]:
    """Yield a message for each figure that regressed beyond its allowance or is now unknown."""
    unit = _time_unit(before, now)
    for figure_name, field, unit_name, share, extra in (
        ("flash", "flash_bytes", "B", allow.flash.share, allow.flash.bytes),
        ("RAM", "ram_bytes", "B", allow.ram.share, allow.ram.bytes),
        ("time", unit, unit, allow.time, 0),
    ):
        old, new = getattr(before, field), getattr(now, field)
        if old is None:
            continue
        limit_of_growth = old + int(old * share + _ROUNDING) + extra
        if new is None:
            yield f"{figure_name} is no longer known"
        elif new > limit_of_growth:
            yield (
                f"{figure_name} grew from {old:,} to {new:,} {unit_name}; "
                f"the limit is {limit_of_growth:,}"
            )
    if before.accuracy is not None:
        min_accuracy = before.accuracy - allow.accuracy
        if now.accuracy is None:
            yield "accuracy is no longer known"
        elif now.accuracy < min_accuracy - _ROUNDING:
            yield (
                f"accuracy fell from {before.accuracy:.2%} to {now.accuracy:.2%}; the limit is "
                f"{min_accuracy:.2%}"
            )
    for name, old, new, allowed in (
        (MetricName.MISSES, before.misses, now.misses, allow.misses),
        (MetricName.FALSE_ACCEPTS, before.false_accepts, now.false_accepts, allow.false_accepts),
    ):
        figure_name = name.replace("-", " ")
        if old is not None and new is None:
            yield f"{figure_name} are no longer known"
        elif old is not None and new is not None and new > old + allowed + _ROUNDING:
            was, has, limit = (format_value(name, figure) for figure in (old, new, old + allowed))
            yield f"{figure_name} rose from {was} to {has}; the limit is {limit}"


def untimed_notes(rows: Iterable[Row]) -> Iterator[str]:
    """Yield a note for each model whose time is not checked, as it has no cycles or instructions.

    Wall-clock times are not compared, because they differ from run to run.
    """
    for row in rows:
        if row.now and row.now.cycles is None and row.now.instructions is None:
            yield (
                f"{row.model} on {row.board}: time is not checked, because it cannot be counted "
                "for this board. Sizes are stable only if the configuration names a compiler and "
                "its variant"
            )


def markdown(report: CheckReport) -> Iterator[str]:
    """Yield the report of `tinymlaas check` as Markdown lines that also suit a terminal."""
    base = f"compared with {_escape_markdown(report.base)}" if report.base else "by limits alone"
    yield f"**tinymlaas check {'passed' if report.passed else 'failed'}**, {base}"
    yield ""
    table = [["model", "board", "flash B", "RAM B", "time", "accuracy", "result"]]
    table += (list(_table_row_cells(row)) for row in report.rows)
    detected = [_detection_cells(row) for row in report.rows]
    if any(cells != ["-", "-"] for cells in detected):
        for cells, detection_cells in zip(
            table, [["misses", "false accepts"], *detected], strict=True
        ):
            # They go before the last column, the result.
            cells[-1:-1] = detection_cells
    widths = [max(map(len, column)) for column in zip(*table, strict=True)]
    for cells in (table[0], ["-" * width for width in widths], *table[1:]):
        yield f"| {' | '.join(map(str.ljust, cells, widths))} |"
    faults = [f"{row.model} on {row.board}: {fault}" for row in report.rows for fault in row.faults]
    if faults or report.notes:
        yield ""
    for line in (*faults, *report.notes):
        yield f"- {_escape_markdown(line)}"


def _table_row_cells(row: Row) -> tuple[str, str, str, str, str, str, str]:
    now = row.now or Figures()
    before = row.before or Figures()
    unit = _time_unit(row.before or now, now)
    accuracy = "-" if now.accuracy is None else f"{now.accuracy:.2%}"
    if now.accuracy is not None and before.accuracy is not None and now.accuracy != before.accuracy:
        accuracy += f" ({100 * (now.accuracy - before.accuracy):+.2f})"
    return (
        _escape_markdown(row.model),
        _escape_markdown(row.board),
        _format_value_with_change(before.flash_bytes, now.flash_bytes),
        _format_value_with_change(before.ram_bytes, now.ram_bytes),
        _format_value_with_change(getattr(before, unit), getattr(now, unit), f" {unit}"),
        accuracy,
        "**failed**" if row.faults else "ok" if row.before else "new",
    )


def _detection_cells(row: Row) -> list[str]:
    """Return the table cells for an event detector's misses and false accepts."""
    now = row.now or Figures()
    before = row.before or Figures()
    cells = []
    for name, old, new in (
        (MetricName.MISSES, before.misses, now.misses),
        (MetricName.FALSE_ACCEPTS, before.false_accepts, now.false_accepts),
    ):
        was = "" if old is None or old == new else f" (was {format_value(name, old)})"
        cells.append("-" if new is None else format_value(name, new) + was)
    return cells


def _time_unit(before: Figures, now: Figures) -> str:
    """Return the field of `Figures` by which time is compared, which is also its unit's name."""
    return "instructions" if None in (before.cycles, now.cycles) else "cycles"


def _format_value_with_change(old: int | None, new: int | None, unit: str = "") -> str:
    if new is None:
        return "-"
    return f"{new:,}{unit}" + (f" ({new / old - 1:+.1%})" if old and old != new else "")


def _escape_markdown(text: str) -> str:
    """Escape Markdown's special characters, except for underscores inside a word."""
    return re.sub(r"[\\`*\[\]<>|&~$#]|(?<![^\W_])_|_(?![^\W_])", r"\\\g<0>", one_line(text))
