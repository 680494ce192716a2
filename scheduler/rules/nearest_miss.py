"""Reports the candidate that came closest to a job's limits when none meets them.

For a ``--max-loss`` job that has a winner, it reports that module's loss of accuracy instead.
"""

from __future__ import annotations

from collections.abc import Iterator
from enum import IntEnum, auto
from math import ceil, inf
from typing import NamedTuple

from tinymlaas.contract.codes import Code, with_text
from tinymlaas.contract.device import Core, MemoryKind
from tinymlaas.contract.errors import ReasonCode
from tinymlaas.contract.module.compiler import Estimate
from tinymlaas.contract.module.compressed_modules import (
    describe_student,
    loss_text,
    suggest_compressing,
)
from tinymlaas.contract.module.manifest import Level
from tinymlaas.contract.module.planned_sizes import max_flash_bytes, stack_reserve
from tinymlaas.contract.requests.race import Limits
from tinymlaas.contract.results.report import (
    CandidateReport,
    CandidateStatus,
    CompileResult,
    name_of,
)
from tinymlaas.contract.tensors import DType
from tinymlaas.scheduler.rules.memory_misses import list_memory_misses
from tinymlaas.scheduler.rules.plan import COMPRESS, CandidateRow, Plan
from tinymlaas.scheduler.rules.race_rules import broken_limits

_FLAG_OF_SIZE = {
    "flash_bytes": "--max-flash",
    "ram_bytes": "--max-ram",
    "instructions": "--max-instructions",
}
_TIME = "milliseconds"
_MAX_WEIGHTS_PER_BYTE = 16  # of flash; pruning and packing have reached about four
# A *form* is one compressed variant of the model.
_WON_BY_LOSS = "of the compressed forms that fit, it has the least expected loss"
_WON_BY_SPEED = "the fastest compressed form whose expected and measured loss are within the limit"
_USABLE_STATUSES = (CandidateStatus.VERIFIED, CandidateStatus.BUILT)


def fails_only_on_limits(report: CandidateReport, limits: Limits) -> bool:
    """Return whether a candidate would work, but for the board's memory or the job's limits."""
    if report.status in _USABLE_STATUSES:
        return bool(broken_limits(report, limits))
    return report.cause is ReasonCode.TOO_LARGE


def measure_excess(report: CandidateReport, limits: Limits) -> dict[str, float]:
    """Return use divided by limit, for each limit on size or time that a candidate exceeds."""
    pairs = {name: (getattr(report, name), getattr(limits, name)) for name in _FLAG_OF_SIZE}
    ratios = {
        name: number / max(limit, 1)
        for name, (number, limit) in pairs.items()
        if number is not None and limit is not None and number > limit
    }
    if limits.seconds and (report.worst_milliseconds or 0.0) > 1e3 * limits.seconds:
        ratios[_TIME] = (report.worst_milliseconds or 0.0) / (1e3 * limits.seconds)
    return ratios


def _is_evaluated_compression(report: CandidateReport) -> bool:
    """Return whether a candidate is compressed, and was itself run on the user's samples.

    Only such a report lists the compressed layers: `CandidateRow.record` removes them, and they are
    put back with the measured loss. A `loss` does not show it, since bit-exact candidates share it.
    """
    return bool(report.compression and report.compression.layers)


class _Miss(IntEnum):
    """The ways in which a candidate can be too large or too slow, the nearest first."""

    JOB_LIMITS = auto()  # it fits the board, so the user need only raise a limit
    ACCELERATOR_MEMORY = auto()  # if the board has such a memory, compression aims at that
    BOARD_MEMORY = auto()


class _Distance(NamedTuple):
    """How far a candidate is from being usable. Fields are compared in order; less is nearer.

    Attributes:
        kind: What it exceeds.
        excess: By how much. Each kind has its own measure, so kinds are compared first.
        loss: Its loss of accuracy; infinite if that is not known.
        lacks_details: Breaks a tie in favour of the report that lists the compressed layers.
    """

    kind: _Miss
    excess: float
    loss: float
    lacks_details: bool = False


def _measure_distance(row: CandidateRow, limits: Limits) -> _Distance:
    """Return how far a finished candidate is from fitting the board and meeting the limits."""
    report = row.report
    assert report is not None  # noqa: S101 - for the type checker
    loss = report.loss.value if report.loss else inf
    if report.status not in _USABLE_STATUSES:
        if report.own_memory:
            return _Distance(_Miss.ACCELERATOR_MEMORY, report.own_memory.needed_bytes, loss)
        flash = report.flash_bytes or report.estimated_flash_bytes or inf
        ram = report.ram_bytes or report.estimated_ram_bytes or inf
        # In a product, halving the RAM counts as much as halving the far larger flash.
        return _Distance(_Miss.BOARD_MEMORY, flash * ram, loss)
    cpu_load = report.real_time and report.real_time.load  # above 1, a stream falls behind
    # All candidates within these limits tie at 1, so that their loss decides.
    excess = max(1.0, cpu_load or 0.0, *measure_excess(report, limits).values())
    lacks_details = not _is_evaluated_compression(report)
    return _Distance(_Miss.JOB_LIMITS, excess, loss, lacks_details)


