"""Functions on TIR expressions: substitution, loads and variables, affine forms."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any

import tvm_ffi
from tvm import tirx
from tvm.ir import Range, TensorLoad, Var
from tvm.sym import Analyzer

Expr = Any
"""A TIR expression (TVM ships no types for these)."""


@dataclass(frozen=True, eq=False)
class Axis:
    """One loop of an iteration space: `var` runs over 0 … `extent` - 1. Equal only to itself."""

    var: Any
    extent: int

    @staticmethod
    def like(name: str, extent: int, model: Any) -> Axis:
        """Return a new axis whose variable has the type of the variable `model`."""
        return Axis(tirx.Var(name, str(model.ty.dtype)), extent)


def const(value: int, model: Expr) -> Expr:
    """Return the integer `value` in the type of the expression `model`."""
    return tirx.IntImm(str(model.ty.dtype), value)


def substitute(node: Any, mapping: Mapping[Any, Expr]) -> Any:
    """Return `node` with the variables in `mapping` replaced."""
    return tvm_ffi.structural_map(node, (Var, lambda var: mapping.get(var, var)))


def find_nodes(node: Any, kinds: Any) -> list[Any]:
    """Return all parts of `node` that are of these `kinds`, those inside indices included."""
    nodes: list[Any] = []
    tvm_ffi.structural_walk(node, (kinds, nodes.append))
    return nodes


def find_loads(node: Any) -> list[Any]:
    """Return every buffer load in an expression or statement."""
    return find_nodes(node, TensorLoad)


def find_variables(expr: Expr) -> set[Any]:
    """Return the scalar variables of `expr`."""
    return {var for var in find_nodes(expr, Var) if not tirx.is_buffer_var(var)}


def without_indices(expr: Expr) -> Expr:
    """Set every load index in a TIR expression to 0, leaving only its arithmetic on values."""

    def first(load: Any) -> Any:
        return tirx.BufferLoad(load.source, [const(0, index) for index in load.indices])

    return tvm_ffi.structural_map(expr, (TensorLoad, first))


def is_conditional(expr: Expr) -> bool:
    """Return whether `expr` is ``condition ? a : b`` evaluating only one arm."""
    return getattr(getattr(expr, "op", None), "name", "").endswith(".if_then_else")


def conjuncts(condition: Expr) -> list[Expr]:
    """Split a TIR condition at its logical ANDs into a flat list of conditions."""
    if isinstance(condition, tirx.And):
        return [*conjuncts(condition.a), *conjuncts(condition.b)]
    return [condition]


def make_analyzer(axes: Iterable[Axis]) -> Analyzer:
    """Return TVM's analyzer with the ranges of `axes`."""
    analyzer = Analyzer()
    for axis in axes:
        zero = const(0, axis.var)
        extent = const(axis.extent, axis.var)
        analyzer.bind(axis.var, Range.from_min_extent(zero, extent))
    return analyzer


@dataclass(frozen=True)
class AffineForm:
    """The affine form Σ coefs[v] · v + const over integer variables; no coefficient is 0."""

    coefs: Mapping[Any, int]
    const: int

    def plus(self, other: AffineForm, factor: int = 1) -> AffineForm:
        """Return the affine form ``self + factor * other``."""
        coefs = dict(self.coefs)
        for var, coef in other.coefs.items():
            coefs[var] = coefs.get(var, 0) + factor * coef
        nonzero_coefs = {var: coef for var, coef in coefs.items() if coef}
        return AffineForm(nonzero_coefs, self.const + factor * other.const)

    def min_value(self, extents: Mapping[Any, int]) -> int:
        """Return this affine form's minimum when each variable v ranges over 0 ≤ v < extents[v]."""
        return self.const + sum(min(0, c * (extents[v] - 1)) for v, c in self.coefs.items())

    def without(self, var: Any) -> AffineForm:
        """Return this affine form without its term in the variable `var`."""
        return AffineForm({v: c for v, c in self.coefs.items() if not v.same_as(var)}, self.const)


def to_affine_form(expr: Expr) -> AffineForm | None:
    """Return the affine form of `expr`, or None if it is not (visibly) affine."""
    if isinstance(expr, tirx.IntImm):
        return AffineForm({}, int(expr.value))
    if isinstance(expr, tirx.Var):
        return AffineForm({expr: 1}, 0)
    if isinstance(expr, tirx.Add | tirx.Sub | tirx.Mul):
        a = to_affine_form(expr.a)
        b = to_affine_form(expr.b)
        if a is None or b is None:
            return None
        if isinstance(expr, tirx.Mul):
            return _multiply_affine(a, b)
        return a.plus(b, 1 if isinstance(expr, tirx.Add) else -1)
    return None


def _multiply_affine(a: AffineForm, b: AffineForm) -> AffineForm | None:
    """Return a × b, which is affine only if one of them is a constant."""
    if a.coefs and b.coefs:
        return None
    if a.coefs:
        a, b = b, a
    return AffineForm({}, 0).plus(b, a.const)


def element_offset(buffer: Any, indices: Iterable[Expr], simplify: Any) -> AffineForm | None:
    """Return the affine form of an access's element offset in a row-major buffer.

    `simplify` is that of an analyzer with the axes' ranges. Merged axes leave quotients and
    remainders in `indices`, which cancel out in the offset.
    """
    total: Expr = None
    for dim, index in zip(buffer.ty.shape, indices, strict=True):
        total = index if total is None else total * const(int(dim.value), index) + index
    if total is None:
        return AffineForm({}, 0)
    form = to_affine_form(total)
    return to_affine_form(simplify(total)) if form is None else form


def to_affine_inequality(condition: Expr) -> AffineForm | None:
    """Return the form f with `condition` ⇔ f ≥ 0, or None if it is no affine inequality."""
    if not isinstance(condition, tirx.LT | tirx.LE | tirx.GT | tirx.GE):
        return None
    a = to_affine_form(condition.a)
    b = to_affine_form(condition.b)
    if a is None or b is None:
        return None
    if isinstance(condition, tirx.LT | tirx.LE):
        a, b = b, a
    # Now the condition is a ≥ b or a > b. For integers, the latter is a - b - 1 ≥ 0.
    strict = isinstance(condition, tirx.LT | tirx.GT)
    return a.plus(b, -1).plus(AffineForm({}, -1 if strict else 0))
