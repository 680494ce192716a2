"""Tells the user if layers that lack a fast kernel take much of a module's time."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence

from tinymlaas.contract.codes import Code
from tinymlaas.contract.module.timing import LayerWork, ModuleWork

_MAX_QUIET_SHARE = 1 / 4  # of the cycles; up to this share, only the profile names such layers
_MAX_REASONS = 2
_MAX_LAYERS = 3  # for each reason


def slow_layer_notes(work: ModuleWork | None) -> Iterator[str]:
    """Yield a note with the slowest such layers and their reasons, if they take over a quarter.

    A build does not know the board, so the share is of the core's cycles without waits for memory.
    """
    if work is None:
        return
    slow_layers = [layer for layer in work.layers if layer.why_slow]
    total_cycles = work.total.cycles + work.total.accelerator_cycles
    if _count_cycles(slow_layers) <= _MAX_QUIET_SHARE * total_cycles:
        return
    by_reason = defaultdict[str, list[LayerWork]](list)
    for layer in sorted(slow_layers, key=lambda layer: -layer.work.cycles):
        by_reason[layer.why_slow].append(layer)
    groups = sorted(by_reason.values(), key=_count_cycles, reverse=True)
    phrases = [f"{_name_layers(group)} ({group[0].why_slow})" for group in groups[:_MAX_REASONS]]
    if unnamed_count := sum(map(len, groups[_MAX_REASONS:])):
        phrases.append(f"{unnamed_count} more for other reasons")
    share = _count_cycles(slow_layers) / total_cycles
    yield Code.SLOW_LAYERS(share=share, layers="; ".join(phrases))


def _count_cycles(layers: Sequence[LayerWork]) -> int:
    return sum(layer.work.cycles for layer in layers)


def _name_layers(layers: Sequence[LayerWork]) -> str:
    names = ", ".join(layer.operator for layer in layers[:_MAX_LAYERS])
    return f"{names} and {len(layers) - _MAX_LAYERS} more" if layers[_MAX_LAYERS:] else names
