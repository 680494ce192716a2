"""Completes a module that calls the user's own copy of CMSIS-NN, and so cannot be linked here.

It adds guards, which check that copy's version and scratch sizes. It also adds stand-ins: our own
kernels under Arm's names, on which the calls can be tested on this machine.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from tinymlaas.contract.module.compiler import Compiled, CompileTask, Unlinked
from tinymlaas.workers.compilers.cmsis_nn.source import guards
from tinymlaas.workers.compilers.cmsis_nn.source.stand_ins import write_stand_ins
from tinymlaas.workers.compilers.source_trees.arm_buffers import ScratchBuffer

_INIT_FILE = "scratch_check.c"
_UNLINKED = (
    "source code for your own CMSIS-NN, 4.1 or later, with an arena of {arena:,} B. Arm's code has "
    "not run: the calls were checked on this machine with tinymlaas's stand-ins for it, so run the "
    "self-test of an export on your board"
)


def header_name(entry: str) -> str:
    """Return the name of the header through which the module with this `entry` gets CMSIS-NN."""
    return f"{entry}_cmsis_nn.h"


def complete_module(
    compiled: Compiled,
    task: CompileTask,
    reserved_buffers: Sequence[tuple[ScratchBuffer, int]],
    out: Path,
) -> Compiled:
    """Write the guards and the stand-ins into `out`, and return `compiled` with them."""
    header = header_name(compiled.entry)
    init = f"{task.name}_check"
    init_source = guards.generate_init(
        task.name,
        function=init,
        header=header,
        reserved_buffers=reserved_buffers,
        setup=compiled.init,
    )
    header_text = guards.generate_header(task.name, task.target, compiled.init)
    (out / header).write_text(header_text, newline="\n")
    (out / _INIT_FILE).write_text(init_source, newline="\n")
    reason = _UNLINKED.format(arena=compiled.arena.size)
    return compiled.model_copy(
        update={
            "init": init,
            "sources": (*compiled.sources, _INIT_FILE),
            "unlinked": Unlinked(reason=reason, stand_ins=write_stand_ins(out)),
        }
    )
