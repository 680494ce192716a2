"""Writes a tiled nest as TIR loops, with accumulators in local variables and padding in bounds.

A tile is a block of results, its "points", that are computed together. A point maps each spatial
loop variable to an expression, and `corner` is a tile's first point. A "cell" is the buffer and the
indices of one point's accumulator. A segment is a run of equal tiles along one axis, and is `free`
if no guard can fail in it.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import product
from typing import Any

import tvm_ffi
from tvm import tirx

from tinymlaas.workers.compilers.tvm.schedule.nest import LoopGuard, ReductionNest
from tinymlaas.workers.compilers.tvm.schedule.segments import Segment
from tinymlaas.workers.compilers.tvm.schedule.terms import Axis, Expr, const, substitute
from tinymlaas.workers.compilers.tvm.schedule.tiling import (
    GuardMap,
    Tiling,
    can_become_loop_bounds,
    group_guards_by_axis,
    split_axis,
)

Statements = list[Any]


def emit(nest: ReductionNest, tiling: Tiling) -> Any:
    """Generate the TIR loops that compute a loop `nest` with the given `tiling`."""
    guards = group_guards_by_axis(nest)
    tiled = {axis for axis, _ in tiling.tile}
    outer = [axis for axis in nest.spatial if axis not in tiled]
    corner: dict[Any, Expr] = {axis.var: axis.var for axis in outer}
    body = make_sequence(_tile_loops(nest, tiling, guards, corner, ()))
    for axis in reversed(outer):
        body = for_loop(axis.var, const(0, axis.var), const(axis.extent, axis.var), body)
    return body


def _tile_loops(
    nest: ReductionNest,
    tiling: Tiling,
    guards: GuardMap,
    corner: dict[Any, Expr],
    outer_segments: tuple[Segment, ...],
) -> Statements:
    """Return the loops over the tiles of the next tiled axis, and all within them."""
    if len(outer_segments) == len(tiling.tile):
        return _TileEmitter(nest, tiling, corner, outer_segments).statements()
    axis, size = tiling.tile[len(outer_segments)]
    loops: Statements = []
    for segment in split_axis(axis, size, tiling, guards):
        start = const(segment.start, axis.var)
        count = const(segment.count, axis.var)
        if segment.count == 1:
            tile_corner = {**corner, axis.var: start}
            loops += _tile_loops(nest, tiling, guards, tile_corner, (*outer_segments, segment))
            continue
        tile = Axis.like(f"{axis.var.name}_t", segment.count, axis.var)
        base = tile.var * const(segment.stride, axis.var) + start
        inner = _tile_loops(
            nest, tiling, guards, {**corner, axis.var: base}, (*outer_segments, segment)
        )
        loops.append(for_loop(tile.var, const(0, axis.var), count, make_sequence(inner)))
    return loops


@dataclass(frozen=True)
class _TileEmitter:
    """Generates the TIR for one loop tile; `corner` is its first point on each spatial axis."""

    nest: ReductionNest
    tiling: Tiling
    corner: dict[Any, Expr]
    segments: tuple[Segment, ...]

    def statements(self) -> Statements:
        """Return the tile's code: set the accumulators, run the reduction, store the results."""
        nest = self.nest
        points = list(self._tile_points())
        dtype = str(nest.acc.ty.dtype)
        acc = tirx.decl_buffer((len(points),), dtype, name="acc", scope="local")
        cells = [(acc, [tirx.IntImm("int32", n)]) for n in range(len(points))]
        initial_stores = [
            _store(c, substitute(nest.init, p)) for c, p in zip(cells, points, strict=True)
        ]
        result_stores = []
        for cell, point in zip(cells, points, strict=True):
            substitutions = {**point, nest.acc: tirx.BufferLoad(*cell)}
            indices = [substitute(index, point) for index in nest.indices]
            result_stores.append(
                _store((nest.out, indices), substitute(nest.result, substitutions))
            )
        return [
            tirx.AllocBuffer(acc),
            *initial_stores,
            *self._emit_reduction_loops(cells, points),
            *result_stores,
        ]

    def _tile_points(self) -> Iterator[dict[Any, Expr]]:
        """Yield the position on each axis, for each point of the tile.

        The longer side is the outer loop. The operand that varies along it passes through one
        register, while the fewer values of the other operand stay.
        """
        sides = zip(self.tiling.tile, self.segments, strict=True)
        axes = sorted(((axis, s.size) for (axis, _), s in sides), key=lambda side: -side[1])
        for steps in product(*(range(size) for _, size in axes)):
            point = dict(self.corner)
            for (axis, _), step in zip(axes, steps, strict=True):
                point[axis.var] = _add_constant(point[axis.var], step)
            yield point

    def _remaining_guards(self) -> list[LoopGuard]:
        """Return the padding conditions that this loop tile still has to test."""
        unguarded_variables = {
            axis.var
            for (axis, _), segment in zip(self.tiling.tile, self.segments, strict=True)
            if segment.free
        }
        return [guard for guard in self.nest.guards if not unguarded_variables & guard.variables]

    def _emit_reduction_loops(self, cells: list[Any], points: list[dict[Any, Expr]]) -> Statements:
        """Generate a tile's TIR loops over the reduction axes that are not unrolled."""
        looped = self.tiling.looped_reduction_axes(self.nest)
        # A guard is tested once in the innermost loop that it depends on, or under None before all
        # loops. Those in `tested` differ among the unrolled updates, so each update tests them.
        levels: dict[Axis | None, list[LoopGuard]] = {axis: [] for axis in (None, *looped)}
        tested: list[LoopGuard] = []
        for guard in self._remaining_guards():
            level = tested if self._guard_varies(guard) else levels[_innermost_axis(guard, looped)]
            level.append(guard)
        step = self.tiling.step if looped else 1
        pairs = [
            pair
            for n in range(step)
            for pair in self._updates(cells, points, looped[-1].var if looped else None, n, tested)
        ]
        if not pairs:
            return []  # the tile lies wholly in the padding
        body = _group_under_conditions(pairs)
        for axis in reversed(looped):
            body = [self._emit_loop(axis, step if axis is looped[-1] else 1, levels[axis], body)]
        return _wrap_in_if([substitute(g.condition, self.corner) for g in levels[None]], body)

    def _emit_loop(self, axis: Axis, step: int, guards: list[LoopGuard], body: Statements) -> Any:
        """Return the loop over `axis`. Guards become its bounds if possible, else tests."""
        bounding = [guard for guard in guards if can_become_loop_bounds(guard, axis, self.nest)]
        tested_guards = [guard for guard in guards if guard not in bounding]
        body = _wrap_in_if(
            [substitute(guard.condition, self.corner) for guard in tested_guards], body
        )
        low, high = self._loop_bounds_from_guards(axis, bounding)
        # Each loop has its own variable, since TVM's analyser knows only one range for a variable.
        fresh = Axis.like(axis.var.name, axis.extent, axis.var)
        axis_value = fresh.var
        count = high - low
        if step > 1:
            axis_value = fresh.var * const(step, axis.var)
            count = const(axis.extent // step, axis.var)
        return for_loop(
            fresh.var, low, count, substitute(make_sequence(body), {axis.var: axis_value})
        )

    def _guard_varies(self, guard: LoopGuard) -> bool:
        """Return whether a padding test differs among the innermost loop's unrolled updates."""
        if any(axis.var in guard.variables for axis in self.tiling.unrolled):
            return True
        sizes = zip(self.tiling.tile, self.segments, strict=True)
        return any(axis.var in guard.variables and s.size > 1 for (axis, _), s in sizes)

    def _updates(
        self,
        cells: list[Any],
        points: list[dict[Any, Expr]],
        inner: Any,
        step: int,
        tested: list[LoopGuard],
    ) -> list[tuple[list[Expr], Any]]:
        """Return each unrolled accumulator update of a tile, with the conditions that guard it.

        `inner` is the innermost loop's variable, if there is a loop, and `step` is added to it.
        `tested` are the guards to evaluate; an update for which one is always false is left out.
        """
        nest = self.nest
        unrolled = self.tiling.unrolled
        updates: list[tuple[list[Expr], Any]] = []
        for values in product(*(range(axis.extent) for axis in unrolled)):
            unrolled_values = {
                a.var: const(v, a.var) for a, v in zip(unrolled, values, strict=True)
            }
            if inner is not None and step:
                unrolled_values[inner] = _add_constant(inner, step)
            for cell, point in zip(cells, points, strict=True):
                update_point = {**point, **unrolled_values}
                conditions = [_evaluate_guard(guard, update_point) for guard in tested]
                if any(condition is False for condition in conditions):
                    continue
                value = substitute(nest.update, {**update_point, nest.acc: tirx.BufferLoad(*cell)})
                updates.append(([c for c in conditions if c is not True], _store(cell, value)))
        return updates

    def _loop_bounds_from_guards(self, axis: Axis, guards: list[LoopGuard]) -> tuple[Expr, Expr]:
        """Return the range of `axis` in which `guards`, all of slope ±1, hold for this tile."""
        low, high = const(0, axis.var), const(axis.extent, axis.var)
        for guard in guards:
            slope = guard.affine_form.coefs[axis.var]
            rest = guard.affine_form.without(axis.var)
            # The guard is slope × axis + rest ≥ 0, so the axis's bound is -slope × rest.
            bound = const(0, axis.var)
            for var, coef in rest.coefs.items():
                bound = bound + self.corner[var] * const(-slope * coef, axis.var)
            bound = bound + const(-slope * rest.const, axis.var)
            if slope > 0:
                low = tirx.max(low, bound)
            else:
                high = tirx.min(high, bound + const(1, axis.var))
        return low, high


def _innermost_axis(guard: LoopGuard, looped: tuple[Axis, ...]) -> Axis | None:
    """Return the innermost of the `looped` axes that `guard` depends on."""
    guard_axes = [axis for axis in looped if axis.var in guard.variables]
    return guard_axes[-1] if guard_axes else None


def _evaluate_guard(guard: LoopGuard, point: dict[Any, Expr]) -> Expr | bool:
    """Evaluate a padding `guard` at a point: a bool if it is constant, else a TIR condition."""
    form = guard.form
    if form is not None and all(isinstance(point.get(v), tirx.IntImm) for v in form.coefs):
        return form.const + sum(c * int(point[v].value) for v, c in form.coefs.items()) >= 0
    return substitute(guard.condition, point)


def _group_under_conditions(pairs: list[tuple[list[Expr], Any]]) -> Statements:
    """Put consecutive accumulator updates that have the same conditions under a single `if`."""
    statements: Statements = []
    position = 0
    while position < len(pairs):
        conditions = pairs[position][0]
        group: Statements = []
        while position < len(pairs) and tvm_ffi.structural_equal(pairs[position][0], conditions):
            group.append(pairs[position][1])
            position += 1
        statements += _wrap_in_if(conditions, group)
    return statements


def _wrap_in_if(conditions: list[Expr], body: Statements) -> Statements:
    """Wrap the TIR statements `body` in an `if` on all `conditions`, if there are any."""
    if not conditions:
        return body
    return [tirx.IfThenElse(tirx.all(*conditions), make_sequence(body), None)]


def _add_constant(base: Expr, step: int) -> Expr:
    if isinstance(base, tirx.IntImm):
        return const(int(base.value) + step, base)
    return base + const(step, base) if step else base


def _store(cell: Any, value: Expr) -> Any:
    buffer, indices = cell
    return tirx.BufferStore(buffer, value, indices)


def for_loop(var: Any, low: Expr, extent: Expr, body: Any) -> Any:
    """Return a loop that runs `body` for `extent` values of `var`, from `low` on."""
    return tirx.For(var, low, extent, tirx.ForKind.SERIAL, body)


def make_sequence(statements: Statements) -> Any:
    """Return one statement that runs all `statements`."""
    return statements[0] if len(statements) == 1 else tirx.SeqStmt(statements)
