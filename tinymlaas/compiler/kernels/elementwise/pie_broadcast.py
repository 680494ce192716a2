"""Splits an operation with broadcasting into runs in which both operands are contiguous.

It is for the ESP32-S3's vector unit. A *run* is the adjacent elements that one call of the vector
code computes.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Literal

from tinymlaas.compiler import strides
from tinymlaas.compiler.layers import ElementwiseLayer
from tinymlaas.compiler.packers.pie import VECTOR_BYTES

MIN_RUN = 4 * VECTOR_BYTES  # up to 30 elements at the ends are computed in plain C
_MIN_LAST_RUN = 2 * VECTOR_BYTES  # it holds a whole vector at any address
_LONG_RUN = 256  # elements; for a run this long, the call takes only a twentieth of the time
_MAX_COPY_BYTES = 1024
# The cycles of a call, of its ends in plain C, and of copying a byte.
_CALL_CYCLES = 70
_ENDS_CYCLES = 400
_COPY_CYCLES = 1


@dataclass(frozen=True)
class BroadcastRuns:
    """Loops around a block of results in which at most one operand repeats.

    Attributes:
        outer: The counts of the loops.
        steps: Each operand's strides in those loops.
        size: The elements of a block.
        kind: What repeats: a scalar, a row of `period` elements, or a column whose elements each
            repeat `period` times.
        operand: The position of the operand that repeats.
        length: The elements of a run, for which that operand is copied to scratch.
    """

    outer: strides.Shape
    steps: tuple[strides.Shape, ...]
    size: int
    kind: Literal["none", "scalar", "row", "column"] = "none"
    operand: int = 0
    period: int = 1
    length: int = 0


def find_broadcast_runs(layer: ElementwiseLayer) -> BroadcastRuns | None:
    """Return the runs of `layer`, without their length; None if they would be too short."""
    counts, steps = strides.merge(layer.shape, *layer.strides)
    # The operands' strides along the last axis. One must be contiguous (1), and the other
    # contiguous or broadcast (0).
    last_strides = [step[-1] for step in steps if step]
    if sorted(last_strides) not in ([0, 1], [1, 1]):
        return None
    width = counts[-1]
    runs = BroadcastRuns(counts[:-1], tuple(step[:-1] for step in steps), width)
    if 0 in last_strides:
        runs = replace(runs, kind="scalar", operand=last_strides.index(0))
    # Short rows are joined if one operand is contiguous in the last two axes. The other must repeat
    # a row, with the strides (0, 1), or a column, with (1, 0).
    planes = [step[-2:] for step in steps]
    if width < _LONG_RUN and (width, 1) in planes:
        operand = 1 - planes.index((width, 1))
        if planes[operand] in ((0, 1), (1, 0)):
            runs = BroadcastRuns(
                outer=counts[:-2],
                steps=tuple(step[:-2] for step in steps),
                size=counts[-2] * width,
                kind="row" if last_strides[operand] else "column",
                operand=operand,
                period=width,
            )
    return runs if runs.size >= MIN_RUN else None


def choose_run_length(runs: BroadcastRuns, max_bytes: int) -> BroadcastRuns | None:
    """Return `runs` with their fastest length within `max_bytes` of scratch; None if none fits."""
    if runs.kind == "none":
        return runs

    def estimate_cycles(length: int) -> int:
        call = _CALL_CYCLES + (_ENDS_CYCLES if length % VECTOR_BYTES else 0)
        return -(-runs.size // length) * call + _COPY_CYCLES * length

    # A run has whole periods, and must not leave a last run that is too short for a vector.
    lengths = [
        length
        for length in range(
            runs.period, min(max_bytes, runs.size, _MAX_COPY_BYTES) + 1, runs.period
        )
        if length >= MIN_RUN and not 0 < runs.size % length < _MIN_LAST_RUN
    ]
    return replace(runs, length=min(lengths, key=estimate_cycles)) if lengths else None
