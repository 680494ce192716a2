"""Shows the result of `tinymlaas compress`, and what a compression did to each layer.

A `Form` is one compressed variant of the model. The report's `written` form is the one that was
saved, and its `plain` form has all channels and 8 bits.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Iterator
from pathlib import Path

from rich import box
from rich.console import RenderableType
from rich.text import Text

from tinymlaas.client.reports.quantisation import lead_with_error, worst_class_rows
from tinymlaas.client.reports.render.evaluation_table import evaluation_table
from tinymlaas.client.reports.render.table import UncutTable
from tinymlaas.client.reports.report_text import (
    LAYER_COLUMNS,
    best_candidate,
    format_in_millions,
    layer_cells,
)
from tinymlaas.contract.compiler_names import NATIVE, PACKED
from tinymlaas.contract.module.compressed_modules import loss_text
from tinymlaas.contract.module.compression import CompressionReport, Form, Goal, LayerChange
from tinymlaas.contract.results.report import CompileResult, name_of
from tinymlaas.data.evaluate.text import describe_assumed_meanings


def distinct_variants(report: CompressionReport) -> list[Form]:
    """Return each variant of the compressed model once, the largest in flash first."""
    plain = [report.plain] if report.plain and report.plain != report.written else []
    return sorted((*plain, report.written, *report.others), key=lambda form: -form.flash_bytes)


def report_tables(report: CompressionReport) -> Iterator[RenderableType]:
    """Yield the tables of `compress`: the written model's layers, all variants, the evaluation."""
    yield layer_changes_table(report.written.name, report.written.layers)
    title = Text(f"Forms, as estimated for {report.board}")
    table = UncutTable(title=title, title_justify="left", box=box.SIMPLE_HEAD, pad_edge=False)
    table.add_column("form")
    for heading in ("flash B", "RAM B", "cycles", "fits", "loss", "95% confidence"):
        table.add_column(heading, justify="right")
    for form in distinct_variants(report):
        loss = form.loss
        cells = (
            f"{form.name} *" if form == report.written else form.name,
            *(f"{form.flash_bytes:,}", f"{form.ram_bytes:,}", format_in_millions(form.cycles)),
            "yes" if form.fits else "no",
            *((f"{loss.value:.2%}", f"{loss.low:.2%} to {loss.high:.2%}") if loss else ("–", "–")),
        )
        table.add_row(*map(Text, cells))
    yield table
    if (loss := report.written.loss) is not None and loss.evaluation is not None:
        yield evaluation_table(loss.evaluation, "compressed")


def summary_rows(report: CompressionReport) -> Iterator[tuple[str, str]]:
    """Yield labelled lines on the written compressed model: its file, loss and accuracy."""
    yield "written", f"{report.model} (*)"
    if (loss := report.written.loss) is not None:
        if loss.evaluation is not None and (assumed := describe_assumed_meanings(loss.evaluation)):
            yield "assumed", assumed
        yield "loss", f"{lead_with_error(loss_text(loss), loss.evaluation)}, run by {report.judge}"
        yield from worst_class_rows(loss.evaluation)
        if loss.accuracy is not None and loss.original_accuracy is not None:
            yield "accuracy", f"{loss.accuracy:.2%}; the original has {loss.original_accuracy:.2%}"


def suggest_compile_command(report: CompressionReport, goal: Goal, board: str) -> str:
    """Return the command that compiles the compressed model, which gives its true sizes."""
    words = ["tinymlaas", "compile", report.model, "--board", board]
    options = report.written.options
    limits = {"flash": goal.flash_bytes, "ram": goal.ram_bytes, "instructions": goal.instructions}
    for name, limit in limits.items():
        if limit is not None and report.written.fits:
            words += [f"--max-{name}", str(limit)]
    words += ["--compiler", NATIVE]
    if options["objective"] != "latency":
        words += ["--objective", options["objective"]]
    # If the estimate assumed packed weights, the command must ask for them.
    for name, value in PACKED.items() & options.items():
        words += ["--option", f"{name}={value}"]
    return shlex.join(words)


def describe_saved(form: Form, path: Path) -> str:
    """Describe the best compressed model so far, which is saved when the user stops `compress`."""
    loss = f"; loss: {loss_text(form.loss)}" if form.loss else ""
    fits = "" if form.fits else ", which does not fit"
    return f"the best so far is in {path}: about {form.flash_bytes:,} B of flash{fits}{loss}"


def best_variant_layer_table(result: CompileResult) -> Iterator[RenderableType]:
    """Yield the layer table of the compressed model that won or came closest, if there is one."""
    report = best_candidate(result)
    if report is not None and report.compression is not None:
        yield layer_changes_table(name_of(report), report.compression.layers)


def layer_changes_table(name: str, layers: Iterable[LayerChange]) -> RenderableType:
    """Return a table of how compression changed each layer of the model variant `name`."""
    title = Text(f"Layers of the compressed model '{name}'")
    table = UncutTable(title=title, title_justify="left", box=box.SIMPLE_HEAD, pad_edge=False)
    # Columns 1 to 3 hold numbers: channels, weights and bits.
    for number, heading in enumerate(LAYER_COLUMNS):
        table.add_column(heading, justify="right" if 0 < number < 4 else "left", overflow="fold")
    for layer in layers:
        table.add_row(*map(Text, layer_cells(layer)))
    return table
