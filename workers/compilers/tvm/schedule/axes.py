"""Splits and merges the axes of a loop nest so that it tiles well, keeping its results.

Group convolutions have indices such as ``f // 4``. Their axes are split, so that every offset is
affine. Neighbouring axes that every access treats as one, such as rows and columns of an unpadded
convolution, are merged. That gives longer loops, and tiles without a remainder.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from tvm import tirx

from tinymlaas.workers.compilers.tvm.schedule.nest import ReductionNest
from tinymlaas.workers.compilers.tvm.schedule.terms import (
    AffineForm,
    Axis,
    Expr,
    const,
    element_offset,
    find_loads,
    find_nodes,
    find_variables,
    make_analyzer,
    without_indices,
)

_MAX_SPLITS = 4  # of axes in one nest


def split_and_merge_axes(nest: ReductionNest) -> ReductionNest:
    """Split a loop nest's axes where an index divides them, then merge contiguous axes."""
    for _ in range(_MAX_SPLITS):
        divided = _find_divided_axis(nest)
        if divided is None:
            break
        nest = _split(nest, *divided)
    return _merge_all(_merge_all(nest, "spatial"), "reduce")


def access_offsets(nest: ReductionNest) -> list[AffineForm | None]:
    """Return the element offset of each load and of the store; None where it is not affine."""
    simplify = make_analyzer((*nest.spatial, *nest.reduce)).simplify
    loads = [(x.source, x.indices) for e in (nest.update, nest.result) for x in find_loads(e)]
    return [element_offset(*access, simplify) for access in (*loads, (nest.out, nest.indices))]


def _nest_expressions(nest: ReductionNest) -> list[Expr]:
    conditions = [guard.condition for guard in nest.guards]
    return [nest.init, nest.update, nest.result, *nest.indices, *conditions]


def _find_divided_axis(nest: ReductionNest) -> tuple[Axis, int] | None:
    """Return an axis whose quotient or remainder is part of an index, and the divisor."""
    by_var = {axis.var: axis for axis in (*nest.spatial, *nest.reduce)}
    for expr in _nest_expressions(nest):
        for node in find_nodes(expr, (tirx.FloorDiv, tirx.FloorMod)):
            axis = by_var.get(node.a) if isinstance(node.a, tirx.Var) else None
            divisor = int(node.b.value) if isinstance(node.b, tirx.IntImm) else 0
            if axis and 1 < divisor < axis.extent and axis.extent % divisor == 0:
                return axis, divisor
    return None


def _split(nest: ReductionNest, axis: Axis, inner_extent: int) -> ReductionNest:
    """Split a loop `axis` into an outer loop and an inner loop of `inner_extent` iterations."""
    outer = Axis.like(f"{axis.var.name}_o", axis.extent // inner_extent, axis.var)
    inner = Axis.like(f"{axis.var.name}_i", inner_extent, axis.var)
    value = outer.var * const(inner_extent, axis.var) + inner.var

    def replaced(axes: tuple[Axis, ...]) -> tuple[Axis, ...]:
        return tuple(new for old in axes for new in ((outer, inner) if old is axis else (old,)))

    widened = replace(nest, spatial=replaced(nest.spatial), reduce=replaced(nest.reduce))
    return widened.rewrite({axis.var: value})


def _merge_all(nest: ReductionNest, kind: str) -> ReductionNest:
    """Merge all neighbours that allow it, among the "spatial" or the "reduce" axes (`kind`)."""
    position = 0
    while position + 1 < len(getattr(nest, kind)):
        merged = _merge(nest, kind, position)
        if merged is None:
            position += 1
        else:
            nest = merged
    return nest


def _merge(nest: ReductionNest, kind: str, position: int) -> ReductionNest | None:
    """Fuse the loop axis at `position` with the next one; None if they are not contiguous."""
    axes: tuple[Axis, ...] = getattr(nest, kind)
    outer, inner = axes[position : position + 2]
    if not _can_merge_axes(nest, outer, inner):
        return None
    fused_axis = Axis.like(
        f"{outer.var.name}{inner.var.name}", outer.extent * inner.extent, inner.var
    )
    extent = const(inner.extent, inner.var)
    parts = {
        outer.var: tirx.floordiv(fused_axis.var, extent),
        inner.var: tirx.floormod(fused_axis.var, extent),
    }
    changes: dict[str, Any] = {kind: (*axes[:position], fused_axis, *axes[position + 2 :])}
    joined = replace(nest, **changes)
    return joined.rewrite(parts)


def _can_merge_axes(nest: ReductionNest, outer: Axis, inner: Axis) -> bool:
    """Return whether two axes are contiguous in every access, and are used only in indices.
    A guard is a test for padding. An offset's `coefs` are its strides by loop variable.
    """
    for form in access_offsets(nest):
        if form is None:
            return False
        # Two axes are contiguous if one step of the outer spans the whole inner.
        if form.coefs.get(outer.var, 0) != form.coefs.get(inner.var, 0) * inner.extent:
            return False
    axis_variables = {outer.var, inner.var}
    if any(axis_variables & guard.variables for guard in nest.guards):
        return False
    values = map(without_indices, (nest.init, nest.update, nest.result))
    return not any(axis_variables & find_variables(value) for value in values)
