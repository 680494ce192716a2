"""Reports the candidate that came closest to a job's limits when none meets them."""

from __future__ import annotations

from collections.abc import Iterator
from math import ceil, inf

from tinymlaas.contract.codes import Code, with_text
from tinymlaas.contract.device import MemoryKind
from tinymlaas.contract.errors import ReasonCode
from tinymlaas.contract.module.compressed_modules import (
    describe_student,
    loss_text,
    suggest_compressing,
)
from tinymlaas.contract.requests.race import Limits
from tinymlaas.contract.results.report import (
    CandidateReport,
    CandidateStatus,
    CompileResult,
    name_of,
)
from tinymlaas.contract.tensors import DType
from tinymlaas.scheduler.rules.plan import COMPRESS, CandidateRow, Plan
from tinymlaas.scheduler.rules.race_rules import broken_limits

_SIZES = {
    "flash_bytes": "--max-flash",
    "ram_bytes": "--max-ram",
    "instructions": "--max-instructions",
}
_TIME = "milliseconds"
_FIRST = "of the compressed forms that fit, it has the least expected loss"
_FASTEST = "the fastest compressed form whose expected and measured loss are within the limit"
_USABLE = (CandidateStatus.VERIFIED, CandidateStatus.BUILT)


def fails_only_on_limits(report: CandidateReport, limits: Limits) -> bool:
    """Return whether a candidate would work, but for the board's memory or the job's limits."""
    if report.status in _USABLE:
        return bool(broken_limits(report, limits))
    return report.cause is ReasonCode.TOO_LARGE


def _excess_ratios(report: CandidateReport, limits: Limits) -> dict[str, float]:
    """Return, for each size or time limit that a candidate exceeds, its use divided by
    the limit.
    """
    pairs = {name: (getattr(report, name), getattr(limits, name)) for name in _SIZES}
    found = {
        name: number / max(limit, 1)
        for name, (number, limit) in pairs.items()
        if number is not None and limit is not None and number > limit
    }
    if limits.seconds and (report.worst_milliseconds or 0.0) > 1e3 * limits.seconds:
        found[_TIME] = (report.worst_milliseconds or 0.0) / (1e3 * limits.seconds)
    return found


def _nearest_miss_sort_key(row: CandidateRow, limits: Limits) -> tuple[bool, float, float, float]:
    """Return a key that sorts candidates by fitting the board, excess over the limits,
    then loss.
    """
    report = row.report
    assert report is not None  # noqa: S101 - for the type checker
    flash = report.flash_bytes or report.estimated_flash_bytes or inf
    ram = report.ram_bytes or report.estimated_ram_bytes or inf
    loss = report.loss.value if report.loss else inf
    layers = report.compression and report.compression.layers  # of the one that was run
    if report.status not in _USABLE:
        return True, report.own_memory.needed_bytes if report.own_memory else flash * ram, loss, 0
    load = report.real_time and report.real_time.load
    return False, max(1.0, load or 0.0, *_excess_ratios(report, limits).values()), loss, not layers


def find_nearest_miss(plan: Plan) -> CandidateRow | None:
    """Return the candidate that misses the job's limits by the smallest margin, or None."""
    limits = plan.order.race.limits
    rows = [row for row in plan.table if row.report and fails_only_on_limits(row.report, limits)]
    return min(rows, key=lambda row: _nearest_miss_sort_key(row, limits), default=None)


def with_loss_or_nearest_miss(plan: Plan, result: CompileResult) -> CompileResult:
    """Add to a ``--max-loss`` result the winner's loss, or else the candidate that came closest."""
    if result.chosen is not None:
        return _with_winner_loss(plan, result, result.chosen)
    near = find_nearest_miss(plan)
    if near is None or near.report is None:
        return result
    plan.notes += near.remarks
    if near.compression is not None:
        plan.notes += (*describe_student(near.compression.student, near.compression.feature_share),)
    trouble = (
        with_text(reason, f"{name_of(each)}: {reason}")
        for each in result.candidates
        if each.status in (CandidateStatus.FAILED, CandidateStatus.SKIPPED)
        or each.compiler == COMPRESS
        for reason in each.reasons
    )
    reasons = (
        *_describe_miss(near.report, plan.order.race.limits),
        *_baseline_lines(plan, near),
        *trouble,
    )
    return result.model_copy(update={"reasons": tuple(dict.fromkeys(reasons))})


