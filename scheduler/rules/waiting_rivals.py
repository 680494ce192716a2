"""Holds back candidates until a rival's build shows whether they can win a race for time.

A float candidate's *rival* is the first int8 one. On a board with an Ethos-U, the NPU's builds are
the rivals of those for the processor. A candidate is left out if its rival is usable and clearly
faster. That is known in two ways:

- The core needs more cycles for the model's MACs alone.
- The first variant of the same compiler was built, and is far too slow.

The candidates stay in the table until the winner is certain, since a rival may yet fail on the
user's samples. ``--compiler all`` builds them, and ``benchmarks/skipped_floats.py`` compares the
two.

The *race* is the competition of a job's candidates. `NEAR` is the margin within which two
candidates count as equally fast.
"""

from __future__ import annotations

from tinymlaas.contract.accelerators import ETHOS_U
from tinymlaas.contract.compiler_names import ALL
from tinymlaas.contract.device import CapabilityClass, Fpu, Mve
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.requests.objective import Objective
from tinymlaas.contract.requests.race import NEAR
from tinymlaas.contract.results.report import candidate_name, name_of
from tinymlaas.scheduler.rules.plan import CandidateRow, Plan
from tinymlaas.scheduler.work_items import candidate_of
from tinymlaas.targets.cores import record_of

_MIN_MACS = 100_000  # in a smaller model the MACs say little about the time, and floats often win
# Of a module's cycles without waits for memory, another variant is taken to need this share.
_MIN_VARIANT_SHARE = 2 / 3
# No Cortex-M is faster than Helium, whose sixteen int8 lanes take two cycles.
_MIN_INTEGER_MAC_CYCLES = 1 / 8


def hold_back_behind_rivals(plan: Plan) -> None:
    """In a race for modelled time alone, make candidates wait for a rival that is likely to win.

    Those of a pruned model do not wait: a kernel may skip its zeros.
    """
    order = plan.order
    # `race.of` gives the objectives that count. With `measure`, a real board decides instead.
    by_time = [*order.race.of(order.objective)] == [Objective.LATENCY] and not order.measure
    wants_all = order.compiler == ALL or plan.early_end_rules.may_end_early or plan.has_loss_limit
    if not by_time or wants_all or plan.model.may_be_pruned:
        return
    rows = [row for row in plan.table if _is_large_and_on_core(row)]
    floats = [row for row in rows if row.quantisation is None]
    # If int8's loss is measured against a float module, the first float is built at once.
    needed_floats = floats[:1] if plan.needs_float_module else []
    npu_rival = next(filter(_is_on_npu, plan.table), None)
    int8_rival = _find_int8_rival(plan, rows)
    for row in rows:
        if row not in needed_floats:
            row.rival = int8_rival if int8_rival and row in floats else npu_rival


def _find_int8_rival(plan: Plan, rows: list[CandidateRow]) -> CandidateRow | None:
    """Return the one of `rows` that the floats wait for, if any."""
    # The quantised candidates that do not themselves wait for another variant (`after`).
    integers = [row for row in rows if row.quantisation and row.after is None]
    # A compiler that compares its variants lists the most promising one first.
    integers.sort(key=lambda row: not (row.item and row.item.abilities.compares_variants))
    # Floats wait only for the job's int8 model, and not for an extra one with int8 weights.
    is_for_job = bool(integers) and plan.model.quantisation is integers[0].quantisation
    return integers[0] if is_for_job else None


def _is_on_npu(row: CandidateRow) -> bool:
    build = row.item or row.build
    return build is not None and candidate_of(build).task.target.accelerator in ETHOS_U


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


def release_against_rivals(plan: Plan) -> list[CandidateRow]:
    """Stop holding back the candidates that may beat their rival; return those to build now."""
    released_rows = []
    for row in plan.table:
        rival = _find_finished_rival(plan, row)
        if rival is None:
            continue
        first = _find_first_variant(plan, row)
        if first is not row and first.report is None and _usable_cycles(plan, rival):
            continue  # the first variant may show that this one is needless
        if _why_loses(plan, row, rival) is None:
            released_rows += _release(plan, row)
    return released_rows


def _find_finished_rival(plan: Plan, row: CandidateRow) -> CandidateRow | None:
    """Return the rival to compare `row` with; None if it has none, or must still wait for it.

    If the first rival is unusable, its variants count too, since one of them may keep the limits.
    """
    first = row.rival
    if first is None or first.report is None:
        return None
    if _usable_cycles(plan, first):
        return first
    kind = (id(first.quantisation), _is_on_npu(first))
    rivals = [other for other in plan.table if (id(other.quantisation), _is_on_npu(other)) == kind]
    if any(rival.report is None for rival in rivals):
        return None
    cycles = {rival: count for rival in rivals if (count := _usable_cycles(plan, rival))}
    return min(cycles, key=cycles.__getitem__, default=first)


