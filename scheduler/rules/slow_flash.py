"""Names the option that helps if a module waits much for its weights in flash.

That is mostly ``weights=ram``. It is never chosen for the user, since firmware may have a fixed or
shared arena.

The *arena* is a module's working memory. A candidate's `work` is the trace of its simulation, and
its `movable_weights` are the arrays that ``weights=ram`` could copy to RAM.
"""

from __future__ import annotations

from collections.abc import Iterator
from math import ceil

from tinymlaas.contract.codes import Code
from tinymlaas.contract.device import MemoryKind
from tinymlaas.contract.module.timing import LINE_BYTES
from tinymlaas.contract.results.report import CompileResult
from tinymlaas.contract.tensors import DType
from tinymlaas.scheduler.rules.plan import CandidateRow, Plan
from tinymlaas.scheduler.rules.race_rules import broken_limits
from tinymlaas.scheduler.rules.updatable import wants_updatable
from tinymlaas.targets.external_memory import count_psram_wait_states
from tinymlaas.targets.speed import estimate_cycles

_MIN_SPEEDUP = 4 / 3  # by weights in RAM; a smaller one is not worth a note
_LONG_WAITS = 1 / 3  # the share of a module's time from which its waits for flash count as long
_MIN_SPEEDUP_OF_LONG_WAITS = 1.1  # replaces `_MIN_SPEEDUP` for a module with long waits
_RESERVED_BYTES = 528  # that the compiler leaves beside the arena, for the stack and for alignment


def slow_flash_notes(plan: Plan, result: CompileResult) -> Iterator[str]:
    """Yield one note if weights in RAM would make the job's module faster by a third.

    If it waits for flash a third of its time, a smaller gain is enough, and other ways are named.
    A module that is too slow for the job's limit counts too, so a rejected job may get the note.
    """
    rows = [row for row in plan.table if row.report is not None]
    limits = plan.order.race.limits
    untimed = limits.model_copy(update={"seconds": None})
    # The candidates that were run and meet all limits except those on time, with their cycles.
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
    usable.sort(key=lambda row_and_cycles: (row_and_cycles[0] is not winner, row_and_cycles[1]))
    if not usable:
        return
    best, best_cycles = usable[0]
    waiting_share = 1 - _estimate_time_left(best, left_in_flash=0, runs_from_flash=False)
    waits_long = waiting_share > _LONG_WAITS
    min_speedup = _MIN_SPEEDUP_OF_LONG_WAITS if waits_long else _MIN_SPEEDUP
    # If the winner's compiler lacks the option, the next best module of the same model is used.
    same_model = (row for row, _ in usable if row.quantisation is best.quantisation)
    row = next((row for row in same_model if row.movable_weights), None)
    if row is not None and _gains_most_from_psram(row, limits.ram_bytes, min_speedup):
        advice = (
            "to copy its weights to PSRAM, add +psram=SIZE to the board's name, and "
            "--option weights=ram"
        )
        yield Code.WAITS_FOR_FLASH(share=waiting_share, advice=advice)
        return
    if row is not None and (ram_estimate := _estimate_in_ram(row, limits.ram_bytes)):
        cycles, ram_bytes = ram_estimate
        if (speedup := best_cycles / cycles) >= min_speedup:
            yield Code.SLOW_FLASH(speedup=speedup, cycles=cycles, ram_bytes=ram_bytes)
            return
    # Would the module be fast enough for a note if none of its weights were read from flash?
    waits_for_weights = _estimate_time_left(best, left_in_flash=0) * min_speedup <= 1
    if waits_long and waits_for_weights and (advice := _find_other_way(plan, best, row)):
        yield Code.WAITS_FOR_FLASH(share=waiting_share, advice=advice)


def _gains_most_from_psram(row: CandidateRow, max_ram: int | None, min_speedup: float) -> bool:
    """Return whether a PSRAM that the board could have would hold the weights much better.

    That is compared with the flash, and with as much of the chip's own RAM as is free.
    """
    wait_states = row.board and count_psram_wait_states(row.board)
    if not (wait_states and row.report and row.report.cycles) or max_ram is not None:
        return False
    in_psram = row.report.cycles * _estimate_time_left(
        row, left_in_flash=0, ram_wait_states=wait_states
    )
    in_chip, _ = _estimate_in_ram(row, None) or (row.report.cycles, 0)
    return in_chip >= min_speedup * in_psram


