"""Decides what a ``--max-loss`` job compresses its model for, and which candidates it builds.

The *plain* module is the quantised one without compression. *Own memory* is the memory inside an
accelerator, which holds its weights in place of the flash. A *load* is the time of an inference
divided by the time that is available for it.
"""

from __future__ import annotations

from tinymlaas.contract.codes import Message
from tinymlaas.contract.compiler_names import PACKED, RACES
from tinymlaas.contract.device import CapabilityClass, DeviceProfile, MemoryKind
from tinymlaas.contract.errors import ReasonCode
from tinymlaas.contract.job.order import CompileOrder
from tinymlaas.contract.job.pool_messages import (
    CompressedForm,
)
from tinymlaas.contract.module.compiler import CompilerDescription
from tinymlaas.contract.module.compression import Goal
from tinymlaas.contract.results.report import CandidateReport, CandidateStatus
from tinymlaas.contract.tensors import DType
from tinymlaas.scheduler.dispatch.pools import KnownPools
from tinymlaas.scheduler.rules.nearest_miss import fails_only_on_limits
from tinymlaas.scheduler.rules.plan import Plan
from tinymlaas.scheduler.work_items import (
    candidate_of,
)

# Compiling may shrink weights a little, so they may exceed the limit by this factor.
# `rules.rejections` allows the same for the board's own flash.
_WEIGHT_SLACK = 1.25
_ROUNDS = 2  # of compressing: another one follows if the estimates were too low
_ROUNDS_FOR_OWN_MEMORY = 3  # that memory comes in whole blocks, so a correction may fall short
_NOMINAL_INSTRUCTIONS = 1_000_000  # stand for the plain module's time where only ratios matter


def reject_oversized(plan: Plan) -> None:
    """Reject, without building, uncompressed candidates whose weights exceed the flash limit.

    A compiler that can drop weights still tries the smallest variant of the model. One that keeps
    its weights in an accelerator tries all variants.
    """
    limit = plan.order.race.limits.flash_bytes
    original_summaries = [
        row.summary for row in plan.table if row.summary and row.quantisation is None
    ]
    if (
        original_summaries and original_summaries[0].dtype is not DType.FLOAT32
    ):  # so a skipped quantisation needs no row
        plan.table = [row for row in plan.table if row.report is None or row.summary is not None]
    sizes = [row.summary.weight_bytes for row in plan.table if row.summary]
    for row in plan.table if limit is not None else ():
        if row.item is None or row.summary is None or limit is None:
            continue
        job = candidate_of(row.item)
        size = row.summary.weight_bytes
        abilities = row.item.abilities
        may_fit = abilities.own_memory or (abilities.drops_weights and size == min(sizes))
        if size > _WEIGHT_SLACK * limit and not may_fit:
            row.spare = row.limited = None
            reason = f"its weights alone take {size:,} B, and {limit:,} B are allowed"
            row.record(
                CandidateReport(
                    compiler=job.compiler,
                    kernels=job.task.kernels,
                    options=job.task.options,
                    status=CandidateStatus.REJECTED,
                    reasons=(Message(reason, ReasonCode.TOO_LARGE.value),),
                    reason_code=ReasonCode.TOO_LARGE,
                    action_digest=job.action_digest,
                )
            )


def next_goal(
    plan: Plan,
    board: DeviceProfile,
    pools: KnownPools,
    rounds_done: int,
    last: CompressedForm | None,
) -> Goal | None:
    """Return the limits for the next round of compression; None if no round should follow.

    A later round tightens those limits that `last`, the compressed model built last, has exceeded.
    """
    limits = plan.order.race.limits
    reports = plan.reports()
    if not rounds_done:
        needed = any(fails_only_on_limits(report, limits) for report in reports)
        return _goal(plan, pools) if needed or plan.order.always_compresses else None
    goal = _goal(plan, pools)
    rounds = _ROUNDS if goal.own_memory is None else _ROUNDS_FOR_OWN_MEMORY
    if rounds_done >= rounds or last is None or not last.form.fits:
        return None
    digest = last.inspection.source_digest
    built = [r for r in reports if r.compression and r.compression.model_digest == digest]
    # The built module was `excess` times its limit, so aim that far below its predicted size.
    tighter_limits = {
        name: int(getattr(last.form, name) / excess)
        for name, excess in _usage_to_limit_ratios(plan, board.capability_class(), built).items()
        if excess > 1
    }
    return goal.model_copy(update=tighter_limits) if tighter_limits else None


def _usage_to_limit_ratios(
    plan: Plan, target: CapabilityClass, built: list[CandidateReport]
) -> dict[str, float]:
    """Return, for flash, RAM and instructions, the best built module's use divided by its limit."""
    limits = plan.order.race.limits
    ratios: dict[str, float] = {}
    for name, room in (
        ("flash_bytes", target.capacity(MemoryKind.FLASH)),
        ("ram_bytes", target.capacity(MemoryKind.RAM)),
        ("instructions", None),
    ):
        limit = min((n for n in (getattr(limits, name), room) if n is not None), default=None)
        least = min((n for r in built if (n := getattr(r, name)) is not None), default=None)
        if limit is not None and least is not None:
            ratios[name] = least / max(limit, 1)
    if memories := [r.own_memory for r in built if r.own_memory]:
        # As in `_goal`, "flash_bytes" then stands for the accelerator's memory.
        ratios["flash_bytes"] = min(m.needed_bytes / max(m.available_bytes, 1) for m in memories)
    if (load := _min_real_time_load(built, limits.seconds)) is not None:
        ratios["instructions"] = max(load, ratios.get("instructions", 0.0))
    return ratios


