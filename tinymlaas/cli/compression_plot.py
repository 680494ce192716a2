"""Plots the variants of a compressed model as a PNG: accuracy against flash, RAM and time."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from tinymlaas.cli.plot import save_figure
from tinymlaas.client.reports.render.compression import distinct_variants
from tinymlaas.contract.module.compression import CompressionReport, Form, Loss, Measure

_TITLES = {
    Measure.ACCURACY: "accuracy, %",
    Measure.DISAGREEMENT: "agreement with the original, %",
    Measure.ERROR: "100 − error, % of the range",
}


def draw(path: Path | None, report: CompressionReport, clock_hz: int | None) -> None:
    """Write the plot of the compressed variants to `path`, unless that is None.

    Raises:
        Failure: the file cannot be written.
    """
    if path is not None:
        save_figure(path, lambda: _make_figure(report, clock_hz))


def pareto_front(points: Sequence[tuple[float, float]]) -> list[tuple[float, float]]:
    """Return the Pareto front of (cost, quality) points, the cheapest first."""
    front: list[tuple[float, float]] = []
    for point in sorted(points, key=lambda pair: (pair[0], -pair[1])):
        if not front or point[1] > front[-1][1]:
            front.append(point)
    return front


def _accuracy_percent(loss: Loss, lost: float) -> float:
    """Return the accuracy after losing the share `lost`; without labels the original has 100%."""
    return 100 * ((1 if loss.original_accuracy is None else loss.original_accuracy) - lost)


def _make_figure(report: CompressionReport, clock_hz: int | None) -> Any:
    """Draw a panel for each cost, with a point for each variant (`Form`) and the Pareto front."""
    from matplotlib.figure import Figure

    variant_losses = [(form, form.loss) for form in distinct_variants(report) if form.loss]
    time = "milliseconds" if clock_hz else "million cycles"
    costs: dict[str, Callable[[Form], float]] = {
        "flash, kB": lambda form: form.flash_bytes / 1000,
        "RAM, kB": lambda form: form.ram_bytes / 1000,
        time: lambda form: form.cycles / (clock_hz / 1000 if clock_hz else 1e6),
    }
    figure = Figure(figsize=(12, 4.2), layout="constrained")
    figure.suptitle(f"{Path(report.model).name} on {report.board}", parse_math=False)
    panels = figure.subplots(1, len(costs), sharey=True)
    # The first variant's loss stands for all, in the title and in the original's accuracy.
    measure = variant_losses[0][1].measure
    metric = variant_losses[0][1].metric
    panels[0].set_ylabel(
        f"100 − points of {metric.title_text} lost" if metric else _TITLES[measure]
    )
    for axes, (name, cost) in zip(panels, costs.items(), strict=True):
        points = [
            (cost(form), _accuracy_percent(loss, loss.value)) for form, loss in variant_losses
        ]
        axes.step(*zip(*pareto_front(points), strict=True), where="post", color="0.6", zorder=1)
        axes.axhline(_accuracy_percent(variant_losses[0][1], 0), color="0.6", linestyle=":")
        for number, ((form, loss), point) in enumerate(zip(variant_losses, points, strict=True)):
            axes.errorbar(
                *point,
                yerr=[[100 * (loss.high - loss.value)], [100 * (loss.value - loss.low)]],
                marker="*" if form == report.written else "o",
                markersize=14 if form == report.written else 7,
                color=f"C{number}",
                fillstyle="full" if form.fits else "none",
                label=form.name if axes is panels[0] else None,
            )
        axes.set_xlabel(f"{name} (estimated)")
        axes.set_xlim(left=0, right=1.08 * max(x for x, _ in points))
        axes.grid(visible=True, alpha=0.3)
    title = "written ★, filled: fits\nbars: 95% confidence\ndotted: the original"
    figure.legend(loc="outside right upper", fontsize=8, title=title)
    return figure
