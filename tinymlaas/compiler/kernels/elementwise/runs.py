"""Splits an operation with broadcasting into runs in which all operands are contiguous.

It is for vector kernels. A *run* is the adjacent elements that one call of the vector code
computes.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Literal

from tinymlaas.compiler import strides
from tinymlaas.compiler.kernels.common.code import Body
from tinymlaas.compiler.kernels.common.pack import round_up
from tinymlaas.compiler.kernels.common.templates import render_body
from tinymlaas.contract.tensors import DType

_MIN_VECTORS = 4  # in a run; up to two vectors' elements at the ends are computed in plain C
_MIN_LAST_VECTORS = 2  # the last run then holds a whole vector at any address
_LONG_RUN = 256  # elements; for a run this long, the call takes only a twentieth of the time
_MAX_COPY_BYTES = 1024
# The cycles of a call, of its ends in plain C, and of copying a byte.
_CALL_CYCLES = 70
_ENDS_CYCLES = 400
_COPY_CYCLES = 1
Repetition = Literal["none", "scalar", "row", "column"]
# By whether an operand advances from row to row, and within a row.
_REPETITIONS: dict[tuple[bool, bool], Repetition] = {
    (True, True): "none",
    (False, False): "scalar",
    (False, True): "row",
    (True, False): "column",
}


@dataclass(frozen=True)
class BroadcastRuns:
    """Loops around a block of results, in which operands may repeat.

    Attributes:
        dtype: The type of the elements.
        lanes: The elements that the vector code computes at a time.
        outer: The counts of the loops.
        steps: Each operand's strides in those loops.
        size: The elements of a block.
        kinds: For each operand, what repeats: a scalar, a row of `period` elements, or a column
            whose elements each repeat `period` times.
        length: The elements of a run, for which the operands that repeat are copied to scratch.
    """

    dtype: DType
    lanes: int
    outer: strides.Shape
    steps: tuple[strides.Shape, ...]
    size: int
    kinds: tuple[Repetition, ...]
    period: int = 1
    length: int = 0

    @property
    def copies(self) -> list[int]:
        """The positions of the operands that repeat."""
        return [position for position, kind in enumerate(self.kinds) if kind != "none"]

    @property
    def copy_bytes(self) -> int:
        """The distance between two copies in scratch."""
        return round_up(self.length * self.dtype.itemsize, 4)

    @property
    def scratch_bytes(self) -> int:
        """The bytes of all copies."""
        last_bytes = self.length * self.dtype.itemsize
        return self.copy_bytes * (len(self.copies) - 1) + last_bytes

    @property
    def has_whole_vectors(self) -> bool:
        """Whether no run has a remainder."""
        return self.size % self.lanes == self.length % self.lanes == 0

    def call_on_each(self, routine: str, arguments: str) -> Body:
        """Return C that calls ``routine(operand, …, result, count<arguments>)`` for each run."""
        template = "elementwise/fast_runs.c.j2"
        return render_body(template, runs=self, routine=routine, arguments=arguments)


def find_broadcast_runs(
    shape: strides.Shape, operand_strides: tuple[strides.Shape, ...], dtype: DType, lanes: int
) -> BroadcastRuns | None:
    """Return the runs of an operation, without their length; None if they would be too short."""
    counts, steps = strides.merge(shape, *operand_strides)
    # Along the last axis, an operand is contiguous (1) or broadcast (0).
    last_strides = {step[-1] for step in steps if step}
    if last_strides not in ({0, 1}, {1}):
        return None
    width = counts[-1]
    kinds = tuple(_REPETITIONS[bool(step[-1]), bool(step[-1])] for step in steps)
    outer_steps = tuple(step[:-1] for step in steps)
    runs = BroadcastRuns(dtype, lanes, counts[:-1], outer_steps, width, kinds)
    # Short rows are joined if an operand is contiguous in the last two axes.
    planes = {step[-2:] for step in steps}
    if width < _LONG_RUN and (width, 1) in planes <= {(width, 1), (0, 1), (1, 0), (0, 0)}:
        runs = replace(
            runs,
            outer=counts[:-2],
            steps=tuple(step[:-2] for step in steps),
            size=counts[-2] * width,
            kinds=tuple(_REPETITIONS[bool(step[-2]), bool(step[-1])] for step in steps),
            period=width,
        )
    return runs if runs.size >= _MIN_VECTORS * lanes else None


def choose_run_length(runs: BroadcastRuns, max_bytes: int) -> BroadcastRuns | None:
    """Return `runs` with their fastest length within `max_bytes` of scratch; None if none fits."""
    if not runs.copies:
        return runs

    def estimate_cycles(option: BroadcastRuns) -> int:
        call = _CALL_CYCLES + (_ENDS_CYCLES if option.length % runs.lanes else 0)
        return -(-runs.size // option.length) * call + _COPY_CYCLES * option.scratch_bytes

    # A run has whole periods, and must not leave a last run that is too short for a vector.
    max_length = min(runs.size, _MAX_COPY_BYTES // runs.dtype.itemsize)
    options = (
        replace(runs, length=length)
        for length in range(runs.period, max_length + 1, runs.period)
        if length >= _MIN_VECTORS * runs.lanes
        and not 0 < runs.size % length < _MIN_LAST_VECTORS * runs.lanes
    )
    fitting = (option for option in options if option.scratch_bytes <= max_bytes)
    return min(fitting, key=estimate_cycles, default=None)
