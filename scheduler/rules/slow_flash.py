"""Suggests the option ``weights=ram`` if it would make a module much faster.

It is never chosen for the user, since firmware may have a fixed or shared arena.
"""

from __future__ import annotations

from collections.abc import Iterator
from math import ceil

from tinymlaas.contract.codes import Code
from tinymlaas.contract.device import MemoryKind
from tinymlaas.contract.results.report import CompileResult
from tinymlaas.scheduler.rules.plan import CandidateRow, Plan
from tinymlaas.scheduler.rules.race_rules import broken_limits
from tinymlaas.targets.speed import estimate_cycles

_MIN_SPEEDUP = 4 / 3
_RESERVED_BYTES = 528  # that the compiler leaves beside the arena, for the stack and for alignment


def slow_flash_notes(plan: Plan, result: CompileResult) -> Iterator[str]:
    """Yield one note if weights in RAM would make the job's module faster by a third.

    A module that is too slow for the job's limit counts too, so a rejected job may get the note.
    """
    rows = [row for row in plan.table if row.report is not None]
    limits = plan.order.race.limits
    untimed = limits.model_copy(update={"seconds": None})
    usable = [
        (row, report.cycles)
        for row in rows
        if (report := row.report) and report.checked and report.cycles
        if not broken_limits(
            report.model_copy(update={"real_time": None}),
            untimed,
            unsampled=row.unsampled is not None,
        )
    ]
    winner = None if result.chosen is None else rows[result.chosen]
    # Each entry is a row and its cycles. The winner comes first, and then the fastest.
    usable.sort(key=lambda each: (each[0] is not winner, each[1]))
    # If the winner's compiler lacks the option, the next best module of the same model is used.
    same_model = (row for row, _ in usable if row.quantisation is usable[0][0].quantisation)
    row = next((row for row in same_model if row.movable_weights), None)
    if row is not None and (found := _estimate_in_ram(row, limits.ram_bytes)):
        cycles, ram_bytes = found
        speedup = usable[0][1] / cycles
        if speedup >= _MIN_SPEEDUP:
            yield Code.SLOW_FLASH(speedup=speedup, cycles=cycles, ram_bytes=ram_bytes)


def _estimate_in_ram(row: CandidateRow, max_ram: int | None) -> tuple[int, int] | None:
    """Return a candidate's cycles with its weights in RAM, and the bytes that would move there.

    Its reads of flash are taken to be spread evenly over all constants. The arrays are chosen as
    the compiler chooses them: the largest first, as far as they fit the board's RAM and `max_ram`
    bytes. The result is None if none fits, or if the candidate has no trace of its flash reads.
    """
    report = row.report
    work = row.work
    weights = row.movable_weights
    board = row.board
    if not (report and report.cycles and work and work.cycles and work.flash and weights and board):
        return None
    memory = board.capability_class().memory
    largest = max((each.length for each in memory if each.kind is MemoryKind.RAM), default=0)
    room = min(largest, max_ram or largest) - (report.arena_bytes or 0) - _RESERVED_BYTES
    moved = 0
    for size in weights.array_bytes:
        if moved + size <= room:
            moved += size
    if not moved:
        return None
    share_in_flash = 1 - moved / max(weights.total_bytes, moved)
    lines = tuple(
        tuple(round(share_in_flash * count) for count in each) for each in work.flash.lines
    )
    faster = work.model_copy(update={"flash": work.flash.model_copy(update={"lines": lines})})
    cycles = report.cycles * estimate_cycles(faster, board) / estimate_cycles(work, board)
    return ceil(cycles), moved
