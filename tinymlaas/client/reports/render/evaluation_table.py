"""Shows an evaluation as a table, with the original's figures beside those of the smaller model."""

from __future__ import annotations

from rich import box
from rich.console import RenderableType
from rich.text import Text

from tinymlaas.client.reports.render.table import UncutTable
from tinymlaas.contract.models.evaluation import Evaluation
from tinymlaas.data.evaluate import text


def evaluation_table(evaluation: Evaluation, name: str = "module") -> RenderableType:
    """Return the table of all metrics; `name` is the heading of the evaluated model's column."""
    rows = list(text.metric_rows(evaluation))
    footnotes = "\n".join(text.footnotes(evaluation))
    table = UncutTable(
        title=Text("Evaluation, with 95% confidence intervals"),
        title_justify="left",
        caption=Text(footnotes) if footnotes else None,
        caption_justify="left",
        box=box.SIMPLE_HEAD,
        pad_edge=False,
    )
    table.add_column("metric", overflow="fold")
    compared = any(row.original for row in rows)
    for heading in ("original", name, "samples") if compared else (name, "samples"):
        table.add_column(Text(heading), justify="right")
    for row in rows:
        table.add_row(*map(Text, row if compared else (row.metric, row.module, row.samples)))
    return table
