"""Lays out what a run through a debug probe has measured."""

from __future__ import annotations

from collections.abc import Iterator

from rich import box
from rich.console import RenderableType
from rich.text import Text

from tinymlaas.client.reports.render.table import UncutTable
from tinymlaas.contract.module.measurement import CodePlace, Measurement

_PLACES = {
    CodePlace.RAM: "RAM at {:#x}, so without the flash's wait states (--flash includes them)",
    CodePlace.FLASH: "flash at {:#x}",
}


def measurement_rows(measurement: Measurement, cycles: int | None) -> Iterator[tuple[str, str]]:
    """Yield (label, text) rows for the details of a measurement of `cycles` per inference."""
    if measurement.min_cycles != measurement.max_cycles:
        doubt = " (unsteady)" if measurement.unsteady else ""
        yield (
            "all samples",
            f"{measurement.min_cycles:,} to {measurement.max_cycles:,} cycles{doubt}",
        )
    if measurement.first_run_cycles is not None:
        yield "first run", f"{measurement.first_run_cycles:,} cycles, with cold caches"
    yield "ran from", _PLACES[measurement.place].format(measurement.address or 0)
    if measurement.unsteady:
        yield "model", "modelled cycles are not compared, since repeated runs took different times"
    elif measurement.modelled_cycles is not None and cycles:
        error = _format_prediction_error(measurement.modelled_cycles, cycles)
        caveat = "; only a run from flash can calibrate the modelled time" * (
            measurement.place is CodePlace.RAM
        )
        yield (
            "model",
            f"{measurement.modelled_cycles:,} cycles ({error} against the measured ones){caveat}",
        )
    elif cycles:
        yield "model", "not compared: name the board with --board"


def layer_cycles_table(measurement: Measurement, cycles: int | None) -> Iterator[RenderableType]:
    """Yield a table of each layer's cycles measured on a board, and their sum, if timed."""
    if not measurement.layers:
        return
    table = UncutTable(box=box.SIMPLE_HEAD, pad_edge=False, collapse_padding=True)
    table.add_column("layer", overflow="fold")
    for heading in ("measured", "share", "modelled", "model's error"):
        table.add_column(heading, justify="right", no_wrap=True)
    total = sum(layer.cycles for layer in measurement.layers)
    for layer in measurement.layers:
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
