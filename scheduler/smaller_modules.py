"""Names a much smaller module, if the winner takes most of the board's flash or RAM."""

from __future__ import annotations

from collections.abc import Iterator

from tinymlaas.contract.codes import Code
from tinymlaas.contract.requests.race import Limits
from tinymlaas.contract.results.report import CandidateReport, CompileResult, name_of
from tinymlaas.scheduler.race_rules import broken_limits

_MOST_OF_THE_BOARD = 0.5
_MUCH_SMALLER = 2 / 3


def smaller_module_notes(result: CompileResult, limits: Limits) -> Iterator[str]:
    """Yield at most one note, which names the fastest usable module that is much smaller."""
    if result.chosen is None:
        return
    chosen = result.candidates[result.chosen]
    usable = [
        each
        for each in result.candidates
        if each.checked and each.cycles and not broken_limits(each, limits)
        if each.equal or not chosen.equal
    ]
    rooms = {region.region: region.length for region in chosen.regions}
    for memory in ("flash", "RAM"):
        used, room = _bytes_of(chosen, memory), rooms.get(memory.lower())
        if not (room and chosen.cycles and used > _MOST_OF_THE_BOARD * room):
            continue
        if smaller := [each for each in usable if _bytes_of(each, memory) <= _MUCH_SMALLER * used]:
            best = min(smaller, key=lambda each: each.cycles or 0)
            yield Code.SMALLER_MODULE(
                share=used / room,
                memory=memory,
                candidate=name_of(best),
                needed_bytes=_bytes_of(best, memory),
                slowdown=(best.cycles or 0) / chosen.cycles,
                option=f"--max-{memory.lower()} {_bytes_of(best, memory)}",
            )
            return


def _bytes_of(report: CandidateReport, memory: str) -> int:
    return (report.flash_bytes if memory == "flash" else report.ram_bytes) or 0