def find_nearest_miss(plan: Plan) -> CandidateRow | None:
    """Return the candidate that misses the job's limits by the smallest margin, or None."""
    limits = plan.order.race.limits
    rows = [row for row in plan.table if row.report and fails_only_on_limits(row.report, limits)]
    return min(rows, key=lambda row: _measure_distance(row, limits), default=None)


def report_loss_or_nearest_miss(plan: Plan, result: CompileResult) -> CompileResult:
    """Report the loss of a ``--max-loss`` job's winner, or else the candidate that came closest.

    This appends to `plan.notes`, and returns `result` with the reasons why it won or missed.
    """
    if result.chosen is not None:
        return _report_winner_loss(plan, result, result.chosen)
    nearest = find_nearest_miss(plan)
    if nearest is None or nearest.report is None:
        return result
    plan.notes += nearest.remarks
    if nearest.compression is not None:
        plan.notes += (
            *describe_student(nearest.compression.student, nearest.compression.feature_share),
        )
    failures = (
        with_text(reason, f"{name_of(candidate)}: {reason}")
        for candidate in result.candidates
        if candidate.status in (CandidateStatus.FAILED, CandidateStatus.SKIPPED)
        or candidate.compiler == COMPRESS
        for reason in candidate.reasons
    )
    reasons = (
        *_describe_miss(nearest.report, plan.order.race.limits),
        *_baseline_lines(plan, nearest),
        *failures,
    )
    return result.model_copy(update={"reasons": tuple(dict.fromkeys(reasons))})


def _report_winner_loss(plan: Plan, result: CompileResult, winner_index: int) -> CompileResult:
    """Append the winner's loss to `plan.notes`; return `result` with the reason why it won."""
    # The result's candidates are the reports of these rows, so `winner_index` applies to both.
    rows = [row for row in plan.table if row.report is not None]
    reports = [*result.candidates]
    winner = reports[winner_index]
    # A candidate is evaluated when it is about to win. If it has not won, it has lost too much.
    evaluated = filter(_is_evaluated_compression, reports)
    too_lossy = next((report for report in evaluated if report is not winner), None)
    if winner.compression is None and plan.order.always_compresses:
        plan.notes += (Code.NOT_COMPRESSED(why=_explain_no_gain(plan, too_lossy)),)
    if winner.compression is not None and winner.loss is not None:
        plan.notes += (Code.COMPRESSED(loss=loss_text(winner.loss)),)
        plan.notes += (
            *describe_student(winner.compression.student, winner.compression.feature_share),
        )
        if too_lossy is not None and too_lossy.compression != winner.compression:
            plan.notes += (Code.CHOSEN_BY_DATA(rejected=name_of(too_lossy)),)
        won = _WON_BY_SPEED if plan.order.wants_fastest else _WON_BY_LOSS
        reports[winner_index] = winner.model_copy(update={"won": won})
        # The plain int8 model's errors and warnings are not those of this module.
        result = result.model_copy(update={"candidates": tuple(reports), "quantisation": None})
    plan.notes += rows[winner_index].remarks
    return result


def _explain_no_gain(plan: Plan, too_lossy: CandidateReport | None) -> str:
    """Say why a job that compresses in any case ends with the uncompressed model."""
    if too_lossy is not None and too_lossy.loss is not None:
        return f"{name_of(too_lossy)} loses too much: {loss_text(too_lossy.loss)}"
    failures = [reason for r in plan.reports() if r.compiler == COMPRESS for reason in r.reasons]
    return "; ".join(failures) or "no compressed form is better within the limits"


def _describe_miss(report: CandidateReport, limits: Limits) -> Iterator[str]:
    """Yield lines on what a candidate misses, on its sizes, and on the flags that would pass it."""
    broken = broken_limits(report, limits) if report.status in _USABLE_STATUSES else report.reasons
    yield Code.NEAREST_MISS(candidate=name_of(report), why="; ".join(broken))
    if report.status not in _USABLE_STATUSES:
        return
    lost = f"; its loss: {loss_text(report.loss)}" if report.loss else ""
    yield f"it takes {_format_sizes(report)}{lost}"
    flags = _write_met_limits(report, limits)
    if report.loss is not None and report.loss.value > (limits.loss or 0.0):
        # The loss in percent, rounded up to two decimals.
        flags.append(f"--max-loss {ceil(1e4 * report.loss.value) / 100:g}%")
    # Each flag lifts one of the `broken` limits. Others, such as a class's recall, have none here.
    lifts_all_limits = len(flags) == len(broken)
    if report.loss is not None and lifts_all_limits:
        yield f"it would meet {' '.join(flags)}"


def _write_met_limits(report: CandidateReport, limits: Limits) -> list[str]:
    """Return an option for each exceeded limit on size or time, with the candidate's own figure."""
    excess = measure_excess(report, limits)
    flags = [
        f"{flag} {getattr(report, name)}" for name, flag in _FLAG_OF_SIZE.items() if name in excess
    ]
    if _TIME in excess:
        flags.append(f"--max-time {ceil(1e3 * (report.worst_milliseconds or 0.0))}us")
    return flags


