"""The facts about a loop nest that the cost model needs, collected once as plain integers.

An update adds one term to an accumulator. The write-back computes and stores the result after the
last update. A guard is a condition for an update, which fails in the padding. A segment is a run of
equal tiles along one axis, and is `free` if no guard can fail in it.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import product
from operator import mul

from tvm import tirx
from tvm.ir import Call

from tinymlaas.workers.compilers.tvm.schedule.machine import CpuModel
from tinymlaas.workers.compilers.tvm.schedule.nest import ReductionNest
from tinymlaas.workers.compilers.tvm.schedule.segments import Segment
from tinymlaas.workers.compilers.tvm.schedule.terms import (
    Axis,
    Expr,
    element_offset,
    find_loads,
    find_nodes,
    make_analyzer,
    without_indices,
)
from tinymlaas.workers.compilers.tvm.schedule.tiling import GuardMap

_CALL_INSTRUCTIONS = 40  # assumed for a function call or a division
_SELECT_INSTRUCTIONS = 4  # assumed for a minimum, a maximum or a selection
_SAMPLED_POINTS = 8  # the points of a segment from which its share of padding is estimated


@dataclass(frozen=True)
class Access:
    """A memory load in a loop nest: its stride along each axis, if affine, and element size."""

    coefs: tuple[int, ...] | None
    itemsize: int
    on_fpu: bool


@dataclass(frozen=True)
class NestProfile:
    """What the tiling cost model needs to know about a loop nest: its loads and operations.

    Attributes:
        nest: The loop nest.
        guards: The nest's guards, by the axes that they belong to.
        axes: All loop axes as they are numbered: the spatial ones first, then the reduction axes.
        operands: The loads of one update.
        operation: The instructions of one update, without loads.
        result_loads: The loads of one write-back.
        result_work: The instructions of one write-back, without loads.
        on_fpu: Whether the accumulators are in the FPU's registers.
        _shares: The cached results of `unpadded_fraction`.
    """

    nest: ReductionNest
    guards: GuardMap
    axes: tuple[Axis, ...]
    operands: tuple[Access, ...]
    operation: int
    result_loads: tuple[Access, ...]
    result_work: int
    on_fpu: bool
    _shares: dict[tuple[Axis, Segment], float] = field(default_factory=dict)

    def unpadded_fraction(self, axis: Axis, segment: Segment) -> float:
        """Return the fraction of a loop `segment`'s updates that are not skipped as padding."""
        if segment.free:
            return 1.0
        key = (axis, segment)
        if key not in self._shares:
            self._shares[key] = _compute_unpadded_fraction(self, axis, segment)
        return self._shares[key]


def profile_nest(nest: ReductionNest, guards: GuardMap, machine: CpuModel) -> NestProfile:
    """Collect a loop nest's loads and instruction counts on `machine`, for the cost model."""
    is_float = str(nest.acc.ty.dtype).startswith("float")
    on_fpu = is_float and machine.float_registers > 0
    axes = (*nest.spatial, *nest.reduce)
    multiply_add_cost = machine.float_cost if is_float else 1
    is_soft_float = is_float and not on_fpu
    return NestProfile(
        nest,
        guards,
        axes,
        operands=_collect_loads(nest.update, axes, machine),
        operation=_count_instructions(nest.update, multiply_add_cost, is_soft_float),
        result_loads=_collect_loads(nest.result, axes, machine),
        # One more instruction is the store.
        result_work=_count_instructions(nest.result, multiply_add_cost, is_soft_float) + 1,
        on_fpu=on_fpu,
    )


def _collect_loads(expr: Expr, axes: Sequence[Axis], machine: CpuModel) -> tuple[Access, ...]:
    simplify = make_analyzer(axes).simplify
    accesses: list[Access] = []
    for load in find_loads(expr):
        dtype = str(load.source.ty.dtype)
        # The bytes of an element, from the bits in its type's name. ``bool`` has no digits.
        size = max(1, int("".join(filter(str.isdigit, dtype)) or 8) // 8)
        form = element_offset(load.source, load.indices, simplify)
        on_fpu = dtype.startswith("float") and machine.float_registers > 0
        coefs = tuple(form.coefs.get(axis.var, 0) for axis in axes) if form else None
        accesses.append(Access(coefs, size, on_fpu))
    return tuple(accesses)


def _count_instructions(expr: Expr, unit: int, soft: bool) -> int:
    """Estimate an expression's instructions, without loads; a multiply-add costs one `unit`.

    `soft` says that floats are computed in software, which also multiplies the other costs.
    """
    arithmetic = without_indices(expr)
    kinds = (tirx.Mul, (tirx.Add, tirx.Sub), (Call, tirx.Div), (tirx.Max, tirx.Min, tirx.Select))
    products, sums, calls, choices = (len(find_nodes(arithmetic, kind)) for kind in kinds)
    # Products and sums are assumed to pair up as multiply-adds.
    return max(products, sums) * unit + (
        calls * _CALL_INSTRUCTIONS + choices * _SELECT_INSTRUCTIONS
    ) * (unit if soft else 1)


def _compute_unpadded_fraction(profile: NestProfile, axis: Axis, segment: Segment) -> float:
    """Estimate the share of updates that pass the guards, from the segment's first few points."""
    forms = [guard.affine_form for guard in profile.guards.by_axis[axis]]
    reduction_axes = [a for a in profile.nest.reduce if any(a.var in form.coefs for form in forms)]
    points = [
        segment.start + tile * segment.stride + i
        for tile in range(segment.count)
        for i in range(segment.size)
    ]
    passed = total = 0
    coefficients_by_guard = [
        [form.coefs.get(a.var, 0) for a in (axis, *reduction_axes)] for form in forms
    ]
    # A guard holds where its affine form is at least 0. Try all values of the reduction axes.
    for values in product(points[:_SAMPLED_POINTS], *(range(a.extent) for a in reduction_axes)):
        total += 1
        passed += all(
            form.const + sum(map(mul, coefficients, values)) >= 0
            for form, coefficients in zip(forms, coefficients_by_guard, strict=True)
        )
    return passed / max(total, 1)
