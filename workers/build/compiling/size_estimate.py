"""Asks a compiler for estimates of modules, and checks their size against the board's memory.

A variant is the same task with other compiler options. An estimate has likely sizes, and lower
bounds whose names end in `_at_least`.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from functools import cache

from tinymlaas.contract.codes import Code
from tinymlaas.contract.device import CapabilityClass, MemoryKind
from tinymlaas.contract.errors import DoesNotFit, Failure, MachineFault, Rejection, UnsupportedModel
from tinymlaas.contract.job.jobs import VariantEstimate
from tinymlaas.contract.module.compiler import CompileTask, Estimate
from tinymlaas.contract.module.variants import variants_to_estimate
from tinymlaas.module.toolchain.cross_compilers import why_toolchain_declines
from tinymlaas.module.toolchain.footprint import format_size
from tinymlaas.module.verify.machines import too_large_to_run
from tinymlaas.workers.build.compiling.job_limits import estimated_sizes
from tinymlaas.workers.compilers.built_in_compiler import BuiltInCompiler, Hint
from tinymlaas.workers.compilers.interface import Compiler

_CLEARLY_SMALLER = 0.95  # a variant's code or constants, as a share of the module's


def check_estimate_fits(estimate: Estimate, target: CapabilityClass) -> None:
    """Refuse a module that is too large for `target` even by the lowest estimate.

    Raises:
        DoesNotFit: flash or RAM or both are too small; names the sizes.
    """
    reasons = []
    for kind, memory_name, needed, lower_bound in (
        (MemoryKind.FLASH, "flash", estimate.flash_bytes, estimate.flash_at_least),
        (MemoryKind.RAM, "RAM", estimate.ram_bytes, estimate.ram_at_least),
    ):
        capacity = target.capacity(kind)
        if capacity is not None and lower_bound > capacity:
            size = max(needed, lower_bound)
            reasons.append(
                Code.ESTIMATED_TOO_LARGE(
                    needed=format_size(size),
                    memory=memory_name,
                    available=format_size(capacity),
                    needed_bytes=size,
                )
            )
    if reasons:
        raise DoesNotFit(*reasons)


class ArenaTooLarge(DoesNotFit):
    """No region of the board's RAM holds the module's arena. `sizes` are its report's fields."""

    def __init__(self, reason: str, sizes: dict[str, object]) -> None:
        """Keep the sizes that are known with the reason."""
        super().__init__(reason)
        self.sizes = sizes


def check_arena_fits(arena_bytes: int, target: CapabilityClass) -> None:
    """Raise `ArenaTooLarge` unless one region of the board's RAM holds an arena of this size."""
    regions = [region.length for region in target.memory if region.kind is MemoryKind.RAM]
    if not regions or arena_bytes <= max(regions):
        return
    available = format_size(max(regions)) + (" in the largest region" if len(regions) > 1 else "")
    reason = Code.ESTIMATED_TOO_LARGE(
        needed=format_size(arena_bytes), memory="RAM", available=available, needed_bytes=arena_bytes
    )
    raise ArenaTooLarge(reason, estimated_sizes(flash_bytes=None, ram_bytes=arena_bytes))


def estimate_each(tasks: Sequence[CompileTask], model: bytes, compiler: Compiler) -> list[Hint]:
    """Return an `Estimate`, a `Rejection` or None for each task, in the order of `tasks`.

    `model` is the model file with static shapes. None means that the compiler makes no estimates,
    or that this one failed or timed out; the module may still compile.
    """
    if len(tasks) > 1 and isinstance(compiler, BuiltInCompiler):
        with suppress(Rejection, Failure):  # if the batch fails, estimate each task separately
            return compiler.estimates(tasks, model)
    return [_estimate_or_rejection(task, model, compiler) for task in tasks]


def _estimate_or_rejection(task: CompileTask, model: bytes, compiler: Compiler) -> Hint:
    """Return the estimate or the refusal; None if the compiler failed, and not this machine."""
    try:
        return compiler.estimate(task, model)
    except Rejection as error:
        return error
    except MachineFault:
        raise
    except Failure:
        return None


def estimate_with_variants(
    task: CompileTask, model: bytes, compiler: Compiler
) -> tuple[Estimate | None, tuple[VariantEstimate, ...]]:
    """Return the estimate for `task`, and estimates of the variants that are compared with it.

    The scheduler uses the latter to skip variants that cannot win; see `contract.module.variants`.

    Raises:
        Rejection: the compiler cannot take the task.
    """
    variants = variants_to_estimate(compiler.describe(), task)
    variant_tasks = (task.model_copy(update={"options": options}) for options in variants)
    base_estimate, *variant_estimates = estimate_each([task, *variant_tasks], model, compiler)
    # A batch of estimates loses the error's type, so ask again.
    if variants and isinstance(base_estimate, Rejection):
        base_estimate = _estimate_or_rejection(task, model, compiler)
    if isinstance(base_estimate, Rejection):
        raise base_estimate
    return base_estimate, tuple(
        compare_variant(estimate, options, base_estimate, task.target)
        for options, estimate in zip(variants, variant_estimates, strict=True)
        if isinstance(estimate, Estimate)
    )


def compare_variant(
    variant: Estimate,
    options: dict[str, str],
    base_estimate: Estimate | None,
    target: CapabilityClass,
) -> VariantEstimate:
    """Return how the `variant` with `options` differs from the module that is being built."""
    comparison = VariantEstimate(
        options=options,
        cycles_at_least=variant.cycles_at_least,
        too_large_to_run=too_large_to_run(variant, target),
    )
    if base_estimate is None:
        return comparison
    differences: dict[str, object] = {
        "same_code": bool(base_estimate.code_digest)
        and variant.code_digest == base_estimate.code_digest
    }
    if (extra := variant.comparable_cycles - base_estimate.comparable_cycles) > 0:
        # A variant with more cycles may still be faster if it is smaller and waits less for flash.
        pairs = zip(_code_and_constants(variant), _code_and_constants(base_estimate), strict=True)
        smaller = any(size < _CLEARLY_SMALLER * other for size, other in pairs)
        differences |= {"extra_cycles": extra, "may_wait_less": smaller}
        differences |= {"flash_bytes": variant.flash_bytes, "ram_bytes": variant.ram_bytes}
    return comparison.model_copy(update=differences)


def _code_and_constants(estimate: Estimate) -> tuple[int, int]:
    """Return the flash bytes of code and of constants, taking the lower bound as the constants."""
    return estimate.flash_bytes - estimate.flash_at_least, estimate.flash_at_least


def checked_estimates(tasks: Sequence[CompileTask], model: bytes, compiler: Compiler) -> list[Hint]:
    """Return the same as `estimate_each`, but first check that the compiler supports each task.

    An unsupported task gets an `UnsupportedModel`, and one whose check fails gets None.
    """
    hints: dict[int, Hint] = {}
    describe = cache(compiler.describe)
    for number, task in enumerate(tasks):
        try:
            if reason := why_toolchain_declines(describe().name, task.target.core):
                hints[number] = UnsupportedModel(reason)
            elif reasons := compiler.supports(task, model).reasons:
                hints[number] = UnsupportedModel(*reasons)
        except Failure:
            hints[number] = None
    supported = [number for number in range(len(tasks)) if number not in hints]
    hints.update(
        zip(supported, estimate_each([tasks[n] for n in supported], model, compiler), strict=True)
    )
    return [hints[number] for number in range(len(tasks))]