def _with_winner_loss(plan: Plan, result: CompileResult, chosen: int) -> CompileResult:
    rows = [row for row in plan.table if row.report is not None]
    reports = [*result.candidates]
    winner = reports[chosen]
    judged = (each for each in reports if each.compression and each.compression.layers)
    lossy = next((each for each in judged if each is not winner), None)
    if winner.compression is None and plan.order.always_compresses:
        plan.notes += (Code.NOT_COMPRESSED(why=_explain_no_gain(plan, lossy)),)
    if winner.compression is not None and winner.loss is not None:  # older clients show only this
        plan.notes += (Code.COMPRESSED(loss=loss_text(winner.loss)),)
        plan.notes += (
            *describe_student(winner.compression.student, winner.compression.feature_share),
        )
        if lossy is not None and lossy.compression != winner.compression:
            plan.notes += (Code.CHOSEN_BY_DATA(rejected=name_of(lossy)),)
        won = _FASTEST if plan.order.wants_fastest else _FIRST
        reports[chosen] = winner.model_copy(update={"won": won})
        # The plain int8 model's errors and warnings are not those of this module.
        result = result.model_copy(update={"candidates": tuple(reports), "quantisation": None})
    plan.notes += rows[chosen].remarks
    return result


def _explain_no_gain(plan: Plan, lossy: CandidateReport | None) -> str:
    """Say why a job that compresses in any case ends with the uncompressed model."""
    if lossy is not None and lossy.loss is not None:
        return f"{name_of(lossy)} loses too much: {loss_text(lossy.loss)}"
    failures = [reason for r in plan.reports() if r.compiler == COMPRESS for reason in r.reasons]
    return "; ".join(failures) or "no compressed form is better within the limits"


def _describe_miss(report: CandidateReport, limits: Limits) -> Iterator[str]:
    broken = broken_limits(report, limits) if report.status in _USABLE else report.reasons
    yield Code.NEAREST_MISS(candidate=name_of(report), why="; ".join(broken))
    if report.status not in _USABLE:
        return
    lost = f"; its loss: {loss_text(report.loss)}" if report.loss else ""
    yield f"it takes {_format_sizes(report)}{lost}"
    excess = _excess_ratios(report, limits)
    flags = [f"{flag} {getattr(report, name)}" for name, flag in _SIZES.items() if name in excess]
    if _TIME in excess:
        flags.append(f"--max-time {ceil(1e3 * (report.worst_milliseconds or 0.0))}us")
    if report.loss is not None and report.loss.value > (limits.loss or 0.0):
        flags.append(f"--max-loss {ceil(1e4 * report.loss.value) / 100:g}%")
    if report.loss is not None and len(flags) == len(broken):
        yield f"it would meet {' '.join(flags)}"


def _baseline_lines(plan: Plan, near: CandidateRow) -> Iterator[str]:
    """Yield a line with the sizes of the smallest uncompressed module, for comparison."""
    linked = [r for r in plan.reports() if not r.compression and r.flash_bytes and r.ram_bytes]
    if near.compression is not None and linked:
        smallest = min(linked, key=lambda r: (r.flash_bytes or 0) + (r.ram_bytes or 0))
        yield f"without compression it takes {_format_sizes(smallest)}"


def _format_sizes(report: CandidateReport) -> str:
    units = ("B of flash", "B of RAM", "instructions")
    numbers = (getattr(report, name) for name in _SIZES)
    return ", ".join(f"{n:,} {unit}" for n, unit in zip(numbers, units, strict=True) if n)


def suggest_max_loss(plan: Plan, result: CompileResult) -> tuple[str, ...]:
    """Return a note that suggests ``--max-loss`` if a job failed only because of size limits."""
    stays_float = any(row.summary and row.summary.stays_float for row in plan.table)
    if stays_float or plan.order.against_max_loss:
        return ()
    return (suggest_compressing(),) if needs_smaller_model(result, plan.order.race.limits) else ()


def suggest_int8_weights(plan: Plan, result: CompileResult) -> tuple[str, ...]:
    """Return a note that suggests ``--int8-weights`` if a float model with state is too large."""
    if plan.order.quantises or not needs_smaller_model(result, plan.order.race.limits):
        return ()
    for row in plan.table:
        model = row.summary
        if model and row.board and model.stateful and model.dtype is DType.FLOAT32:
            memory = row.board.capability_class().memory
            regions = [each.length for each in memory if each.kind is MemoryKind.FLASH]
            flash = plan.order.race.limits.flash_bytes or max(regions, default=0)
            if model.weight_bytes / 4 < flash < model.weight_bytes:
                return (Code.INT8_WEIGHTS_MAY_FIT(),)
    return ()


def needs_smaller_model(result: CompileResult, limits: Limits) -> bool:
    """Return whether a job has no module, and one of its candidates was too large or too slow."""
    large = (_lacks_memory(r) or _excess_ratios(r, limits) for r in result.candidates)
    return result.chosen is None and any(large)


def _lacks_memory(report: CandidateReport) -> bool:
    """Return whether fewer weights could make a candidate fit; they cannot for an FPGA's logic."""
    if (own := report.own_memory) is not None:
        return own.needed_bytes > own.available_bytes
    return report.cause is ReasonCode.TOO_LARGE
