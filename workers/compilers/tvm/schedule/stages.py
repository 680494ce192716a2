"""Reads a function as a sequence of stages: reductions, element-wise blocks, and others."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import tvm_ffi
from tvm import s_tir, tirx

from tinymlaas.workers.compilers.tvm.schedule.terms import Axis, Expr, const, find_loads, substitute


@dataclass(frozen=True)
class LoopStage:
    """One top-level loop nest of a TVM function.

    Only a stage that stores one value into one buffer has `out` and the attributes after it.

    Attributes:
        statement: Its original TIR.
        reads: The buffers that it loads from.
        out: The buffer that it stores into.
        axes: The axes that it loops over, in order.
        reduce: The reduction axes, if it is a reduction.
        indices: The place in `out`, over the variables of the axes.
        value: What is stored, over those variables. In a reduction it reads ``out[indices]``.
        init: The value that `out` starts from, if it is a reduction.
    """

    statement: Any
    reads: frozenset[Any]
    out: Any = None
    axes: tuple[Axis, ...] = ()
    reduce: tuple[Axis, ...] = ()
    indices: tuple[Expr, ...] = ()
    value: Expr = None
    init: Expr = None

    @property
    def is_reduction(self) -> bool:
        """Whether this loop nest accumulates a result, as a convolution or a sum does."""
        return self.init is not None


def read_stages(func: Any) -> tuple[Any, list[LoopStage]]:
    """Split a TVM function into its top-level loop nests; return its root block and these."""
    root = func.body.block
    seq = root.body.seq if isinstance(root.body, tirx.SeqStmt) else [root.body]
    return root, [_read_stage(stmt) for stmt in seq]


def _read_stage(stmt: Any) -> LoopStage:
    reads = frozenset(load.source for load in find_loads(stmt))
    return _parse(stmt, reads) or LoopStage(stmt, reads)


def _parse(stmt: Any, reads: frozenset[Any]) -> LoopStage | None:
    """Parse a TIR loop nest that has a single store; return None for any other kind."""
    # Descend through the loops to the block inside them. All must be serial and start at 0.
    realize = stmt
    loop_vars: set[Any] = set()
    while isinstance(realize, tirx.For):
        if realize.kind != tirx.ForKind.SERIAL or not _is_int_constant(realize.min, 0):
            return None
        loop_vars.add(realize.loop_var)
        realize = realize.body
    if not isinstance(realize, s_tir.SBlockRealize) or not _is_simple_store(realize, loop_vars):
        return None
    block = realize.block
    # An axis of length 1 is no loop: its variable is replaced by 0.
    zeros = {v.var: const(0, v.var) for v in block.iter_vars if int(v.dom.extent.value) == 1}
    # By TVM's `iter_type`: 0 is a spatial axis (DataPar), and 2 a reduction axis (CommReduce).
    axes = {0: list[Axis](), 2: list[Axis]()}
    for v in block.iter_vars:
        if v.iter_type not in axes:
            return None
        if v.var not in zeros:
            axes[v.iter_type].append(Axis(v.var, int(v.dom.extent.value)))
    store = block.body
    return LoopStage(
        stmt,
        reads,
        out=store.buffer,
        axes=tuple(axes[0]),
        reduce=tuple(axes[2]),
        indices=tuple(substitute(i, zeros) for i in store.indices),
        value=substitute(store.value, zeros),
        init=None if block.init is None else substitute(block.init.value, zeros),
    )


def _is_simple_store(realize: Any, loop_vars: set[Any]) -> bool:
    """Return whether the block does one store and each of its axes is a loop of its own."""
    block = realize.block
    if block.match_buffers or block.alloc_buffers or not _is_int_constant(realize.predicate, 1):
        return False
    if not isinstance(block.body, tirx.BufferStore):
        return False
    used_loop_vars: set[Any] = set()
    for value, var in zip(realize.iter_values, block.iter_vars, strict=True):
        if not _is_int_constant(var.dom.min, 0) or not isinstance(var.dom.extent, tirx.IntImm):
            return False
        if int(var.dom.extent.value) == 1:
            continue
        if value not in loop_vars or value in used_loop_vars:
            return False
        used_loop_vars.add(value)
    # Only a reduction, which has an `init`, may read the buffer that it writes.
    if block.init is None:
        return block.body.buffer not in {load.source for load in find_loads(block.body.value)}
    return isinstance(block.init, tirx.BufferStore) and _is_reduction_block(block)


def _is_reduction_block(block: Any) -> bool:
    """Return whether a TIR block is a reduction that initialises and updates one element."""
    init = block.init
    body = block.body
    same = tvm_ffi.structural_equal
    if not init.buffer.same_as(body.buffer) or not same(init.indices, body.indices):
        return False
    accumulator_loads = [
        load for load in find_loads(body.value) if load.source.same_as(body.buffer)
    ]
    return bool(accumulator_loads) and all(
        same(load.indices, body.indices) for load in accumulator_loads
    )


def _is_int_constant(expr: Any, value: int) -> bool:
    return isinstance(expr, tirx.IntImm) and int(expr.value) == value
