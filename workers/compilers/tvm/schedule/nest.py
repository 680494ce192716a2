"""A reduction as a loop nest that can be tiled: its axes, guards, update and write-back."""

from __future__ import annotations

from dataclasses import dataclass, replace
from math import prod
from typing import Any

import tvm_ffi
from tvm import tirx
from tvm.ir import Call, TensorLoad

from tinymlaas.workers.compilers.tvm.schedule.stages import LoopStage
from tinymlaas.workers.compilers.tvm.schedule.terms import (
    AffineForm,
    Axis,
    Expr,
    conjuncts,
    find_loads,
    find_variables,
    is_conditional,
    make_analyzer,
    substitute,
    to_affine_inequality,
)


@dataclass(frozen=True, eq=False)
class LoopGuard:
    """A condition, such as "not in the padding", under which a loop updates its accumulator.

    If it is affine, it means `form` ≥ 0. Guards compare by identity.
    """

    condition: Expr
    form: AffineForm | None
    variables: frozenset[Any]

    @property
    def affine_form(self) -> AffineForm:
        """The guard condition as an affine form that must be ≥ 0; raises ValueError if none."""
        if self.form is None:
            raise ValueError(f"guard is not affine: {self.condition}")
        return self.form


@dataclass(frozen=True)
class ReductionNest:
    """A reduction, such as a convolution, as a loop nest that can be tiled.

    For each point of `spatial`: acc = `init`; for each point of `reduce`, in order, where the
    `guards` hold: acc = `update`; then ``out[indices] = result``.

    Attributes:
        spatial: The loop axes that run over the results.
        reduce: The loop axes that run over the terms of one result.
        acc: The variable by which `update` and `result` read the accumulator.
        init: The accumulator's first value.
        update: The accumulator's next value.
        guards: The conditions for an update, which fail in the padding.
        out: The buffer that is written.
        indices: The place in `out`, over the variables of `spatial`.
        result: The value that is stored after the last update.
    """

    spatial: tuple[Axis, ...]
    reduce: tuple[Axis, ...]
    acc: Any
    init: Expr
    update: Expr
    guards: tuple[LoopGuard, ...]
    out: Any
    indices: tuple[Expr, ...]
    result: Expr

    @property
    def extents(self) -> dict[Any, int]:
        """The iteration count of every loop in the nest, by loop variable."""
        return {axis.var: axis.extent for axis in (*self.spatial, *self.reduce)}

    def rewrite(self, mapping: dict[Any, Expr]) -> ReductionNest:
        """Return the loop nest with variables substituted by `mapping`, and indices simplified."""
        simplify = make_analyzer((*self.spatial, *self.reduce)).simplify

        def rewritten(expr: Expr) -> Expr:
            return simplify_indices(substitute(expr, mapping), simplify)

        return replace(
            self,
            init=rewritten(self.init),
            update=rewritten(self.update),
            guards=make_guards([rewritten(guard.condition) for guard in self.guards], self.extents),
            indices=tuple(simplify(substitute(index, mapping)) for index in self.indices),
            result=rewritten(self.result),
        )


def simplify_indices(expr: Expr, simplify: Any) -> Expr:
    """Return `expr` with the indices of all its loads and its conditions simplified."""

    def load(node: Any) -> Any:
        return tirx.BufferLoad(node.source, [simplify(index) for index in node.indices])

    conditions = (tirx.LT, tirx.LE, tirx.GT, tirx.GE, tirx.EQ, tirx.NE)
    return tvm_ffi.structural_map(expr, [(TensorLoad, load), (conditions, simplify)])


def make_nest(reduction: LoopStage, epilogue: LoopStage | None) -> ReductionNest:
    """Build the loop nest of a `reduction`, fusing an element-wise `epilogue` into its store."""
    acc = tirx.Var("acc", str(reduction.out.ty.dtype))
    update = _replace_loads(reduction.value, reduction.out, acc)
    nest = ReductionNest(
        spatial=reduction.axes,
        reduce=reduction.reduce,
        acc=acc,
        init=reduction.init,
        update=update,
        guards=(),
        out=reduction.out,
        indices=reduction.indices,
        result=acc,
    )
    if epilogue is not None:
        nest = _with_epilogue(nest, epilogue)
    return _hoist_guards(nest)


def can_fuse_epilogue(epilogue: LoopStage, reduction: LoopStage) -> bool:
    """Return whether an element-wise `epilogue` can be fused into the end of a `reduction`.

    It must read one element of the result for each of its own, within bounds, and have no more
    elements than there are sums.
    """
    if epilogue.out is None or epilogue.is_reduction:
        return False
    if prod(a.extent for a in epilogue.axes) > prod(a.extent for a in reduction.axes):
        return False
    # All its loads of the sums must have the same indices, which must not depend on other loads.
    sum_loads = [load for load in find_loads(epilogue.value) if load.source.same_as(reduction.out)]
    if not sum_loads or any(
        not tvm_ffi.structural_equal(o.indices, sum_loads[0].indices) for o in sum_loads
    ):
        return False
    if any(find_loads(index) for index in sum_loads[0].indices):
        return False
    bounds = make_analyzer(epilogue.axes).const_int_bound
    for dim, index in zip(reduction.out.ty.shape, sum_loads[0].indices, strict=True):
        bound = bounds(index)
        if bound.min_value < 0 or bound.max_value >= int(dim.value):
            return False
    return _has_plain_store_indices(reduction)


