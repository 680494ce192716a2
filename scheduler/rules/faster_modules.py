"""Names a much faster module, if the job's limit on RAM has left only a slow one."""

from __future__ import annotations

from collections.abc import Iterator

from tinymlaas.contract.codes import Code
from tinymlaas.contract.module.planned_sizes import stack_reserve
from tinymlaas.contract.requests.race import Limits
from tinymlaas.contract.results.report import CandidateReport, CompileResult
from tinymlaas.scheduler.rules.memory_misses import find_room, list_memory_misses
from tinymlaas.scheduler.rules.plan import Plan

_MIN_SPEEDUP = 1.5  # a smaller one is the usual price of less RAM
_CLEARLY_FASTER = 1.2


def faster_module_notes(plan: Plan, result: CompileResult) -> Iterator[str]:
    """Yield at most one note, which names the much faster module that needs the least RAM."""
    limits = plan.order.race.limits
    winner = None if result.chosen is None else result.candidates[result.chosen]
    if winner is None or not winner.cycles or limits.ram_bytes is None:
        return
    work = [row for row in plan.table if row.report is not None][result.chosen or 0].work
    wait_cycles = max(0, winner.cycles - work.cycles) if work and work.cycles else 0
    faster_modules = []
    for miss in list_memory_misses(plan, limits):
        report = miss.report
        # A module that was not run may have a larger stack than is known.
        ram_bytes = miss.ram_bytes + (0 if report.checked else stack_reserve(miss.board.core))
        room = find_room(miss.board, Limits(flash_bytes=limits.flash_bytes))
        fits_board = miss.flash_bytes <= room.flash_bytes and miss.ram_bytes <= room.ram_bytes
        cycles = _estimate_cycles(report, winner, wait_cycles)
        is_faster = 0 < cycles * _MIN_SPEEDUP <= winner.cycles
        if fits_board and is_faster and _has_same_model(report, winner):
            faster_modules.append((ram_bytes, cycles))
    if not faster_modules:
        return
    ram_bytes, cycles = min(faster_modules)
    speedup = winner.cycles / cycles
    time = f"{cycles:,} cycles"
    if winner.milliseconds:
        time = f"{float(f'{winner.milliseconds / speedup:.3g}'):,g} ms"
    yield Code.FASTER_MODULE(ram_bytes=ram_bytes, speedup=speedup, time=time, cycles=cycles)


def _estimate_cycles(report: CandidateReport, winner: CandidateReport, wait_cycles: int) -> int:
    """Return the cycles of `report`, or an estimate from its plan; 0 if they are not known.

    It is taken to wait for memory as long as the winner, which does so for `wait_cycles`.
    """
    if report.cycles:
        return report.cycles
    planned = report.comparable_cycles
    winner_planned = winner.comparable_cycles
    if not (planned and winner_planned and winner.cycles) or report.compiler != winner.compiler:
        return 0
    busy_cycles = winner.cycles - wait_cycles
    # Plans price fast kernels well, but understate slow ones. So a clearly faster plan is believed,
    # unless most of the winner's time is in layers that plans leave out.
    if planned * _CLEARLY_FASTER > winner_planned or 2 * winner_planned < busy_cycles:
        return winner.cycles - winner_planned + planned
    return round(planned * min(1, busy_cycles / winner_planned)) + wait_cycles


def _has_same_model(report: CandidateReport, winner: CandidateReport) -> bool:
    is_as_quantised = (report.quantised, report.int8_weights) == (
        winner.quantised,
        winner.int8_weights,
    )
    return is_as_quantised and not (report.compression or winner.compression)
