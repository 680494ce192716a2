"""Draws the candidates of a compile as a PNG: flash over speed, one point each."""

from __future__ import annotations

import importlib.util
import io
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import TYPE_CHECKING, Any

from tinymlaas.contract.errors import Failure, UsageError

if TYPE_CHECKING:
    from tinymlaas.contract.results.report import CandidateReport, CompileResult

_DOTS_PER_INCH = 120


def check_plot_path(path: Path | None, inputs: Iterable[object] = ()) -> None:
    """Check that the file of ``--plot`` can be written, before any long work starts.

    Raises:
        UsageError: matplotlib is not installed, or `path` is no PNG, is one of the command's
            `inputs`, or cannot be written.
    """
    if path is None:
        return
    from tinymlaas.client.delivery.module_files import check_file

    if path.suffix.lower() != ".png" or path.is_dir():
        raise UsageError(f"--plot {path}: name a file that ends in .png")
    if importlib.util.find_spec("matplotlib") is None:
        from tinymlaas.system import extras

        raise UsageError(f"--plot needs matplotlib: {extras.install_command('plot')}")
    check_file(path, inputs)


def draw_plot(path: Path | None, result: CompileResult, title: str) -> None:
    """Plot a compile's candidates into the PNG file `path`, atomically; do nothing if it is None.

    Only candidates that were linked and run are drawn.

    Raises:
        Failure: the file cannot be written.
    """
    if path is not None:
        save_figure(path, lambda: _make_figure(result, title))


def save_figure(path: Path, drawn: Callable[[], Any]) -> None:
    """Write the matplotlib figure that `drawn` returns to a PNG file, atomically.

    Raises:
        Failure: it cannot be drawn or written.
    """
    from tinymlaas.client.delivery.module_files import write_file

    picture = io.BytesIO()
    try:
        # No date and no version in the file: the same results give the same bytes.
        drawn().savefig(picture, format="png", dpi=_DOTS_PER_INCH, metadata={"Software": None})
        write_file(path, picture.getvalue())
    except UsageError as error:  # `check_plot_path` had found no reason why
        raise Failure(*error.reasons) from None
    except Exception as error:  # any error of matplotlib; the module is still usable
        raise Failure(
            f"cannot draw {path}: {type(error).__name__}: {error}. Try another file for --plot, or "
            "leave it out"
        ) from error


def _make_figure(result: CompileResult, title: str) -> Any:
    """Plot each candidate's flash over its speed; a compressed model gets a second plot below."""
    from matplotlib.figure import Figure
    from matplotlib.ticker import EngFormatter

    from tinymlaas.client.reports.report_text import best_candidate
    from tinymlaas.contract.module.manifest import Level

    compressed = best_candidate(result)
    figure = Figure(figsize=(8, 9 if compressed else 5), layout="constrained")
    axes = figure.add_subplot(2 if compressed else 1, 1, 1)
    if compressed:
        _draw_time_against_loss(figure.add_subplot(2, 1, 2), compressed)
    axes.set_title(title, parse_math=False)
    # `level` says how the cycles were found, such as by a model or by measuring. It is None
    # unless every candidate that ran has cycles.
    run_reports = [r for r in result.candidates if r.cycles or r.instructions]
    level = (
        run_reports[0].cycle_level if run_reports and all(r.cycles for r in run_reports) else None
    )
    # `speed` is both the axis's label and the field of a report that is drawn along it.
    speed = "cycles" if level else "instructions"
    # A time that was measured without a board is that of the host, and has no cycles.
    if any(r.cycle_level is Level.MEASURED and not r.on_board for r in result.candidates):
        speed = "milliseconds"
        level = Level.MEASURED
    else:
        axes.xaxis.set_major_formatter(EngFormatter())
    basis = str(level or "simulated")
    if level and len({report.on_board is None for report in run_reports}) > 1:
        basis = "the best measured, the others modelled"
    axes.set_xlabel(f"{speed} per inference ({basis})")
    axes.set_ylabel("flash in bytes (linked)")
    axes.grid(visible=True, alpha=0.3)
    axes.yaxis.set_major_formatter(EngFormatter())
    drawable = [
        (index, report)
        for index, report in enumerate(result.candidates)
        if getattr(report, speed) is not None and report.flash_bytes is not None
    ]
    if not drawable:
        axes.text(0.5, 0.5, "no candidate was run", ha="center", transform=axes.transAxes)
        return figure
    for number, (index, report) in enumerate(drawable):
        # "C0", "C1" and so on are the colours of matplotlib's default cycle.
        _draw_dot(axes, report, speed, f"C{number}", is_winner=index == result.chosen)
    axes.set_xlim(left=0)
    axes.set_ylim(bottom=0)
    # RAM counts for the Pareto front but is not drawn, so a filled mark may look worse.
    title = f"chosen ★, filled: Pareto-optimal\n(flash, RAM and {speed})"
    handles = axes.get_legend_handles_labels()
    figure.legend(*handles, loc="outside right upper", fontsize=8, title=title)
    return figure


def _draw_time_against_loss(axes: Any, report: CandidateReport) -> None:
    """Draw all variants of a compressed model, and the measured loss of the one in `report`."""
    from matplotlib.ticker import EngFormatter, LogLocator, NullFormatter

    compression = report.compression
    loss = report.loss
    for variant in sorted(
        compression.variants if compression else (), key=lambda form: form.cycles
    ):
        marker = "D" if variant.student else "o"
        lost = 100 * variant.expected_loss
        axes.plot(variant.cycles, lost, marker, label=variant.name.replace("$", r"\$"))
    if loss is not None and report.cycles:
        bounds = [[100 * (loss.value - loss.low)], [100 * (loss.high - loss.value)]]
        style = {"marker": "*", "markersize": 14, "color": "black", "linestyle": "none"}
        axes.errorbar(
            report.cycles, 100 * loss.value, bounds, label="the module, measured", **style
        )
    axes.set(xscale="log", xlabel="cycles (estimated)", ylabel="loss in % (expected)")
    axes.grid(visible=True, alpha=0.3)
    axes.xaxis.set_major_locator(LogLocator(subs=(1, 2, 5)))
    axes.xaxis.set_major_formatter(EngFormatter())
    axes.xaxis.set_minor_formatter(NullFormatter())
    if axes.lines:
        style = {"loc": "outside right lower", "fontsize": 8, "title": "◆ a new network"}
        axes.figure.legend(*axes.get_legend_handles_labels(), **style)


def _draw_dot(
    axes: Any, report: CandidateReport, speed: str, colour: str, *, is_winner: bool
) -> None:
    from tinymlaas.contract.results.report import name_of

    axes.plot(
        getattr(report, speed),
        report.flash_bytes,
        linestyle="none",
        marker="*" if is_winner else "o",
        markersize=14 if is_winner else 7,
        color=colour,
        fillstyle="full" if report.pareto else "none",
        label=name_of(report).replace("$", r"\$"),  # else it begins a formula
    )