def release_against_winner(plan: Plan, winner: CandidateRow | None) -> bool:
    """Stop holding back the candidates that may beat the `winner`; return whether there are any.

    All floats are released if the job needs a float module and has none.
    """
    floats = [row for row in plan.table if row.quantisation is None]
    lacks_module = plan.needs_float_module and not any(
        row.report and row.report.checked for row in floats
    )
    needed_rows = [
        row
        for row in plan.table
        if row.rival is not None
        if winner is None or (lacks_module and row in floats) or not _why_loses(plan, row, winner)
    ]
    for row in needed_rows:
        _release(plan, row)
    return bool(needed_rows)


def drop_held_back(plan: Plan, winner: CandidateRow) -> None:
    """Remove the candidates that still wait for a rival; `plan.left_out` records why they lose."""
    reasons = {
        row: reason
        for row in plan.table
        if row.rival is not None and (reason := _why_loses(plan, row, winner))
    }
    for row, reason in reasons.items():
        assert row.item is not None  # noqa: S101 - for the type checker: it is not built
        job = candidate_of(row.item)
        is_quantised = row.quantisation is not None
        name = candidate_name(
            job.compiler, job.task.kernels, job.task.options, quantised=is_quantised
        )
        plan.left_out.needless[name] = reason
        plan.table.remove(row)


def _release(plan: Plan, row: CandidateRow) -> list[CandidateRow]:
    """Stop holding back a candidate for its rival. Return it, unless it also waits as a variant."""
    row.rival = None
    if row.item is None or row.after is not None:
        return []
    plan.rows_by_build[row.item.digest] = row
    return [row]


def _find_first_variant(plan: Plan, row: CandidateRow) -> CandidateRow:
    """Return the first candidate with the model, the compiler and the kernels of `row`."""

    def compiler_of(candidate: CandidateRow) -> tuple[str, str] | None:
        build = candidate.item or candidate.build
        job = candidate_of(build) if build and candidate.quantisation is row.quantisation else None
        return None if job is None else (job.compiler, job.task.kernels)

    return next(other_row for other_row in plan.table if compiler_of(other_row) == compiler_of(row))


def _usable_cycles(plan: Plan, row: CandidateRow) -> int | None:
    """Return a built candidate's cycles, or None if a slower one could be chosen instead."""
    report = row.report
    if report is None or not report.checked or report.emulated or report.chip:
        return None
    return None if plan.broken_limits_of(row) else report.cycles


def _why_loses(plan: Plan, row: CandidateRow, rival: CandidateRow) -> str | None:
    """Return why the unbuilt candidate `row` cannot beat `rival`, or None if it may."""
    cycles = _usable_cycles(plan, rival)
    if cycles is None or row.item is None or _may_be_more_exact(row, rival):
        return None
    task = candidate_of(row.item).task
    in_floats = row.quantisation is None and not task.summary.quantised
    mac_cycles = min_float_mac_cycles(task.target) if in_floats else _MIN_INTEGER_MAC_CYCLES
    min_cycles = int(min(_count_macs(row), _count_macs(rival)) * mac_cycles)
    if min_cycles > (1 + NEAR) * cycles:
        subject = "floats take" if in_floats else "the processor takes"
        return f"{subject} {min_cycles:,} cycles or more, against {cycles:,}"
    first = _find_first_variant(plan, row)
    if first.report is None or first.report.cycles is None or first.work is None:
        return None
    if _MIN_VARIANT_SHARE * min(first.work.cycles, first.report.cycles) > (1 + NEAR) * cycles:
        built = f"the {'float ' if in_floats else ''}build {name_of(first.report)}"
        return f"{built} takes {first.report.cycles:,} cycles, against {cycles:,}"
    return None


def _may_be_more_exact(row: CandidateRow, rival: CandidateRow) -> bool:
    """Return whether `row` may beat a `rival` of the same model by equalling the reference."""
    summary = row.summary
    if summary is None or row.quantisation is not rival.quantisation:
        return False
    # All compute the same integers, so none comes nearer to onnxruntime's floats.
    equally_near = summary.format is ModelFormat.ONNX and summary.quantised
    return not (equally_near or (rival.report is not None and rival.report.equal))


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
