"""Holds back a job's float candidates until its first int8 build shows whether they can win.

A float candidate is left out if int8 is usable and clearly faster. That is known in two ways:

- The core needs more cycles for the model's float MACs alone.
- The first float variant of the same compiler was built, and is far too slow.

The candidates stay in the table until the winner is certain, since int8 may yet fail on the user's
samples. ``--compiler all`` builds them, and ``benchmarks/skipped_floats.py`` compares the two.

The *race* is the competition of a job's candidates. A float candidate's *rival* is the int8 one
that it waits for. `NEAR` is the margin within which two candidates count as equally fast.
"""

from __future__ import annotations

from tinymlaas.contract.compiler_names import ALL
from tinymlaas.contract.device import CapabilityClass, Fpu, Mve
from tinymlaas.contract.requests.objective import Objective
from tinymlaas.contract.requests.race import NEAR
from tinymlaas.contract.results.report import candidate_name, name_of
from tinymlaas.scheduler.rules.plan import CandidateRow, Plan
from tinymlaas.scheduler.work_items import candidate_of
from tinymlaas.targets.cores import record_of

_MIN_MACS = 100_000  # in a smaller model the MACs say little about the time, and floats often win
# Of a float module's cycles without waits for memory, another variant is taken to need this share.
_MIN_VARIANT_SHARE = 2 / 3


def hold_back_floats(plan: Plan) -> None:
    """In a race for modelled time alone, make the float candidates wait for the first int8 one.

    Those of a pruned model do not wait: a float kernel may skip its zeros.
    """
    order = plan.order
    # `race.of` gives the objectives that count. With `measure`, a real board decides instead.
    by_time = [*order.race.of(order.objective)] == [Objective.LATENCY] and not order.measure
    wants_all = order.compiler == ALL or plan.early_end_rules.may_end_early or plan.has_loss_limit
    if not by_time or wants_all or plan.model.may_be_pruned:
        return
    rows = [row for row in plan.table if _is_large_and_on_core(row)]
    # The quantised candidates that do not themselves wait for another variant (`after`).
    integers = [row for row in rows if row.quantisation and row.after is None]
    # A compiler that compares its variants lists the most promising one first.
    integers.sort(key=lambda row: not (row.item and row.item.abilities.compares_variants))
    # Floats wait only for the job's int8 model, and not for an extra one with int8 weights.
    if not integers or plan.model.quantisation is not integers[0].quantisation:
        return
    floats = [row for row in rows if row.quantisation is None]
    # If int8's loss is measured against a float module, the first float is built at once.
    for row in floats[1:] if plan.needs_float_module else floats:
        row.int8_rival = integers[0]


def _is_large_and_on_core(row: CandidateRow) -> bool:
    """Return whether a candidate has many MACs, and computes them on a microcontroller's core."""
    if row.item is None or row.item.abilities.judged_by_loss:
        return False
    target = candidate_of(row.item).task.target
    on_core = not (target.accelerator or target.custom_core or target.core.hosted)
    return on_core and _count_macs(row) >= _MIN_MACS


def _count_macs(row: CandidateRow) -> int:
    if row.summary is None:
        return 0
    return row.summary.stream.macs if row.summary.stream else row.summary.macs


def release_floats(plan: Plan) -> list[CandidateRow]:
    """Stop holding back the floats that may beat their int8 rival; return those to build now."""
    released_rows = []
    for row in plan.table:
        rival = row.int8_rival
        if rival is None or rival.report is None:
            continue
        first = _find_first_variant(plan, row)
        if first is not row and first.report is None and _usable_cycles(plan, rival):
            continue  # the first variant may show that this one is needless
        if _why_float_loses(plan, row, rival) is None:
            released_rows += _release(plan, row)
    return released_rows


