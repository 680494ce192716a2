"""Holds back variants of a compiler until its first one has shown whether they are worth a build.

The build of the first variant also asks the compiler for estimates of the others, which takes a
small part of a build's time. A variant is not built if it has the same code as the first, or if
only latency counts, the first is usable, and a bound or an estimate with a wide margin says that
it is slower. ``--compiler all`` builds all, and ``benchmarks/variants.py`` compares the two.

Waiting costs time where workers are idle, so a variant waits only if it is likely to be needless;
see `contract.module.variants`.

`NEAR` is the margin within which two candidates count as equally fast. A variant's *bound* is the
fewest cycles that it can take.
"""

from __future__ import annotations

from collections.abc import Container, Mapping, Sequence

from tinymlaas.contract.compiler_names import ALL
from tinymlaas.contract.device import DeviceProfile
from tinymlaas.contract.job.jobs import VariantEstimate
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.module.compiler import CompilerDescription, CompileTask
from tinymlaas.contract.module.timing import Work
from tinymlaas.contract.module.variants import is_slow_to_simulate, variants_to_estimate
from tinymlaas.contract.requests.objective import Objective
from tinymlaas.contract.requests.race import NEAR
from tinymlaas.contract.results.report import CandidateReport, CandidateStatus, name_of
from tinymlaas.scheduler.rules.early_choice import is_fallback
from tinymlaas.scheduler.rules.fallback_candidates import may_exceed_ram_limit
from tinymlaas.scheduler.rules.plan import CandidateRow, Plan
from tinymlaas.scheduler.rules.smaller_modules import crowded_memories, estimate_report
from tinymlaas.scheduler.work_items import candidate_of
from tinymlaas.targets.speed import scale_data_waits, wait_cycles

# Of a variant's estimated extra cycles, only this share counts, less the cycles by which the
# estimate may be wrong for the smallest layers.
_TRUSTED_SHARE = 0.5
_NOISE_CYCLES = 5_000
_MAX_SCALAR_MACS = 5_000_000_000


def hold_back_variants(plan: Plan, descriptions: Sequence[CompilerDescription]) -> None:
    """Make compiler variants that may be unnecessary wait for their compiler's first build.

    Nothing is held back with ``--compiler all``, or with ``--budget``, which builds the most
    promising candidates first. With ``--first`` only fallback variants are held back, because they
    could not end the race before the first variant anyway.
    """
    if plan.order.compiler == ALL or plan.order.budget is not None:
        return
    compilers = {description.name: description for description in descriptions}
    # For each model, compiler and kernels: the first row, and the variants that it estimates.
    firsts: dict[object, tuple[CandidateRow, list[dict[str, str]]]] = {}
    for row in plan.table:
        if row.item is None or not row.item.abilities.compares_variants:
            continue
        job = candidate_of(row.item)
        # The rows of one form of the model, such as float or int8, share one summary object.
        family = (id(row.summary), job.compiler, job.task.kernels)
        if family not in firsts:
            firsts[family] = row, variants_to_estimate(compilers[job.compiler], job.task)
        first, estimated_options = firsts[family]
        if not plan.order.first:
            is_held_back = job.task.options in estimated_options
        else:
            is_held_back = row is not first and is_fallback(job.task.options, plan)
        if is_held_back:
            row.after = first


def release_stored_variants(plan: Plan, stored: Container[str]) -> None:
    """With ``--first``, stop holding back the variants whose results are already `stored`.

    `stored` holds action digests. Such variants need no build, so they all take part in the race.
    """
    for row in plan.table if plan.order.first else ():
        if row.after is not None and row.item is not None and row.item.digest in stored:
            row.after = None
            plan.rows_by_build[row.item.digest] = row


def release_variants(plan: Plan, *, has_winner: bool = False) -> list[CandidateRow]:
    """Return the held-back variants that are worth building now that the first is built.

    A variant that cannot win is removed from the table, and `plan.left_out` records the reason.
    If the first may yet fail on the user's samples, that waits until the job `has_winner`.
    If the first needs too much RAM, the variants are compared with its build for that limit.
    """
    released_rows = []
    for row in [*plan.table]:
        first = row.after
        if first is None or first.report is None or row.item is None or row.rival:
            continue
        task = candidate_of(row.item).task
        options = task.options
        estimate = _estimate_for(options, first.variants)
        first_report = first.report
        if (limited := first.raced_limited) is not None:
            if limited.report is None:
                continue
            estimate = estimate and _compare_with_limited(estimate, first_report, limited.report)
            first = limited
            first_report = limited.report
        avoidable_wait_cycles = None
        if estimate and first.work and first.board:
            avoidable_wait_cycles = count_avoidable_waits(
                estimate, first_report, first.work, first.board
            )
        within_limits = not plan.broken_limits_of(first)
        skip_reason = _skip_reason(
            plan, task, first_report, estimate, avoidable_wait_cycles, within_limits=within_limits
        )
        if skip_reason is not None and first.unsampled is not None and not has_winner:
            continue
        row.after = None
        if skip_reason is None:
            plan.rows_by_build[row.item.digest] = row
            released_rows.append(row)
        else:
            plan.table.remove(row)
            plan.left_out.needless[
                name_of(first_report.model_copy(update={"options": options}))
            ] = skip_reason
            if estimate and (report := estimate_report(first_report, estimate)):
                plan.left_out.estimated += (report,)
    return released_rows


