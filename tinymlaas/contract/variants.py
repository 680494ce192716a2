"""Says which variants of a candidate are estimated with its build, so that a race may skip them.

Scheduler and workers both ask here. The answer depends only on the task, so a stored outcome has
the same estimates whichever job had it built.
"""

from __future__ import annotations

from tinymlaas.contract.compiler import CompilerDescription, CompileTask
from tinymlaas.contract.compiler_names import PACKED, RAM_LIMIT

_FEW_MACS = 100_000  # only larger convolutions get kernels that trade flash for speed


def compared_variants(compiler: CompilerDescription, task: CompileTask) -> list[dict[str, str]]:
    """Return the options of the variants that wait for `task`, if it is the first of its race."""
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
    """Return whether all objectives may give the same kernels. If not, they start together."""
    summary = task.summary
    if task.target.core.small:  # these have one set of integer kernels
        return True
    convolves = any("conv" in use.name.lower() for use in summary.operators)
    return summary.quantised and (summary.macs < _FEW_MACS or not convolves)