def _find_other_way(plan: Plan, best: CandidateRow, movable: CandidateRow | None) -> str:
    """Return what shortens the waits for weights where ``weights=ram`` alone does not, or ""."""
    order = plan.order
    free_bytes = _count_free_ram_bytes(best, max_ram=None)
    if wants_updatable(order) and best.summary and best.summary.weight_bytes <= free_bytes:
        return "if it need not take new weights, replace --updatable by --option weights=ram"
    if movable and movable.report and (ram_estimate := _estimate_in_ram(movable, None)):
        cycles, ram_bytes = ram_estimate
        if best.report and (best.report.cycles or 0) >= _MIN_SPEEDUP_OF_LONG_WAITS * cycles:
            needed = (movable.report.ram_bytes or 0) + ram_bytes + _RESERVED_BYTES
            return (
                f"to copy its weights to RAM, add --option weights=ram and set --max-ram {needed}"
            )
    if best.summary and best.summary.dtype is DType.FLOAT32 and not order.quantises:
        return (
            "to make its weights a quarter as large, add --int8 and give samples as --calibration"
        )
    return ""


def _estimate_in_ram(row: CandidateRow, max_ram: int | None) -> tuple[int, int] | None:
    """Return a candidate's cycles with its weights in RAM, and the bytes that would move there.

    The arena may grow by less, since a module with its weights in flash can spend RAM to read them
    less often.

    Its reads of flash are taken to be spread evenly over all constants. The arrays are chosen as
    the compiler chooses them: in their order, as far as they fit the board's RAM and `max_ram`
    bytes. The result is None if none fits, or if the candidate has no trace of its flash reads.
    """
    report = row.report
    work = row.work
    weights = row.movable_weights
    board = row.board
    if not (report and report.cycles and work and work.cycles and work.flash and weights and board):
        return None
    free_bytes = _count_free_ram_bytes(row, max_ram)
    moved_bytes = 0
    for size in weights.array_bytes:
        if moved_bytes + size <= free_bytes:
            moved_bytes += size
    if not moved_bytes:
        return None
    share_in_flash = 1 - moved_bytes / max(weights.total_bytes, moved_bytes)
    # Beside a fast RAM, the arena is in the slow one.
    is_slow = work.arena_lines is not None
    wait_states = board.timing.ram_wait_states if board.timing and is_slow else 0
    time_left = _estimate_time_left(row, left_in_flash=share_in_flash, ram_wait_states=wait_states)
    return ceil(report.cycles * time_left), moved_bytes


def _count_free_ram_bytes(row: CandidateRow, max_ram: int | None) -> int:
    """Return the bytes beside a candidate's arena, in the board's largest RAM and `max_ram`."""
    if not (row.board and row.report):
        return 0
    memory = row.board.capability_class().memory
    largest = max((region.length for region in memory if region.kind is MemoryKind.RAM), default=0)
    return min(largest, max_ram or largest) - (row.report.arena_bytes or 0) - _RESERVED_BYTES


def _estimate_time_left(
    row: CandidateRow,
    *,
    left_in_flash: float,
    runs_from_flash: bool = True,
    ram_wait_states: int = 0,
) -> float:
    """Return the share of a candidate's time that remains if it reads less from flash.

    `left_in_flash` is the share of its reads of weights that still go to flash. Without
    `runs_from_flash`, its code is not read from there either. The other reads of weights wait
    `ram_wait_states` for each line that misses the cache.
    The result is 1 if the candidate has no trace of its flash reads.
    """
    work = row.work
    if not (work and work.cycles and work.flash and row.board):
        return 1
    if (weights := row.movable_weights) and weights.accelerator_cycles is not None:
        # An NPU's weights are one array, and its compiler has estimated the time with it in RAM.
        cycles = work.accelerator_cycles if left_in_flash else weights.accelerator_cycles
        faster = work.model_copy(update={"accelerator_cycles": cycles})
        return estimate_cycles(faster, row.board) / estimate_cycles(work, row.board)
    # `work` is the simulation's trace. Scale its counts of reads, and model the cycles again.
    lines = tuple(
        tuple(round(left_in_flash * n) for n in read_counts) for read_counts in work.flash.lines
    )
    flash = work.flash.model_copy(update={"lines": lines})
    if not runs_from_flash:
        no_reads = (0,) * len(flash.jumps)
        flash = flash.model_copy(update={"jumps": no_reads, "code_bytes": no_reads})
    faster = work.model_copy(update={"flash": flash})
    cycles = estimate_cycles(work, row.board)
    faster_cycles = estimate_cycles(faster, row.board)
    if ram_wait_states and (timing := row.board.timing) and timing.wait_states:
        # A line of the RAM has the largest size of the flash's.
        flash_wait_states = timing.wait_states * LINE_BYTES[-1] / timing.line_bytes
        faster_cycles += round((cycles - faster_cycles) * ram_wait_states / flash_wait_states)
    return faster_cycles / cycles