def _estimate_for(
    options: Mapping[str, str], estimates: Sequence[VariantEstimate]
) -> VariantEstimate | None:
    return next((estimate for estimate in estimates if estimate.options == options), None)


def _compare_with_limited(
    variant: VariantEstimate, first: CandidateReport, limited: CandidateReport
) -> VariantEstimate:
    """Return how `variant` differs from the build of `first` that is `limited` in its RAM.

    The limit would not make the variant faster, so its own cycles are a lower bound.
    """
    extra_cycles = 0
    if variant.extra_cycles and first.comparable_cycles and limited.comparable_cycles:
        cycles_lost_to_limit = limited.comparable_cycles - first.comparable_cycles
        extra_cycles = max(variant.extra_cycles - cycles_lost_to_limit, 0)
    return variant.model_copy(update={"same_code": False, "extra_cycles": extra_cycles})


def _skip_reason(
    plan: Plan,
    task: CompileTask,
    first: CandidateReport,
    variant: VariantEstimate | None,
    waits: int | None,
    *,
    within_limits: bool,
) -> str | None:
    """Return the reason to skip a variant, or None if it must be built.

    `first` is the report of the compiler's first variant, whose build made the estimate `variant`.
    """
    order = plan.order
    limits = plan.order.race.limits
    if variant is None:
        return None
    # A variant over the RAM limit is recompiled with that limit, and its code may then differ.
    if variant.same_code and not may_exceed_ram_limit(first, limits):
        return f"the same code as {name_of(first)}"
    linked = first.status is CandidateStatus.BUILT and within_limits
    if order.first and linked and variant.too_large_to_run:
        return f"like {name_of(first)}, it is too large for every simulator"
    by_modelled_cycles = [*order.race.of(order.objective)] == [Objective.LATENCY]
    if not by_modelled_cycles or order.measure:
        return None
    # All variants compute the same integers, so none comes nearer to onnxruntime's floats. Where a
    # layer quantises its own input, only chance decides which values round to the next step.
    is_dynamic = any(use.name == "DynamicQuantizeLinear" for use in task.summary.operators)
    equally_near = task.summary.format is ModelFormat.ONNX and (
        task.summary.quantised or is_dynamic
    )
    # The loss of accuracy is measured later, and is the same for all bit-exact variants.
    exact = (first.equal or equally_near) if limits.loss is None else first.bit_exact
    usable = first.status is CandidateStatus.VERIFIED and within_limits
    if crowded_memories(first) and not is_slow_to_simulate(task):
        waits = None  # the result is to name a smaller module, so only a bound counts
    reason = None if first.cycles is None else why_slower(variant, first.cycles, waits)
    if task.target.core.hosted and variant.extra_cycles > first.comparable_cycles:
        reason = "it has no vector kernels"
        # Verifying plain ones would take many minutes, for a mere chance of a smaller error.
        exact = exact or task.summary.macs > _MAX_SCALAR_MACS
    return reason if usable and exact else None


def count_avoidable_waits(
    variant: VariantEstimate, first: CandidateReport, work: Work, board: DeviceProfile
) -> int:
    """Return how many cycles of waiting for memory `variant` might save, of the `first` build's."""
    # Waits for data are taken to shrink in proportion to the variant's size in flash.
    share = min(variant.flash_bytes / first.flash_bytes, 1) if first.flash_bytes else 0
    return max(wait_cycles(work, board) - scale_data_waits(work, board, share), 0)


def why_slower(variant: VariantEstimate, cycles: int, waits: int | None) -> str | None:
    """Return why `variant` is too slow to beat a module that takes `cycles`; None if it may.

    `waits` of those cycles are waits for memory that a smaller variant might save. Without
    that number, only the variant's certain bound counts.
    """
    if variant.cycles_at_least > (1 + NEAR) * cycles:
        return f"at least {variant.cycles_at_least:,} cycles, against {cycles:,}"
    if waits is None:
        return None
    saved_wait_cycles = waits if variant.may_wait_less else 0
    noise = min(_NOISE_CYCLES, cycles)
    # It loses if even a cautious part of its extra cycles exceeds the margin.
    if _TRUSTED_SHARE * variant.extra_cycles - noise - saved_wait_cycles > NEAR * cycles:
        return f"estimated to take roughly {variant.extra_cycles / cycles:.0%} more cycles"
    return None