def _min_real_time_load(reports: list[CandidateReport], seconds: float | None) -> float | None:
    """Return the lowest ratio of inference time to available time among `reports`.

    The available time is the limit `seconds`, or the time between two inputs of a stream if that is
    shorter. The result is None if no report has such a ratio.
    """

    def load(report: CandidateReport) -> float:
        of_limit = (report.worst_milliseconds or 0.0) / (1e3 * seconds) if seconds else 0.0
        return max(of_limit, (report.real_time and report.real_time.load) or 0.0)

    return min(filter(None, map(load, reports)), default=None)


def _goal(plan: Plan, pools: KnownPools) -> Goal:
    """Return the flash, RAM, instruction and loss limits that a compressed model must meet.

    A time limit is converted to instructions, using the job's uncompressed quantised builds.
    """
    order = plan.order
    limits = plan.order.race.limits
    sizing_compiler = _sizing_compiler(pools)
    options = {
        n: value
        for n, value in order.options.items()
        if sizing_compiler and n in sizing_compiler.options
    }
    uncompressed = [
        row.report
        for row in plan.table
        if row.report and row.summary and row.summary.quantised and row.compression is None
    ]
    memories = (r.own_memory for r in uncompressed if r.own_memory)
    chip_memory = min(memories, key=lambda memory: memory.needed_bytes, default=None)
    # Packed weights cannot be counted on in an accelerator, or with another named compiler.
    if chip_memory is not None or not (
        order.compiler in RACES or _is_named_compiler(order, sizing_compiler)
    ):
        # Predict the sizes without packed weights.
        options |= dict.fromkeys(PACKED, "none")
    instructions = limits.instructions
    plain_instructions = None
    if instructions is not None and sizing_compiler is not None:
        instruction_counts = (
            r.instructions for r in uncompressed if r.compiler == sizing_compiler.name
        )
        plain_instructions = next(filter(None, instruction_counts), None)
    if (load := _min_real_time_load(uncompressed, limits.seconds)) is not None and (
        plain_instructions or instructions is None
    ):
        # To keep up, the module may take 1 / load times as long as the plain one.
        plain_instructions = plain_instructions or _NOMINAL_INSTRUCTIONS
        max_instructions_in_time = int(plain_instructions / load)
        instructions = (
            max_instructions_in_time
            if instructions is None
            else min(instructions, max_instructions_in_time)
        )
    return Goal(
        flash_bytes=limits.flash_bytes if chip_memory is None else chip_memory.available_bytes,
        ram_bytes=limits.ram_bytes if chip_memory is None else None,
        instructions=instructions,
        max_loss=limits.loss,
        objective=order.objective.value,
        options=options,
        plain_instructions=plain_instructions,
        own_memory=chip_memory,
        fastest=order.wants_fastest,
    )


def _sizing_compiler(pools: KnownPools) -> CompilerDescription | None:
    """Return the compiler for which the sizes of compressed models are predicted."""
    return next(
        (compiler for compiler in pools.all_compilers() if compiler.can.sizes_compression), None
    )


def _is_named_compiler(order: CompileOrder, compiler: CompilerDescription | None) -> bool:
    return compiler is not None and order.compiler.partition("/")[0] == compiler.name


def orders_for_variant(
    order: CompileOrder, form: CompressedForm, device: DeviceProfile, pools: KnownPools
) -> list[CompileOrder]:
    """Return the compile orders for one compressed model, with and without packed weights.

    They use the options for which its size was predicted. If the user or the board calls for
    another compiler, that compiler's candidates compete as usual.
    """
    order = order.model_copy(update={"shapes": {}, "signature": None})
    sizing_compiler = _sizing_compiler(pools)
    is_sizing_compiler_wanted = _is_named_compiler(order, sizing_compiler) or (
        order.compiler in RACES and not device.accelerator
    )
    if (
        sizing_compiler is None
        or not is_sizing_compiler_wanted
        or not sizing_compiler.can.packed_weights
    ):
        return [order]
    flash_limits = (
        order.race.limits.flash_bytes,
        device.capability_class().capacity(MemoryKind.FLASH),
    )
    max_flash = min((limit for limit in flash_limits if limit is not None), default=None)
    predicted_options = form.form.options
    variants = [predicted_options]
    # Add the other choice of packing: packed if flash is limited, unpacked if that may fit.
    if not PACKED.items() <= predicted_options.items():
        if form.inspection.packable and max_flash is not None:
            variants.append(predicted_options | PACKED)
    elif max_flash is None or form.inspection.summary.weight_bytes < max_flash:
        variants.append(predicted_options | dict.fromkeys(PACKED, "none"))
    user_options = {
        name: value for name, value in order.options.items() if name in sizing_compiler.options
    }
    kernels = next(
        (
            kernel_set
            for kernel_set in sizing_compiler.kernels
            if kernel_set not in sizing_compiler.can.spare_kernels
        ),
        None,
    )
    compiler = sizing_compiler.name if kernels is None else f"{sizing_compiler.name}/{kernels}"
    return [
        order.model_copy(update={"compiler": compiler, "options": variant_options | user_options})
        for variant_options in variants
    ]