def _has_plain_store_indices(reduction: LoopStage) -> bool:
    """Return whether each index of the store is an axis of its own or the constant 0."""
    index_variables: set[Any] = set()
    for index in reduction.indices:
        if isinstance(index, tirx.IntImm) and int(index.value) == 0:
            continue
        if not isinstance(index, tirx.Var) or index in index_variables:
            return False
        index_variables.add(index)
    return index_variables == {axis.var for axis in reduction.axes}


def _with_epilogue(nest: ReductionNest, epilogue: LoopStage) -> ReductionNest:
    """Fuse an element-wise `epilogue` into a loop nest, which then iterates over its outputs."""
    # Each old spatial axis is replaced by the index with which the epilogue reads that axis.
    source = next(load for load in find_loads(epilogue.value) if load.source.same_as(nest.out))
    epilogue_index_by_axis = {
        var: index
        for var, index in zip(nest.indices, source.indices, strict=True)
        if isinstance(var, tirx.Var)
    }
    merged = replace(
        nest,
        spatial=epilogue.axes,
        out=epilogue.out,
        indices=epilogue.indices,
        result=_replace_loads(epilogue.value, nest.out, nest.acc),
    )
    return merged.rewrite(epilogue_index_by_axis)


def _replace_loads(expr: Expr, buffer: Any, by: Expr) -> Expr:
    return tvm_ffi.structural_map(
        expr, (TensorLoad, lambda load: by if load.source.same_as(buffer) else load)
    )


def make_guards(conditions: list[Expr], extents: dict[Any, int]) -> tuple[LoopGuard, ...]:
    """Split loop `conditions` into distinct guards, dropping those that are always true."""
    guards: list[LoopGuard] = []
    for condition in (atom for conjunction in conditions for atom in conjuncts(conjunction)):
        form = to_affine_inequality(condition)
        always = form is not None and form.min_value(extents) >= 0
        if always or (isinstance(condition, tirx.IntImm) and int(condition.value)):
            continue
        if not any(tvm_ffi.structural_equal(g.condition, condition) for g in guards):
            guards.append(LoopGuard(condition, form, frozenset(find_variables(condition))))
    return tuple(guards)


def _hoist_guards(nest: ReductionNest) -> ReductionNest:
    """Turn ``acc + (c ? x : 0) * w`` into: where c holds, ``acc + x * w``."""
    conditions: list[Expr] = []

    def open_padding(call: Any) -> Any:
        """Replace a padded load by the plain one, and record its condition, if that is safe."""
        if not is_conditional(call):
            return call
        condition, inside, outside = call.args
        if not find_variables(condition) <= set(nest.extents) or find_loads(condition):
            return call
        if not _is_constant(outside) or not _is_neutral_padding(nest, call, outside):
            return call
        conditions.append(condition)
        return inside

    update = tvm_ffi.structural_map(nest.update, (Call, open_padding), order="pre")
    return replace(nest, update=update, guards=make_guards(conditions, nest.extents))


def _is_constant(expr: Expr) -> bool:
    return isinstance(expr, tirx.IntImm | tirx.FloatImm)


def _is_neutral_padding(nest: ReductionNest, call: Expr, outside: Expr) -> bool:
    """Return whether a padding value `outside` leaves the reduction's accumulator unchanged."""
    update = nest.update
    # For a maximum or minimum, the padding must be the accumulator's first value.
    if isinstance(update, tirx.Max | tirx.Min):
        other = update.b if update.a.same_as(nest.acc) else update.a
        return other.same_as(call) and tvm_ffi.structural_equal(outside, nest.init)
    # For a sum, exactly one side must be the accumulator, and the other 0 in the padding.
    if isinstance(update, tirx.Add):
        term = update.b if update.a.same_as(nest.acc) else update.a
        if (update.a.same_as(nest.acc)) == (update.b.same_as(nest.acc)):
            return False
        return nest.acc not in find_variables(term) and _is_zero(term, call, outside)
    return False


def _is_zero(term: Expr, call: Expr, outside: Expr) -> bool:
    """Return whether a summand is 0 when the padded load `call` gives its constant `outside`."""
    if term.same_as(call):
        return _is_zero(outside, call, outside)
    if _is_constant(term):
        return bool(float(term.value) == 0.0)
    if isinstance(term, tirx.Cast):
        return _is_zero(term.value, call, outside)
    if isinstance(term, tirx.Mul):
        return _is_zero(term.a, call, outside) or _is_zero(term.b, call, outside)
    if is_conditional(term):
        return all(_is_zero(arm, call, outside) for arm in term.args[1:])
    return False
