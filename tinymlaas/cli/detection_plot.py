"""Draws a detector's misses, false accepts and delay as a PNG."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from tinymlaas.cli.plot import save_figure
from tinymlaas.contract.results.detection import DetectionReport, OperatingPoint

# The field and legend of the dashed curve that accompanies a plotted field.
_DASHED_CURVES = {
    "per_hour": ("per_hour_at_most", "at most (95%)"),
    "delay": ("delay_after_end", "from its end"),
}


def draw(path: Path | None, report: DetectionReport, name: str) -> None:
    """Write a detector's plot to `path`, unless that is None. The module's `name` is its title.

    Raises:
        Failure: the file cannot be written.
    """
    if path is not None:
        save_figure(path, lambda: _make_figure(report, name))


def _metrics_at_threshold(point: OperatingPoint, events: int) -> dict[str, float]:
    """Return a detector's figures at one threshold, by name. Unknown ones are NaN and not drawn."""
    figures = dict(point) | {"misses": 100 * point.misses / events if events else None}
    return {name: float("nan") if value is None else value for name, value in figures.items()}


def _make_figure(report: DetectionReport, name: str) -> Any:
    """Draw misses, false accepts and delay by threshold, and misses against false accepts."""
    from matplotlib.figure import Figure

    rows = [_metrics_at_threshold(point, report.events) for point in report.thresholds]
    in_use = _metrics_at_threshold(report.point, report.events)
    detector = report.detector
    figure = Figure(figsize=(10, 7), layout="constrained")
    title = f"{name}: smooth {detector.smooth}, pause {detector.pause}, ★ at {detector.threshold:g}"
    figure.suptitle(title, parse_math=False)
    misses, rate, delay, trade = figure.subplots(2, 2).flat
    labels = {
        "threshold": "threshold",
        "misses": f"misses, % of {report.events:,} events",
        "per_hour": "false accepts per hour",
        "delay": "median delay from the event's start, s",
    }
    for axes, x, y in (
        (misses, "threshold", "misses"),
        (rate, "threshold", "per_hour"),
        (delay, "threshold", "delay"),
        (trade, "per_hour", "misses"),
    ):
        across = [row[x] for row in rows]
        axes.plot(across, [row[y] for row in rows], color="C0")
        if y in _DASHED_CURVES:
            field, legend = _DASHED_CURVES[y]
            axes.plot(across, [row[field] for row in rows], "C0--", label=legend)
            axes.legend(fontsize=8)
        axes.plot(in_use[x], in_use[y], "C1*", markersize=14, clip_on=False)
        axes.set(xlabel=labels[x], ylabel=labels[y])
        axes.grid(visible=True, alpha=0.3)
    if report.point.per_hour is not None:
        # Linear up to one false accept, so that a rate of zero can be drawn too.
        rate_of_one_accept = 3600 / report.background_seconds
        rate.set_yscale("symlog", linthresh=rate_of_one_accept)
        trade.set_xscale("symlog", linthresh=rate_of_one_accept)
        rate.set_ylim(bottom=0)
        trade.set_xlim(left=0)
    return figure
