"""Finds how far a job that has no module is from the memory of its board, and says so."""

from __future__ import annotations

from dataclasses import dataclass

from tinymlaas.contract.codes import Code
from tinymlaas.contract.compiler_names import FAST_RAM
from tinymlaas.contract.device import DeviceProfile, MemoryKind
from tinymlaas.contract.errors import ReasonCode
from tinymlaas.contract.job.way_plans import Room
from tinymlaas.contract.module.manifest import Level
from tinymlaas.contract.requests.race import Limits
from tinymlaas.contract.results.report import CandidateReport, CompileResult, ResultStatus
from tinymlaas.scheduler.rules.plan import CandidateRow, Plan

_UNLIMITED = 1 << 50


def find_room(board: DeviceProfile, limits: Limits, fast_bytes: int = 0) -> Room:
    """Return what a module may take of `board`, with `fast_bytes` of a second RAM.

    The arena must lie in one region.
    """
    flash, ram = (
        [region.length for region in board.memory if region.kind is kind] or [_UNLIMITED]
        for kind in (MemoryKind.FLASH, MemoryKind.RAM)
    )
    return Room(
        flash_bytes=_apply_limit(sum(flash), limits.flash_bytes),
        arena_bytes=max(ram),
        ram_bytes=_apply_limit(max(ram) + fast_bytes, limits.ram_bytes),
    )


def _apply_limit(size: int, limit: int | None) -> int:
    # A limit of 0 is a limit too. It leaves one byte, since needs are divided by the room.
    return size if limit is None else min(size, max(limit, 1))


@dataclass(frozen=True)
class MemoryMiss:
    """A candidate that needs more than its `room`, with its linked or else its estimated bytes."""

    row: CandidateRow
    report: CandidateReport
    board: DeviceProfile
    room: Room
    flash_bytes: int
    ram_bytes: int

    @property
    def excess(self) -> float:
        """The share of its room that it takes, of flash or RAM, whichever is larger."""
        return max(self.flash_bytes / self.room.flash_bytes, self.ram_bytes / self.room.ram_bytes)


def list_memory_misses(plan: Plan, limits: Limits) -> list[MemoryMiss]:
    """Return the candidates that are too large for the board or the `limits`, the nearest first."""
    return [miss for miss in list_memory_needs(plan, limits) if miss.excess > 1]


def list_memory_needs(plan: Plan, limits: Limits) -> list[MemoryMiss]:
    """Return what each candidate needs of its room, even if that is enough; the least first.

    Those for an accelerator are left out, since it may have memory of its own.
    """
    misses = []
    for row in plan.table:
        report = row.report
        if report is None or row.board is None or report.chip or report.own_memory:
            continue
        # A build that has stopped because no region holds its arena reports that arena alone.
        is_arena = report.cause is ReasonCode.TOO_LARGE and report.size_level is Level.ESTIMATED
        fast_bytes = 0 if is_arena else int(report.options.get(FAST_RAM, 0))
        room = find_room(row.board, limits, fast_bytes)
        flash_bytes = report.flash_bytes or report.estimated_flash_bytes or 0
        # For a core with 16-bit pointers, a compiler refuses such weights before it has any size.
        if not flash_bytes and row.build and row.summary and report.cause is ReasonCode.TOO_LARGE:
            flash_bytes = row.summary.weight_bytes
        ram_bytes = report.ram_bytes or report.estimated_ram_bytes or 0
        misses.append(MemoryMiss(row, report, row.board, room, flash_bytes, ram_bytes))
    return sorted(misses, key=lambda miss: miss.excess)


def explain_memory_miss(plan: Plan, result: CompileResult) -> CompileResult:
    """Reduce the reasons of a job that lacks memory to those of the nearest candidate.

    If the board is too small, they begin with the bytes that it lacks. The other candidates'
    reasons stay in their reports.
    """
    if result.status is not ResultStatus.REJECTED:
        return result
    # Why the model was not quantised, as the user has asked, explains its size.
    unquantised = plan.model.not_quantised.reasons if plan.model.not_quantised else ()
    for limits, cause in (
        (Limits(), ReasonCode.TOO_LARGE),
        (plan.order.race.limits, ReasonCode.OVER_LIMIT),
    ):
        miss = _find_common_miss(plan, result, limits)
        # On a board with an accelerator, it matters most why that was not used.
        if miss is not None and miss.report.cause is cause and not miss.board.accelerator:
            headline = [_describe_shortage(miss)] if cause is ReasonCode.TOO_LARGE else []
            # Without any size, the report's reason counts the same weights in another way.
            sizes = (miss.report.flash_bytes, miss.report.estimated_flash_bytes, miss.ram_bytes)
            own_reasons = miss.report.reasons if any(sizes) or not headline else ()
            reasons = (*headline, *own_reasons, *unquantised)
            return result.model_copy(update={"reasons": reasons})
    return result


def _find_common_miss(plan: Plan, result: CompileResult, limits: Limits) -> MemoryMiss | None:
    """Return the nearest miss, if every candidate with a known size lacks memory."""
    misses = list_memory_misses(plan, limits)
    sized = [
        report
        for report in result.candidates
        if report.lost or report.ram_bytes or report.estimated_ram_bytes
    ]
    return misses[0] if misses and len(misses) >= len(sized) else None


def _describe_shortage(miss: MemoryMiss) -> str:
    regions = sum(region.kind is MemoryKind.RAM for region in miss.board.memory)
    ram_place = (
        " in one region" if regions > 1 and miss.room.ram_bytes == miss.room.arena_bytes else ""
    )
    shortages = (
        f"{needed - room:,} B of {memory} (it needs {needed:,} B, and has {room:,} B{place})"
        for memory, needed, room, place in (
            ("flash", miss.flash_bytes, miss.room.flash_bytes, ""),
            ("RAM", miss.ram_bytes, miss.room.ram_bytes, ram_place),
        )
        if needed > room
    )
    return Code.MISSES_BOARD(
        board=miss.board.name,
        shortage=" and ".join(shortages),
        missing_flash_bytes=max(0, miss.flash_bytes - miss.room.flash_bytes),
        missing_ram_bytes=max(0, miss.ram_bytes - miss.room.ram_bytes),
    )
