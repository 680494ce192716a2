"""Lays out a module's layers: the error of each tensor against the reference."""

from __future__ import annotations

from collections.abc import Iterable

from rich import box
from rich.console import Group, RenderableType
from rich.text import Text

from tinymlaas.client.reports.render.table import UncutTable
from tinymlaas.client.reports.report_text import format_error
from tinymlaas.contract.module.manifest import LayerNumerics, Layers


def layer_table(rows: Iterable[LayerNumerics], comparison: Layers) -> RenderableType:
    """Return a table of each layer's error against the reference, in red if above tolerance."""
    table = UncutTable(box=box.SIMPLE_HEAD, pad_edge=False, collapse_padding=True)
    table.add_column("layer", justify="right")
    table.add_column("operator", no_wrap=True)
    table.add_column("tensor", overflow="fold")
    table.add_column("error", justify="right", no_wrap=True)
    for row in rows:
        numerics = row.numerics
        exceeds_tolerance = numerics.max_rel_error > numerics.tolerance
        error_text = format_error(numerics.max_rel_error, numerics.bit_exact)
        table.add_row(
            str(row.layer),
            row.operator,
            row.tensor,
            error_text,
            style="bold red" if exceeds_tolerance else "",
        )
    compared_text = (
        f"{comparison.compared} of the model's {comparison.tensors} tensors "
        "can be compared in the module"
    )
    return Group(
        table, Text(f"{compared_text}; {comparison.exact} match the reference bit for bit")
    )


def first_difference(comparison: Layers) -> str:
    """Name the first layer whose output differs from the reference, with its error."""
    # Prefer the first layer that differs by more than rounding explains.
    blamed = comparison.beyond or comparison.first
    if blamed is None:
        return "no layer differs"
    error = blamed.numerics.max_rel_error
    return f"layer {blamed.layer} {blamed.operator} {blamed.tensor!r}: {error:.2g} of its range"
