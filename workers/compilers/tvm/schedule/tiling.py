"""The tiling of a reduction's loop nest, and the segments that its axes are split into.

Spatial axes run over the results, and reduction axes over the terms of one result. A tile is a
block of results that are computed together, and a segment is a run of equal tiles. A guard is a
test for padding; its `form` is the affine expression that must be ≥ 0, if there is one.
"""

from __future__ import annotations

from dataclasses import dataclass

from tinymlaas.workers.compilers.tvm.schedule.nest import LoopGuard, ReductionNest
from tinymlaas.workers.compilers.tvm.schedule.segments import Segment, safe_range, split_loop
from tinymlaas.workers.compilers.tvm.schedule.terms import Axis


@dataclass(frozen=True)
class Tiling:
    """A schedule for a loop nest: which axes are tiled, and which are unrolled.

    `tile` holds the spatial axes with several points computed at once, and the number of points.
    `unrolled` are the innermost reduction axes, which have no loop. One iteration handles `step`
    points of the innermost reduction axis with a loop. With `fixed_borders`, each tile that touches
    the padding has code of its own; otherwise the borders are computed point by point.
    """

    tile: tuple[tuple[Axis, int], ...] = ()
    unrolled: tuple[Axis, ...] = ()
    step: int = 1
    fixed_borders: bool = False

    def looped_reduction_axes(self, nest: ReductionNest) -> tuple[Axis, ...]:
        """Return the reduction axes that have a loop, outermost first."""
        return tuple(axis for axis in nest.reduce if axis not in self.unrolled)


@dataclass(frozen=True)
class GuardMap:
    """A loop nest's padding conditions by spatial axis, and the axes that may be tiled.

    `free` has, for each such axis, the range in which none of its conditions can fail.
    """

    by_axis: dict[Axis, tuple[LoopGuard, ...]]
    tileable: tuple[Axis, ...]
    free: dict[Axis, range]


def group_guards_by_axis(nest: ReductionNest) -> GuardMap:
    """Group a loop nest's padding conditions (guards) by spatial axis.

    An axis may be tiled if every guard on it is affine and has no other spatial axis in it.
    """
    by_axis: dict[Axis, tuple[LoopGuard, ...]] = {}
    tileable: list[Axis] = []
    free: dict[Axis, range] = {}
    reduced = {axis.var for axis in nest.reduce}
    for axis in nest.spatial:
        guards = tuple(g for g in nest.guards if axis.var in g.variables)
        by_axis[axis] = guards
        if all(g.form is not None and g.variables <= {axis.var} | reduced for g in guards):
            tileable.append(axis)
            free[axis] = safe_range(axis.var, axis.extent, guards, nest.extents)
    return GuardMap(by_axis, tuple(tileable), free)


def split_axis(axis: Axis, size: int, tiling: Tiling, guards: GuardMap) -> list[Segment]:
    """Split a tiled loop `axis` into runs of tiles, with the padded borders kept separate."""
    fixed = tiling.fixed_borders and bool(guards.by_axis[axis])
    return split_loop(axis.extent, size, guards.free[axis], fixed_borders=fixed)


def can_become_loop_bounds(guard: LoopGuard, axis: Axis, nest: ReductionNest) -> bool:
    """Return whether a padding test (`guard`) can become the bounds of the loop over `axis`.

    It may contain no other reduction axis, and this one only with a slope of ±1. Otherwise a
    quotient in the bounds would become part of indices, and FlattenBuffer computes some of those
    wrongly.
    """
    if guard.form is None or abs(guard.form.coefs.get(axis.var, 0)) != 1:
        return False
    return not any(other.var in guard.variables for other in nest.reduce if other is not axis)
