"""Lays out the table of a module's layers with their cycles and memory."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from rich import box
from rich.console import RenderableType
from rich.text import Text

from tinymlaas.client.reports.layer_times import describe_scaling, scale_to_stated_time
from tinymlaas.client.reports.render.table import UncutTable
from tinymlaas.client.reports.report_text import LAYER_PROFILE_COLUMNS, layer_profile_cells
from tinymlaas.contract.module.timing import LayerTime, ModuleProfile
from tinymlaas.contract.results.report import CandidateReport


def layer_times_table(layers: Sequence[LayerTime]) -> Iterator[RenderableType]:
    """Yield a table of each layer's measured time, and a line with their sum."""
    table = UncutTable(box=box.SIMPLE_HEAD, pad_edge=False, collapse_padding=True)
    table.add_column("layer", overflow="fold")
    for heading in ("µs", "share"):
        table.add_column(heading, justify="right", no_wrap=True)
    total = max(sum(layer.nanoseconds for layer in layers), 1)
    for layer in layers:
        cells = f"{layer.nanoseconds / 1e3:,.1f}", f"{layer.nanoseconds / total:.0%}"
        table.add_row(_label_layer(layer.operator, layer.why_slow), *cells)
    yield table
    yield Text(f"{total / 1e3:,.1f} µs on this machine: the sum of each layer's shortest time")
    # A row such as "Conv 0 to Relu 1" begins with the same operator as "Conv 0".
    if len({layer.operator.partition(" to ")[0] for layer in layers}) < len(layers):
        yield Text("An operator has a row for each of its steps, such as transposing its input")


def layer_profile_table(traced: ModuleProfile, winner: CandidateReport) -> Iterator[RenderableType]:
    """Yield a table of each layer's cycles, flash and RAM, and a line with the total cycles."""
    profile = scale_to_stated_time(traced, winner)
    table = UncutTable(box=box.SIMPLE_HEAD, pad_edge=False, collapse_padding=True)
    table.add_column("layer", overflow="fold")
    for heading in LAYER_PROFILE_COLUMNS:
        table.add_column(heading, justify="right", no_wrap=True)
    total_cycles = max(profile.cycles, 1)
    for layer in profile.layers:
        label = _label_layer(layer.operator, layer.why_slow)
        table.add_row(label, *layer_profile_cells(layer, profile))
    yield table
    yield Text(
        f"{profile.cycles:,} cycles on {profile.board}, {profile.level}; "
        f"{profile.wait_cycles / total_cycles:.0%} of them wait for memory"
    )
    if scaling := describe_scaling(traced, winner):
        yield Text(scaling)


def _label_layer(operator: str, why_slow: str) -> Text:
    label = Text(operator)
    if why_slow:
        label.append(f"\n{why_slow}", style="yellow")
    return label