def suggest_higher_limits(plan: Plan) -> tuple[str, ...]:
    """Return a note with the limits on size and time that the nearest candidate would meet."""
    limits = plan.order.race.limits
    too_large = [miss.report for miss in list_memory_misses(plan, Limits())]
    choices = []
    for row in plan.table:
        report = row.report
        if report is None or report in too_large:
            continue
        if report.status in _USABLE_STATUSES:
            flags = _write_met_limits(report, limits)
            if len(flags) < len(broken_limits(report, limits)):  # others would still be broken
                continue
        elif report.cause is ReasonCode.OVER_LIMIT and row.board and row.summary:
            if report.size_level is Level.ESTIMATED:
                report = _with_highest_sizes(report, row.board.core, row.summary.weight_bytes)
            flags = _write_met_limits(report, limits)
        else:
            continue
        if flags:
            choices.append((len(flags), max(measure_excess(report, limits).values()), flags))
    return (Code.RAISE_LIMITS(options=" ".join(min(choices)[2])),) if choices else ()


def _with_highest_sizes(report: CandidateReport, core: Core, weight_bytes: int) -> CandidateReport:
    """Return the report of a candidate that was not linked, with the most that it may then take."""
    flash_bytes = report.flash_bytes
    if flash_bytes is not None:
        constant_bytes = min(weight_bytes, flash_bytes)
        estimate = Estimate(flash_bytes=flash_bytes, ram_bytes=0, flash_at_least=constant_bytes)
        flash_bytes = max_flash_bytes(estimate)
    ram_bytes = report.ram_bytes and report.ram_bytes + stack_reserve(core)
    return report.model_copy(update={"flash_bytes": flash_bytes, "ram_bytes": ram_bytes})


def _baseline_lines(plan: Plan, near: CandidateRow) -> Iterator[str]:
    """Yield a line with the sizes of the smallest uncompressed module, for comparison."""
    linked = [r for r in plan.reports() if not r.compression and r.flash_bytes and r.ram_bytes]
    if near.compression is not None and linked:
        smallest = min(linked, key=lambda r: (r.flash_bytes or 0) + (r.ram_bytes or 0))
        yield f"without compression it takes {_format_sizes(smallest)}"


def _format_sizes(report: CandidateReport) -> str:
    units = ("B of flash", "B of RAM", "instructions")
    numbers = (getattr(report, name) for name in _FLAG_OF_SIZE)
    return ", ".join(f"{n:,} {unit}" for n, unit in zip(numbers, units, strict=True) if n)


def suggest_max_loss(plan: Plan, result: CompileResult) -> tuple[str, ...]:
    """Return a note that suggests ``--max-loss`` if a job failed only because of size limits."""
    stays_float = any(row.summary and row.summary.stays_float for row in plan.table)
    if stays_float or not plan.order.can_take_max_loss or _is_beyond_compression(plan):
        return ()
    return (suggest_compressing(),) if needs_smaller_model(result, plan.order.race.limits) else ()


def _is_beyond_compression(plan: Plan) -> bool:
    """Return whether the model's inputs and outputs, or its weights, are far too large."""
    misses = list_memory_misses(plan, plan.order.race.limits)
    if not misses or (model := misses[0].row.summary) is None:
        return False
    room = misses[0].room
    # Quantising leaves a byte of each value, unless a front end reads it.
    input_bytes = sum(spec.nbytes if model.front_end else spec.size for spec in model.inputs)
    output_bytes = sum(spec.size for spec in model.outputs)
    return (
        input_bytes + output_bytes > room.ram_bytes
        or model.parameters > _MAX_WEIGHTS_PER_BYTE * room.flash_bytes
    )


def suggest_int8_weights(plan: Plan, result: CompileResult) -> tuple[str, ...]:
    """Return a note that suggests ``--int8-weights`` if a float model with state is too large."""
    if plan.order.quantises or not needs_smaller_model(result, plan.order.race.limits):
        return ()
    for row in plan.table:
        model = row.summary
        if model and row.board and model.stateful and model.dtype is DType.FLOAT32:
            memory = row.board.capability_class().memory
            regions = [region.length for region in memory if region.kind is MemoryKind.FLASH]
            flash = plan.order.race.limits.flash_bytes or max(regions, default=0)
            int8_weight_bytes = model.weight_bytes / 4
            if int8_weight_bytes < flash < model.weight_bytes:
                return (Code.INT8_WEIGHTS_MAY_FIT(),)
    return ()


def needs_smaller_model(result: CompileResult, limits: Limits) -> bool:
    """Return whether a job has no module, and one of its candidates was too large or too slow."""
    large = (_lacks_memory(r) or measure_excess(r, limits) for r in result.candidates)
    return result.chosen is None and any(large)


def _lacks_memory(report: CandidateReport) -> bool:
    """Return whether fewer weights could make a candidate fit; they cannot for an FPGA's logic."""
    if (chip_memory := report.own_memory) is not None:
        return chip_memory.needed_bytes > chip_memory.available_bytes
    return report.cause is ReasonCode.TOO_LARGE
