"""Checks a compiler's estimate of a module's size against the board's memory."""

from __future__ import annotations

from tinymlaas.contract.compiler import CompileTask, Estimate
from tinymlaas.contract.device import CapabilityClass, MemoryKind
from tinymlaas.contract.errors import DoesNotFit, Failure, UnsupportedModel
from tinymlaas.toolchain.footprint import kilobytes
from tinymlaas.workers.compilers.interface import Compiler


def check_room(estimate: Estimate, target: CapabilityClass) -> None:
    """Refuse a module that is too large for `target` even by the lowest estimate.

    Raises:
        DoesNotFit: flash or RAM or both are too small; names the sizes.
    """
    reasons = []
    for kind, what, needed, certain in (
        (MemoryKind.FLASH, "flash", estimate.flash_bytes, estimate.flash_at_least),
        (MemoryKind.RAM, "RAM", estimate.ram_bytes, estimate.ram_at_least),
    ):
        capacity = target.capacity(kind)
        if capacity is not None and certain > capacity:
            amount = kilobytes(max(needed, certain))
            reasons.append(f"needs {amount} {what} of {kilobytes(capacity)} (estimated)")
    if reasons:
        raise DoesNotFit(*reasons)


def hint(task: CompileTask, model: bytes, compiler: Compiler) -> Estimate | None:
    """Return the compiler's estimate for `task` on the static `model`; None if there is none.

    If the estimate fails or takes too long, there is none: the module may still compile.

    Raises:
        UnsupportedModel: the compiler cannot take the task.
    """
    try:
        return compiler.estimate(task, model)
    except Failure:
        return None


def estimate(task: CompileTask, model: bytes, compiler: Compiler) -> Estimate | None:
    """Return the estimated size for `task` on the static `model`; None if there is none.

    Raises:
        UnsupportedModel: the compiler does not take the task.
        CompilerCrashed: it does not answer whether it takes the task.
    """
    support = compiler.supports(task, model)
    if not support.ok:
        raise UnsupportedModel(*support.reasons)
    return hint(task, model, compiler)
