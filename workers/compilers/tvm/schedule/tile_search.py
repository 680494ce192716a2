"""Searches for the tile sizes and unrolling of a loop nest with the lowest estimated cost.

The search is exhaustive over tiles of at most two axes. A tile is a block of results that are
computed together in registers. A border tile is one in which a guard can fail; any other is "free".
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import replace
from itertools import combinations
from math import prod

from tinymlaas.workers.compilers.tvm.schedule.cost import estimate_tiling_cost
from tinymlaas.workers.compilers.tvm.schedule.machine import CpuModel
from tinymlaas.workers.compilers.tvm.schedule.nest import ReductionNest
from tinymlaas.workers.compilers.tvm.schedule.profile import NestProfile, profile_nest
from tinymlaas.workers.compilers.tvm.schedule.terms import Axis
from tinymlaas.workers.compilers.tvm.schedule.tiling import (
    GuardMap,
    Tiling,
    group_guards_by_axis,
    split_axis,
)

_TILE_SIZES = (1, 2, 3, 4, 5, 6, 8, 12, 16)  # results along one axis of a tile
_UNROLL_FACTORS = (1, 2, 4)  # of the innermost loop; a tiling's `step`
_MAX_UPDATES = 128  # of accumulators, in one iteration of the innermost loop
# A C compiler may reorder sums of integers, and runs out of registers if it has many to reorder.
_MAX_INTEGER_UPDATES = 32
_MAX_UNROLLED = 16  # points of all unrolled reduction axes together
_MAX_BORDER_TILES = 2  # with code of their own
_FINALISTS = 6  # the cheapest tilings, which also try the unroll factors


def best_tiling(nest: ReductionNest, machine: CpuModel) -> Tiling:
    """Return the cheapest tiling of `nest` for `machine`.

    Larger steps of the innermost loop only save loop overhead, so only the best tilings try them.
    """
    profile = profile_nest(nest, group_guards_by_axis(nest), machine)
    registers = machine.float_registers if profile.on_fpu else machine.int_registers
    ranked = _sort_by_cost(profile, _candidate_tilings(profile, registers), machine)[:_FINALISTS]
    stepped = (replace(t, step=n) for t in ranked for n in _candidate_unroll_factors(nest, t))
    return _sort_by_cost(profile, (t for t in stepped if _is_small_enough(nest, t)), machine)[0]


def _sort_by_cost(
    profile: NestProfile, tilings: Iterable[Tiling], machine: CpuModel
) -> list[Tiling]:
    """Return `tilings` by cost, the cheapest first. Equal ones keep their order."""
    priced = [(estimate_tiling_cost(profile, tiling, machine), tiling) for tiling in tilings]
    return [tiling for _, tiling in sorted(priced, key=lambda pair: pair[0])]


def _candidate_tilings(profile: NestProfile, registers: int) -> Iterator[Tiling]:
    """Yield every combination of unrolled axes, tile shape and treatment of the borders."""
    nest = profile.nest
    guards = profile.guards
    for unrolled in _candidate_unrolled_axes(nest):
        for tile in _candidate_tile_shapes(guards, registers):
            for fixed in _border_code_options(nest, Tiling(tile, unrolled), guards):
                tiling = Tiling(tile, unrolled, fixed_borders=fixed)
                if _is_small_enough(nest, tiling):
                    yield tiling


def _is_small_enough(nest: ReductionNest, tiling: Tiling) -> bool:
    """Return whether one iteration of the innermost loop updates few enough accumulators."""
    is_float = str(nest.acc.ty.dtype).startswith("float")
    updates = (
        prod(size for _, size in tiling.tile)
        * prod(axis.extent for axis in tiling.unrolled)
        * tiling.step
    )
    return updates <= (_MAX_UPDATES if is_float else _MAX_INTEGER_UPDATES)


def _candidate_tile_shapes(
    guards: GuardMap, registers: int
) -> Iterator[tuple[tuple[Axis, int], ...]]:
    """Yield tiles of up to two axes, as (axis, size), with no more results than `registers`."""
    yield ()
    for axis in guards.tileable:
        yield from (((axis, n),) for n in _TILE_SIZES if 1 < n <= min(axis.extent, registers))
    for pair in combinations(guards.tileable, 2):
        if all(guards.by_axis[axis] for axis in pair):
            continue  # at most one guarded axis, since the borders of two would multiply the code
        a, b = pair
        for n in _TILE_SIZES:
            for m in _TILE_SIZES:
                if 1 < n <= a.extent and 1 < m <= b.extent and n * m <= registers:
                    yield ((a, n), (b, m))


def _candidate_unrolled_axes(nest: ReductionNest) -> Iterator[tuple[Axis, ...]]:
    """Yield the sets of short reduction axes to unroll."""
    yield ()
    short = [axis for axis in nest.reduce if axis.extent <= _MAX_UNROLLED]
    for count in (1, 2):
        for axes in combinations(short, count):
            if prod(axis.extent for axis in axes) <= _MAX_UNROLLED:
                yield axes


def _candidate_unroll_factors(nest: ReductionNest, tiling: Tiling) -> Iterator[int]:
    """Yield the unroll factors to try for the innermost loop; only 1 if it tests for padding."""
    looped = tiling.looped_reduction_axes(nest)
    if not looped:
        yield 1
        return
    inner = looped[-1]
    guarded = any(inner.var in guard.variables for guard in nest.guards)
    yield from (n for n in _UNROLL_FACTORS if n == 1 or (not guarded and inner.extent % n == 0))


def _border_code_options(nest: ReductionNest, tiling: Tiling, guards: GuardMap) -> Iterator[bool]:
    """Yield the possible values of `fixed_borders` for `tiling`: none, one or both.

    With True, each border tile has code of its own, in which its guards are constants. All
    reduction axes in these guards must then be unrolled. With False, none of them may be.
    """
    guarded = [(axis, n) for axis, n in tiling.tile if guards.by_axis[axis]]
    if not guarded:
        yield False
        return
    (axis, size) = guarded[0]
    unrolled = {a.var for a in tiling.unrolled}
    on_axis = guards.by_axis[axis]
    if all(guard.variables - {axis.var} <= unrolled for guard in on_axis):
        fixed = Tiling(tiling.tile, tiling.unrolled, fixed_borders=True)
        pieces = split_axis(axis, size, fixed, guards)
        if sum(not piece.free for piece in pieces) <= _MAX_BORDER_TILES:
            yield True
    if not any(guard.variables & unrolled for guard in on_axis):
        yield False
