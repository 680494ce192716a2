"""Names a much smaller module, if the winner takes most of the board's flash or RAM."""

from __future__ import annotations

from collections.abc import Iterator

from tinymlaas.contract.codes import Code
from tinymlaas.contract.requests.race import Limits
from tinymlaas.contract.results.report import CandidateReport, CompileResult, name_of
from tinymlaas.scheduler.rules.race_rules import broken_limits

_MOST_OF_THE_BOARD = 0.5
_MUCH_SMALLER = 2 / 3


def smaller_module_notes(result: CompileResult, limits: Limits) -> Iterator[str]:
    """Yield at most one note, which names the fastest usable module that is much smaller."""
    chosen = None if result.chosen is None else result.candidates[result.chosen]
    if chosen is None or not chosen.cycles:
        return
    usable = [
        each
        for each in result.candidates
        if each.checked and each.cycles and not broken_limits(each, limits)
        if each.equal or not chosen.equal
    ]
    for memory, share in crowded_memories(chosen).items():
        used = _bytes_of(chosen, memory)
        if smaller := [each for each in usable if _bytes_of(each, memory) <= _MUCH_SMALLER * used]:
            best = min(smaller, key=lambda each: each.cycles or 0)
            yield Code.SMALLER_MODULE(
                share=share,
                memory=memory,
                candidate=name_of(best),
                needed_bytes=_bytes_of(best, memory),
                slowdown=(best.cycles or 0) / chosen.cycles,
                option=f"--max-{memory.lower()} {_bytes_of(best, memory)}",
            )
            return


def crowded_memories(report: CandidateReport) -> dict[str, float]:
    """Return the share that a module takes of the board's flash and RAM, where that is most."""
    rooms = {region.region: region.length for region in report.regions}
    shares = {
        memory: _bytes_of(report, memory) / room
        for memory in ("flash", "RAM")
        if (room := rooms.get(memory.lower()))
    }
    return {memory: share for memory, share in shares.items() if share > _MOST_OF_THE_BOARD}


def _bytes_of(report: CandidateReport, memory: str) -> int:
    return (report.flash_bytes if memory == "flash" else report.ram_bytes) or 0
