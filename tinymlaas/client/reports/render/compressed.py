"""Shows what a compression did to each layer."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from rich import box
from rich.console import RenderableType
from rich.text import Text

from tinymlaas.client.reports import report_text
from tinymlaas.client.reports.render.table import UncutTable
from tinymlaas.contract.module.compression import LayerChange
from tinymlaas.contract.results.report import CompileResult, name_of


def best_variant_layer_table(result: CompileResult) -> Iterator[RenderableType]:
    """Yield the layer table of the compressed model that won or came closest, if there is one."""
    report = report_text.best_candidate(result)
    if report is not None and report.compression is not None:
        yield layer_changes_table(name_of(report), report.compression.layers)


def layer_changes_table(name: str, layers: Iterable[LayerChange]) -> RenderableType:
    """Return a table of how compression changed each layer of the model variant `name`."""
    title = Text(f"Layers of the compressed model '{name}'")
    table = UncutTable(title=title, title_justify="left", box=box.SIMPLE_HEAD, pad_edge=False)
    # Columns 1 to 3 hold numbers: channels, weights and bits.
    for number, heading in enumerate(report_text.LAYER_COLUMNS):
        table.add_column(heading, justify="right" if 0 < number < 4 else "left", overflow="fold")
    for layer in layers:
        table.add_row(*map(Text, report_text.layer_cells(layer)))
    return table
