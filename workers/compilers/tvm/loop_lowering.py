"""Lowers TVM's scheduled blocks to plain loops over flat buffers, which `c_function` writes as C.

A workspace is a temporary buffer that is too large for the stack, and so becomes a parameter.
"""

from __future__ import annotations

from typing import Any

import tvm
from tvm import tirx
from tvm.s_tir import transform as blocks
from tvm.tirx import transform as loops

from tinymlaas.workers.compilers.tvm.c_expression import buffer_bytes

LOCAL_BYTES = 256
"""Scratch buffers up to this size stay local, in registers or on the stack. The accumulators of
scheduled loops are much smaller."""


def lower(mod: tvm.IRModule) -> dict[str, Any]:
    """Return every loop function of `mod` by name, in lowered form.

    It has no blocks, one-dimensional buffers, 32-bit indices where they suffice, functions of
    math.h, and workspaces as parameters.
    """
    functions = {
        var: func for var, func in mod.functions.items() if isinstance(func, tvm.tirx.PrimFunc)
    }
    with tvm.transform.PassContext(opt_level=3):
        lowered = _lowering_passes()(tvm.IRModule(functions))
    return {var.name_hint: _hoist_large_buffers(func) for var, func in lowered.functions.items()}


def flatten(stmt: Any) -> list[Any]:
    """Return the statements of nested sequences."""
    return [s for child in stmt.seq for s in flatten(child)] if hasattr(stmt, "seq") else [stmt]


def _hoist_large_buffers(func: Any) -> Any:
    """Return `func` with a parameter for every large buffer that it allocates at its top."""
    large = []
    rest = []
    for s in flatten(func.body):
        if isinstance(s, tirx.AllocBuffer) and buffer_bytes(s.buffer) > LOCAL_BYTES:
            large.append(s.buffer)
        else:
            rest.append(s)
    if not large:
        return func
    return tirx.PrimFunc([*func.params, *large], tirx.SeqStmt(rest), attrs=func.attrs)


def _lowering_passes() -> tvm.transform.Sequential:
    """Return TVM's passes that remove blocks, flatten buffers, and simplify the loops."""
    return tvm.transform.Sequential(
        [
            blocks.CanonicalizeLoop(),
            blocks.LowerInitBlock(),
            blocks.PlanAndUpdateBufferAllocationLocation(),
            blocks.ConvertBlocksToOpaque(),
            blocks.CompactBufferAllocation(),
            blocks.LowerMatchBuffer(),
            blocks.LowerOpaqueBlock(),
            loops.FlattenBuffer(),
            loops.NarrowDataType(32),
            blocks.LoopPartition(),
            # False turns vector loops into ordinary ones.
            loops.VectorizeLoop(False),
            loops.StorageRewrite(),
            loops.UnrollLoop(),
            loops.StmtSimplify(),
            loops.RemoveNoOp(),
            loops.BindTarget(tvm.target.Target("c")),
            loops.LowerIntrin(),
        ]
    )
