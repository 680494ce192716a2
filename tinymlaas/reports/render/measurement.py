"""Lays out what a run through a debug probe has measured."""

from __future__ import annotations

from collections.abc import Iterator

from rich import box
from rich.console import RenderableType
from rich.text import Text

from tinymlaas.contract.module.measurement import CodePlace, Measurement
from tinymlaas.reports.render.table import Table

_PLACES = {
    CodePlace.RAM: "RAM at {:#x}, so without the flash's wait states (--flash includes them)",
    CodePlace.FLASH: "flash at {:#x}",
}


def measurement_rows(found: Measurement, cycles: int | None) -> Iterator[tuple[str, str]]:
    """Yield (label, text) rows for the details of a measurement of `cycles` per inference."""
    if found.min_cycles != found.max_cycles:
        doubt = " (unsteady)" if found.unsteady else ""
        yield "all samples", f"{found.min_cycles:,} to {found.max_cycles:,} cycles{doubt}"
    if found.first_run_cycles is not None:
        yield "first run", f"{found.first_run_cycles:,} cycles, with cold caches"
    yield "ran from", _PLACES[found.place].format(found.address or 0)
    if found.unsteady:
        yield "model", "modelled cycles are not compared, since repeated runs took different times"
    elif found.modelled_cycles is not None and cycles:
        error = _format_prediction_error(found.modelled_cycles, cycles)
        caveat = "; only a run from flash can calibrate the modelled time" * (
            found.place is CodePlace.RAM
        )
        yield (
            "model",
            f"{found.modelled_cycles:,} cycles ({error} against the measured ones){caveat}",
        )
    elif cycles:
        yield "model", "not compared: name the board with --board"


def layer_cycles_table(found: Measurement, cycles: int | None) -> Iterator[RenderableType]:
    """Yield a table of each layer's cycles measured on a board, and their sum, if timed."""
    if not found.layers:
        return
    table = Table(box=box.SIMPLE_HEAD, pad_edge=False, collapse_padding=True)
    table.add_column("layer", overflow="fold")
    for heading in ("measured", "share", "modelled", "model's error"):
        table.add_column(heading, justify="right", no_wrap=True)
    total = sum(layer.cycles for layer in found.layers)
    for layer in found.layers:
        modelled = layer.modelled_cycles
        table.add_row(
            Text(layer.operator),
            f"{layer.cycles:,}",
            f"{layer.cycles / max(total, 1):.0%}",
            *(
                ("–", "–")
                if modelled is None
                else (f"{modelled:,}", _format_prediction_error(modelled, layer.cycles))
            ),
        )
    yield table
    yield Text(f"the layers add up to {total:,} of {cycles:,} cycles")


def _format_prediction_error(modelled: int, measured: int) -> str:
    return f"{modelled / measured - 1:+.1%}" if measured else "–"
