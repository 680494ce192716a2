"""Tiles and reorders the loops of every function in a TVM module for the target CPU."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from typing import Any

import tvm
from tvm import s_tir, tirx

from tinymlaas.workers.compilers.tvm.schedule.axes import split_and_merge_axes
from tinymlaas.workers.compilers.tvm.schedule.inline import inline
from tinymlaas.workers.compilers.tvm.schedule.machine import CpuModel
from tinymlaas.workers.compilers.tvm.schedule.nest import can_fuse_epilogue, make_nest
from tinymlaas.workers.compilers.tvm.schedule.stages import LoopStage, read_stages
from tinymlaas.workers.compilers.tvm.schedule.tile_search import best_tiling
from tinymlaas.workers.compilers.tvm.schedule.tir_loops import emit

_LOG = logging.getLogger(__name__)


def reschedule(mod: tvm.IRModule, machine: CpuModel) -> tvm.IRModule:
    """Return `mod` with every loop function rearranged for `machine` where that is possible.

    `mod` is the result of Relax fusion: functions over blocks, and a ``main`` that calls them. A
    function keeps its results, parameters and name; only the order of floating-point sums over
    unrolled axes may change.
    """
    rescheduled = tvm.IRModule(dict(mod.functions.items()), attrs=mod.attrs)
    for var, func in mod.functions.items():
        if isinstance(func, tirx.PrimFunc):
            rescheduled.update_func(var, reschedule_function(func, machine))
    return rescheduled


def reschedule_function(func: Any, machine: CpuModel, *, strict: bool = False) -> Any:
    """Tile a TVM function's loops for `machine`; return it unchanged if it is not understood.

    Unless `strict`, an exception also leaves it unchanged: a slow kernel is better than none.
    """
    if not _has_root_block(func):
        return func
    try:
        return _inline_and_tile(func, machine)
    except Exception:
        if strict:
            raise
        _LOG.info("a function keeps its default loops", exc_info=True)
        return func


def _inline_and_tile(func: Any, machine: CpuModel) -> Any:
    """Inline element-wise blocks, tile each reduction, and put the function together again."""
    inlined = inline(func)
    root, stages = read_stages(inlined)
    statements = list(_reschedule_stages(stages, set(root.alloc_buffers), machine))
    body = statements[0] if len(statements) == 1 else tirx.SeqStmt(statements)
    # A root block has no axes, and declares no reads or writes. Its predicate is True.
    block = s_tir.SBlock([], [], [], "root", body, alloc_buffers=list(root.alloc_buffers))
    return inlined.with_body(s_tir.SBlockRealize([], True, block))


def _has_root_block(func: Any) -> bool:
    body = func.body
    return isinstance(body, s_tir.SBlockRealize) and not body.block.iter_vars


def _reschedule_stages(
    stages: list[LoopStage], scratch: set[Any], machine: CpuModel
) -> Iterator[Any]:
    """Yield a function's rescheduled statements, fusing each reduction with its only consumer.

    A stage is one top-level loop nest. `scratch` has the function's temporary buffers; only a
    reduction into one of those can be fused, since its own result is then never stored.
    """
    reduction_by_consumer: dict[int, LoopStage] = {}
    for stage in stages:
        if stage.is_reduction and stage.out in scratch:
            follower = _only_reader(stage, stages)
            if follower is not None and can_fuse_epilogue(follower, stage):
                reduction_by_consumer[stages.index(follower)] = stage
    fused_reductions = {stages.index(stage) for stage in reduction_by_consumer.values()}
    for number, stage in enumerate(stages):
        if number in fused_reductions:
            continue
        if number in reduction_by_consumer:
            nest = split_and_merge_axes(make_nest(reduction_by_consumer[number], stage))
        elif stage.is_reduction:
            nest = split_and_merge_axes(make_nest(stage, None))
        else:
            yield stage.statement
            continue
        yield emit(nest, best_tiling(nest, machine))


def _only_reader(stage: LoopStage, stages: list[LoopStage]) -> LoopStage | None:
    readers = [s for s in stages if s is not stage and stage.out in s.reads]
    return readers[0] if len(readers) == 1 else None
