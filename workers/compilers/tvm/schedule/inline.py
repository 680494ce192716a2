"""Inlines the element-wise blocks of a fused function into the blocks that read them.

The result has reductions, each followed by at most a few element-wise blocks, and no buffers that
only hold a padded, transposed or unfinished copy.
"""

from __future__ import annotations

from math import prod
from typing import Any

import tvm
import tvm_ffi
from tvm import s_tir, tirx

from tinymlaas.workers.compilers.tvm.schedule.terms import is_conditional

# Costs count arithmetic operations for each element. A call, such as of exp, counts as 100.
_FREE = 0
_CHEAP_OPERATIONS = 2
_CALL_COST = 100


def inline(func: Any) -> Any:
    """Return `func` with element-wise blocks inlined where that repeats little work."""
    sch = s_tir.Schedule(tvm.IRModule({"main": func}), error_render_level="none")
    pending = list(sch.get_child_blocks(sch.get_sblock("root")))
    for block in pending:
        if _worth_inlining(sch, block):
            try:
                sch.compute_inline(block)
            except s_tir.schedule.ScheduleError:
                continue  # it writes an output, or its indices cannot be inverted: it stays
    return sch.mod["main"]


def _worth_inlining(sch: s_tir.Schedule, rv: Any) -> bool:
    """Return whether to inline the block with the handle `rv` into all blocks that read it."""
    block = sch.get(rv)
    consumers = [sch.get(reader) for reader in sch.get_consumers(rv)]
    if not consumers or not _is_elementwise(block):
        return False
    work = _arithmetic_cost(block.body.value)
    if work == _FREE:
        return True
    larger_consumers = [reader for reader in consumers if _iterations(reader) > _iterations(block)]
    # Inlining would compute an element more than once, so it must be cheap and seldom repeated.
    if larger_consumers or len(consumers) > 1:
        repeats = max(_iterations(reader) for reader in consumers) / max(_iterations(block), 1)
        return work <= _CHEAP_OPERATIONS and repeats * len(consumers) <= _CHEAP_OPERATIONS
    return True


def _is_elementwise(block: Any) -> bool:
    return (
        block.init is None
        and isinstance(block.body, tirx.BufferStore)
        and all(var.iter_type == tirx.IterVar.DataPar for var in block.iter_vars)
    )


def _iterations(block: Any) -> int:
    return prod(int(var.dom.extent.value) for var in block.iter_vars)


def _arithmetic_cost(value: Any) -> int:
    """Estimate a TIR expression's arithmetic cost; indices are free, and calls are expensive."""
    count = 0

    def visit(node: Any) -> Any:
        nonlocal count
        if isinstance(node, tvm.ir.Call):
            count += 0 if is_conditional(node) else _CALL_COST
        elif _is_arithmetic(node):
            count += 1
        return tvm_ffi.structural.WalkResult.ADVANCE

    def skip(_: Any) -> Any:
        return tvm_ffi.structural.WalkResult.SKIP

    # The indices of loads and the conditions of padding are not arithmetic on values.
    tvm_ffi.structural_walk(
        value,
        [
            (tvm.ir.TensorLoad, skip),
            ((tirx.And, tirx.LT, tirx.LE, tirx.GT, tirx.GE), skip),
            (tvm_ffi.core.Object, visit),
        ],
        order="pre",
    )
    return count


def _is_arithmetic(node: Any) -> bool:
    kinds = tirx.Add | tirx.Sub | tirx.Mul | tirx.Div | tirx.Max | tirx.Min | tirx.Select
    return isinstance(node, kinds)
