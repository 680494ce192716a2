"""Chooses the compiler variants to estimate during a build, so the scheduler may skip them.

The scheduler and the workers both use this module. The choice depends only on the task, so a cached
outcome has the same estimates whichever job built it.
"""

from __future__ import annotations

from tinymlaas.contract.compiler_names import PACKED, RAM_LIMIT
from tinymlaas.contract.module.compiler import CompilerDescription, CompileTask

_FEW_MACS = 100_000  # only larger convolutions get kernels that trade flash for speed


def variants_to_estimate(compiler: CompilerDescription, task: CompileTask) -> list[dict[str, str]]:
    """Return the compiler options of each variant to estimate while `task` is built.

    The scheduler holds these variants back until it has the estimates. The list is empty if the
    compiler cannot compare variants, or if `task` is itself a packed, RAM-limited or conditional
    variant.
    """
    summary, conditional = task.summary, compiler.conditional_variants or ()
    derived = (PACKED, *(each.options for each in conditional))
    if (
        not compiler.can.compares_variants
        or RAM_LIMIT in task.options
        or any(each.items() <= task.options.items() for each in derived)
    ):
        return []
    changes = [*compiler.variants] if _may_ignore_objective(task) else []
    changes += (each.options for each in conditional if each.suits(summary, task.target))
    return [task.options | each for each in changes if task.options | each != task.options]


def _may_ignore_objective(task: CompileTask) -> bool:
    """Return whether the variants for latency, flash and RAM may all produce the same kernels.

    If not, waiting for their estimates would save no build, so they all start at once.
    """
    summary = task.summary
    if task.target.core.small:  # 8- and 16-bit cores have only one set of integer kernels
        return True
    convolves = any("conv" in use.name.lower() for use in summary.operators)
    return summary.quantised and (summary.macs < _FEW_MACS or not convolves)