def release_floats_against(plan: Plan, winner: CandidateRow | None) -> bool:
    """Stop holding back the floats that may beat the `winner`; return whether there are any.

    All are released if the job needs a float module and has none.
    """
    floats = [row for row in plan.table if row.quantisation is None]
    lacks_module = plan.needs_float_module and not any(
        row.report and row.report.checked for row in floats
    )
    held_rows = [row for row in floats if row.int8_rival is not None]
    if winner is not None and not lacks_module:
        held_rows = [row for row in held_rows if _why_float_loses(plan, row, winner) is None]
    for row in held_rows:
        _release(plan, row)
    return bool(held_rows)


def drop_floats(plan: Plan, winner: CandidateRow) -> None:
    """Remove the floats that are still held back; `plan.left_out` records why they lose."""
    reasons = {
        row: reason
        for row in plan.table
        if row.int8_rival is not None and (reason := _why_float_loses(plan, row, winner))
    }
    for row, reason in reasons.items():
        assert row.item is not None  # noqa: S101 - for the type checker: it is not built
        job = candidate_of(row.item)
        name = candidate_name(job.compiler, job.task.kernels, job.task.options)
        plan.left_out.needless[name] = reason
        plan.table.remove(row)


def _release(plan: Plan, row: CandidateRow) -> list[CandidateRow]:
    """Stop holding back a float for int8. Return it, unless it also waits as a variant."""
    row.int8_rival = None
    if row.item is None or row.after is not None:
        return []
    plan.rows_by_build[row.item.digest] = row
    return [row]


def _find_first_variant(plan: Plan, row: CandidateRow) -> CandidateRow:
    """Return the first float candidate with the compiler and the kernels of `row`."""

    def compiler_of(candidate: CandidateRow) -> tuple[str, str] | None:
        build = candidate.item or candidate.build
        job = candidate_of(build) if build and candidate.quantisation is None else None
        return None if job is None else (job.compiler, job.task.kernels)

    return next(other_row for other_row in plan.table if compiler_of(other_row) == compiler_of(row))


def _usable_cycles(plan: Plan, row: CandidateRow) -> int | None:
    """Return a built candidate's cycles, or None if a slower one could be chosen instead."""
    report = row.report
    if report is None or not report.checked or report.emulated or report.chip:
        return None
    return None if plan.broken_limits_of(row) else report.cycles


def _why_float_loses(plan: Plan, row: CandidateRow, rival: CandidateRow) -> str | None:
    """Return why the unbuilt float candidate `row` cannot beat `rival`, or None if it may."""
    cycles = _usable_cycles(plan, rival)
    if cycles is None or row.item is None:
        return None
    macs = min(_count_macs(row), _count_macs(rival))
    min_float_cycles = int(macs * min_float_mac_cycles(candidate_of(row.item).task.target))
    if min_float_cycles > (1 + NEAR) * cycles:
        return f"floats take {min_float_cycles:,} cycles or more, against {cycles:,}"
    first = _find_first_variant(plan, row)
    if first.report is None or first.report.cycles is None or first.work is None:
        return None
    if _MIN_VARIANT_SHARE * min(first.work.cycles, first.report.cycles) > (1 + NEAR) * cycles:
        built = f"the float build {name_of(first.report)}"
        return f"{built} takes {first.report.cycles:,} cycles, against {cycles:,}"
    return None


def min_float_mac_cycles(target: CapabilityClass) -> float:
    """Return the fewest cycles that a float MAC takes on `target`, with the loads of its factors.

    Without an FPU these are about two thirds of what the fastest of our networks take.
    """
    core = record_of(target.core)
    if target.fpu is Fpu.NONE:
        # By instruction set: Thumb-1, Thumb-2, and all others.
        return {1: 15, 2: 8}.get(core.thumb, 6)
    if target.mve is Mve.FLOAT:
        return 0.5  # four lanes in two cycles
    # A multiplication, an addition, and ten loads for the 25 sums that the registers can hold.
    return 2.4 if core.slow_fma and not core.dual_issue else 1
