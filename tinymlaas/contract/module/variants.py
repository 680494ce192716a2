"""Chooses the compiler variants to estimate during a build, so the scheduler may skip them.

The scheduler and the workers both use this module. The choice depends only on the task, so a cached
outcome has the same estimates whichever job built it.

A *variant* is one set of compiler options. A model that is computed in *strips* works on a few rows
of its tensors at a time, which saves RAM.
"""

from __future__ import annotations

from tinymlaas.contract.compiler_names import PACKED, RAM_LIMIT
from tinymlaas.contract.device import CapabilityClass, MemoryKind, Mve
from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.contract.module.compiler import CompilerDescription, CompileTask, ConditionalVariant
from tinymlaas.contract.requests.objective import Objective

MANY_LINUX_MACS = 250_000_000
"""From this size, verifying a module takes most of a job's time on a simulated Linux board."""

_FEW_MACS = 100_000  # only larger convolutions get kernels that trade flash for speed
_MANY_MACS = 50_000_000  # QEMU takes about two seconds for these with Helium
_MUCH_RAM_BYTES = 24 << 10
_MANY_WEIGHT_BYTES = 64 << 20


def variants_to_estimate(compiler: CompilerDescription, task: CompileTask) -> list[dict[str, str]]:
    """Return the compiler options of each variant to estimate while `task` is built.

    The scheduler holds these variants back until it has the estimates. The list is empty if the
    compiler cannot compare variants, or if `task` is itself a packed, RAM-limited or conditional
    variant.
    """
    summary = task.summary
    conditional = compiler.conditional_variants or ()
    derived_options = (PACKED, *(variant.options for variant in conditional))
    if (
        not compiler.can.compares_variants
        or RAM_LIMIT in task.options
        or any(options.items() <= task.options.items() for options in derived_options)
    ):
        return []
    for_speed = task.options.get("objective", Objective.LATENCY) == Objective.LATENCY
    may_share_code = _may_ignore_objective(task)
    if not for_speed and not may_share_code:  # no variant has this code, and cycles do not decide
        return []
    cycles_decide = for_speed and not task.target.core.hosted
    # On Linux the plain kernels of a large model take minutes to verify, and never beat vectors.
    vectors_decide = for_speed and task.target.core.hosted and summary.macs >= _MANY_MACS
    changes = [*compiler.variants] if may_share_code or cycles_decide or vectors_decide else []
    changes += (
        variant.options for variant in conditional if is_worth_trying(variant, summary, task.target)
    )
    saves_ram = Objective.RAM in compiler.options.get("objective", ())
    if cycles_decide and saves_ram and (_has_costly_strips(task) or is_slow_to_simulate(task)):
        changes.append({"objective": Objective.RAM.value})
    return [task.options | change for change in changes if task.options | change != task.options]


def is_worth_trying(
    variant: ConditionalVariant, summary: ModelSummary, target: CapabilityClass
) -> bool:
    """Return whether a job should race a compiler's conditional `variant`."""
    # Products take most of a large model's time, and a decomposed one gets our vector kernels too.
    is_large = target.core.hosted and summary.macs >= MANY_LINUX_MACS
    return variant.suits(summary, target) and not (is_large and "decompose" in variant.options)


def is_slow_to_simulate(task: CompileTask) -> bool:
    """Return whether simulating inferences takes most of the time of this build."""
    return has_many_macs(task.summary) and not task.target.core.hosted


def has_many_macs(summary: ModelSummary) -> bool:
    """Return whether one call of the module does so much work that its build is a long one."""
    return (summary.stream.macs if summary.stream else summary.macs) >= _MANY_MACS


def has_large_weights(summary: ModelSummary) -> bool:
    """Return whether a build takes so much memory that no second one should run beside it."""
    return summary.weight_bytes > _MANY_WEIGHT_BYTES


def needs_much_ram(summary: ModelSummary, target: CapabilityClass) -> bool:
    """Return whether a CNN needs so much RAM that computing it in strips of rows is worth a try.

    That is more than 24 KiB, or more than half of the `target`'s RAM.
    """
    room = target.capacity(MemoryKind.RAM)
    if room is None or not has_convolution(summary):
        return False
    return summary.estimated_ram_bytes > min(_MUCH_RAM_BYTES, room // 2)


def _has_costly_strips(task: CompileTask) -> bool:
    """Return whether computing this model in strips of rows, to save RAM, may be rated as slower.

    That needs a quantised model with depthwise layers and a large RAM use, because other strips
    have no cost model. The estimate is slow to make, so it is skipped for other models.
    """
    summary = task.summary
    target = task.target
    has_cost_model = summary.quantised and not target.core.small and target.mve is Mve.NONE
    return (
        has_cost_model and _has_operator(summary, "depthwise") and needs_much_ram(summary, target)
    )


def has_convolution(summary: ModelSummary) -> bool:
    """Return whether the model has a convolution, and so may save RAM in strips of rows."""
    return _has_operator(summary, "conv")


def _has_operator(summary: ModelSummary, part_of_name: str) -> bool:
    return any(part_of_name in use.name.lower() for use in summary.operators)


def _may_ignore_objective(task: CompileTask) -> bool:
    """Return whether the variants for latency, flash and RAM may all produce the same kernels."""
    summary = task.summary
    if task.target.core.small:  # 8- and 16-bit cores have only one set of integer kernels
        return True
    return summary.quantised and (summary.macs < _FEW_MACS or not has_convolution(summary))
