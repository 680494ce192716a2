"""Estimates the instructions of a tiling from its loads, operations and loops.

The counts are those of simple code for an in-order core: one instruction for a load with a constant
offset, one for a multiply-add, one to advance each pointer, two to close a loop.

A tile is a block of results that are computed together, each in an accumulator register.

Over all kinds of tile, the cost is

    sum(runs × (instructions once + unpadded share × instructions in the loop))
    + code price × instructions of code

The unpadded share is the fraction of updates that are not skipped as padding. A segment is a run of
equal tiles along one axis. An access's `coefs` are its strides, or None if it is not affine.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache
from itertools import product
from math import prod

from tinymlaas.workers.compilers.tvm.schedule.machine import CpuModel
from tinymlaas.workers.compilers.tvm.schedule.profile import Access, NestProfile
from tinymlaas.workers.compilers.tvm.schedule.terms import Axis
from tinymlaas.workers.compilers.tvm.schedule.tiling import Tiling, split_axis

_TILE_SETUP_INSTRUCTIONS = 8
_OUTER_LOOP_INSTRUCTIONS = 6
_CLOSE_LOOP_INSTRUCTIONS = 2


def estimate_tiling_cost(profile: NestProfile, tiling: Tiling, machine: CpuModel) -> float:
    """Return the estimated cost of `tiling`: the executed instructions, plus a price for its code.

    Infinite if the tile's accumulators and operands do not fit the registers.
    """
    segments_by_axis = [
        split_axis(axis, size, tiling, profile.guards) for axis, size in tiling.tile
    ]
    tiled = {axis for axis, _ in tiling.tile}
    untiled_iterations = prod(axis.extent for axis in profile.nest.spatial if axis not in tiled)
    executed = code = 0.0
    bodies: dict[tuple[int, ...], _TileCost] = {}
    for choice in product(*segments_by_axis):
        sizes = tuple(segment.size for segment in choice)
        if sizes not in bodies:
            bodies[sizes] = _TileCost(profile, tiling, machine, sizes)
        body = bodies[sizes]
        if not body.fits:
            return float("inf")
        runs = untiled_iterations * prod(segment.count for segment in choice)
        tile = zip(tiling.tile, choice, strict=True)
        unpadded_share = prod(
            profile.unpadded_fraction(axis, segment) for (axis, _), segment in tile
        )
        executed += runs * (body.once + unpadded_share * body.repeated)
        code += body.code
    return executed + machine.code_price * code


class _TileCost:
    """The estimated instruction counts for one loop tile: run `once`, and `repeated` in loops.

    `code` is the number of instructions in the tile's code. `fits` says whether its accumulators
    and operands fit the registers. `sizes` has its points along each tiled axis.
    """

    def __init__(
        self, profile: NestProfile, tiling: Tiling, machine: CpuModel, sizes: Sequence[int]
    ) -> None:
        """Count the instructions of one tile with these `sizes`."""
        # One iteration of the innermost loop. It handles `tiling.step` values of that loop's axis.
        looped = tiling.looped_reduction_axes(profile.nest)
        results = prod(sizes)
        spans = _axis_spans_per_iteration(profile, tiling, sizes, looped)
        loads = [_count_distinct_loads(access, spans) for access in profile.operands]
        pointers = sum(_count_pointers(access, spans, machine) for access in profile.operands)
        updates = results * prod(axis.extent for axis in tiling.unrolled) * tiling.step
        body = sum(loads) + updates * profile.operation
        loop_overhead = _CLOSE_LOOP_INSTRUCTIONS + pointers if looped else 0
        # How often the innermost loop's body runs, and how often the loops around it advance.
        inner_iterations = prod(axis.extent for axis in looped) // tiling.step
        outer_iterations = sum(prod(a.extent for a in looped[:n]) for n in range(1, len(looped)))
        # After the loops, each result is finished and stored.
        write_back = results * profile.result_work
        write_back += sum(_count_distinct_loads(access, spans) for access in profile.result_loads)
        # `results` counts the instructions that set the accumulators to their first value.
        self.code = (
            body + loop_overhead + results + write_back + _OUTER_LOOP_INSTRUCTIONS * len(looped)
        )
        self.repeated = inner_iterations * (body + loop_overhead)
        self.once = (
            outer_iterations * (_OUTER_LOOP_INSTRUCTIONS + pointers)
            + results
            + write_back
            + _TILE_SETUP_INSTRUCTIONS
            + pointers
        )
        # The operand with most values passes through one register; all values of the others stay.
        operand_registers = (sum(loads) - max(loads, default=0)) // tiling.step + (
            1 if loads else 0
        )
        # Without an FPU, pointers and a loop counter share the registers. One result always fits.
        if profile.on_fpu:
            self.fits = results + operand_registers <= machine.float_registers
        else:
            self.fits = (
                results == 1 or results + operand_registers + pointers + 1 <= machine.int_registers
            )


def _axis_spans_per_iteration(
    profile: NestProfile, tiling: Tiling, sizes: Sequence[int], looped: Sequence[Axis]
) -> tuple[int, ...]:
    """Return how many values of each loop axis one iteration of the innermost loop covers."""
    covered = {axis: size for (axis, _), size in zip(tiling.tile, sizes, strict=True)}
    covered |= {axis: axis.extent for axis in tiling.unrolled}
    if looped:
        covered[looped[-1]] = tiling.step
    return tuple(covered.get(axis, 1) for axis in profile.axes)


def _count_distinct_loads(access: Access, spans: tuple[int, ...]) -> int:
    """Return how many distinct tensor elements one iteration of the innermost loop loads."""
    return prod(spans) if access.coefs is None else len(_tile_access_offsets(access.coefs, spans))


def _count_pointers(access: Access, spans: tuple[int, ...], machine: CpuModel) -> int:
    """Return how many pointer registers a tile's loads need, given the range of load offsets."""
    if access.coefs is None:
        return 1
    max_offset = (machine.float_reach if access.on_fpu else machine.int_reach) // access.itemsize
    count = 0
    # Greedily, a new pointer begins at the first offset that the previous one cannot reach.
    end = None
    for offset in _tile_access_offsets(access.coefs, spans):
        if end is None or offset >= end:
            count = count + 1
            end = offset + max_offset
    return count


@lru_cache(maxsize=4096)
def _tile_access_offsets(coefs: tuple[int, ...], spans: tuple[int, ...]) -> tuple[int, ...]:
    """Return the sorted, distinct memory offsets that an affine access reaches within a tile."""
    values = {0}
    for coef, span in zip(coefs, spans, strict=True):
        if coef and span > 1:
            values = {value + coef * i for value in values for i in range(span)}
    return tuple(sorted(values))
