"""Names a much smaller module, if the winner crowds the board or buys its speed with much flash."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from math import ceil

from tinymlaas.contract.codes import Code
from tinymlaas.contract.job.jobs import VariantEstimate
from tinymlaas.contract.requests.race import Limits
from tinymlaas.contract.results.report import CandidateReport, CompileResult, name_of
from tinymlaas.scheduler.rules.race_rules import broken_limits
from tinymlaas.targets.speed import with_cpu_load

_CROWDED_SHARE = 0.5  # a module crowds a memory if it takes more than this share of it
_MUCH_SMALLER = 2 / 3  # of the winner's bytes
_MIN_SAVED_BYTES = 16 << 10  # less is not worth a note on every small model
_ESTIMATE_MARGIN = 1.25  # so that the suggested limit admits the variant once it is linked


def smaller_module_notes(
    result: CompileResult, limits: Limits, estimated: Sequence[CandidateReport] = ()
) -> Iterator[str]:
    """Yield at most one note, which names the fastest usable module that is much smaller.

    `estimated` stand for the variants that were not built.
    """
    winner = None if result.chosen is None else result.candidates[result.chosen]
    if winner is None or not winner.cycles:
        return
    usable = [report for report in result.candidates if _can_replace(report, winner, limits)]
    # First case: the winner crowds a memory, and a module that was built needs much less of it.
    for memory, share in crowded_memories(winner).items():
        used = _bytes_of(winner, memory)
        if smaller := [
            report for report in usable if _bytes_of(report, memory) <= _MUCH_SMALLER * used
        ]:
            best = min(smaller, key=lambda report: report.cycles or 0)
            yield Code.SMALLER_MODULE(
                share=share,
                memory=memory,
                candidate=name_of(best),
                needed_bytes=_bytes_of(best, memory),
                slowdown=(best.cycles or 0) / winner.cycles,
                option=f"--max-{memory.lower()} {_bytes_of(best, memory)}",
            )
            return
    # Second case: any variant, even an estimated one, would save much flash.
    usable += (report for report in estimated if _can_replace(report, winner, limits))
    used = _bytes_of(winner, "flash")
    max_flash = min(_MUCH_SMALLER * used, used - _MIN_SAVED_BYTES)
    if smaller := [report for report in usable if 0 < _bytes_of(report, "flash") < max_flash]:
        best = min(smaller, key=lambda report: report.cycles or 0)
        needed = _bytes_of(best, "flash")
        is_estimate = best in estimated
        yield Code.SMALLER_VARIANT(
            candidate=name_of(best),
            needed_bytes=needed,
            used_bytes=used,
            slowdown=(best.cycles or 0) / winner.cycles,
            basis="estimated" if is_estimate else "built",
            option=f"--max-flash {ceil(needed * _ESTIMATE_MARGIN) if is_estimate else needed}",
        )


def _can_replace(report: CandidateReport, winner: CandidateReport, limits: Limits) -> bool:
    """Return whether `report` was run, is timed, keeps the limits and is as exact as `winner`."""
    # `equal` says that a module's outputs equal the reference's.
    is_as_exact = report.equal or not winner.equal
    # A candidate that has lost was not run on the samples. The suggested limit would run it.
    broken = broken_limits(report, limits, unsampled=report.accuracy is None)
    return bool(report.checked and report.cycles and is_as_exact) and not broken


def estimate_report(first: CandidateReport, variant: VariantEstimate) -> CandidateReport | None:
    """Return the report of the build `first` with a variant's estimated costs, if it has any."""
    if not first.cycles or not variant.flash_bytes:
        return None
    cycles = max(first.cycles + variant.extra_cycles, variant.cycles_at_least)
    slowdown = cycles / first.cycles
    costs = {
        "options": variant.options,
        "flash_bytes": variant.flash_bytes,
        "ram_bytes": variant.ram_bytes,
        "cycles": cycles,
        "instructions": first.instructions and round(first.instructions * slowdown),
        "milliseconds": first.milliseconds and first.milliseconds * slowdown,
    }
    report = first.model_copy(update=costs)
    return with_cpu_load(report, first.real_time.hops_per_second) if first.real_time else report


def crowded_memories(report: CandidateReport) -> dict[str, float]:
    """Return the share that a module takes of the board's flash and RAM, if it is over half."""
    capacities = {region.region: region.length for region in report.regions}
    shares = {
        memory: _bytes_of(report, memory) / capacity
        for memory in ("flash", "RAM")
        if (capacity := capacities.get(memory.lower()))
    }
    return {memory: share for memory, share in shares.items() if share > _CROWDED_SHARE}


def _bytes_of(report: CandidateReport, memory: str) -> int:
    return (report.flash_bytes if memory == "flash" else report.ram_bytes) or 0
