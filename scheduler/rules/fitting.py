"""Estimates on which boards a model fits, the smallest board first.

A model `FITS` if it does so at the largest error of its estimate, and gets `NO` if even its lower
bound is too large. In between it is `TIGHT`. For a compiler that plans its memory, only the code
and the stack are uncertain. Any other estimate may be off by `ESTIMATE_ERROR` as a whole, and may
lack routines of the C library. It is `UNLIKELY` if it is too large by more than that error.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from tinymlaas.contract.device import Core, DeviceProfile, MemoryKind
from tinymlaas.contract.module.compiler import ESTIMATE_ERROR, Estimate
from tinymlaas.contract.module.manifest import Level
from tinymlaas.contract.module.planned_sizes import max_flash_bytes, max_ram_bytes, stack_reserve
from tinymlaas.contract.module.timing import ModuleProfile
from tinymlaas.contract.results.fit import BoardFit, Verdict
from tinymlaas.contract.results.report import (
    CandidateReport,
    CandidateStatus,
    CompileResult,
    ResultStatus,
)
from tinymlaas.scheduler.rules.candidates import Candidate
from tinymlaas.scheduler.rules.time_margin import narrow_margin_notes, time_limit_notes

# The verdicts with which the model is expected to fit.
_FITTING_VERDICTS = (Verdict.FITS, Verdict.TIGHT)
_ORDER = {verdict: rank for rank, verdict in enumerate(Verdict)}  # the best first
# An estimate from a model's summary does not see which routines of the C library its operators
# link, such as those for sines, or between floats and 64-bit integers.
_LIBRARY_BYTES = 12 * 1024


@dataclass(frozen=True)
class CandidateEstimate:
    """A candidate with its compiler's estimate, or with the reasons why it cannot be built.

    `ram_may_shrink` says that the compiler was not asked to save RAM, since flash lacks anyway.
    """

    candidate: Candidate
    estimate: Estimate | None = None
    reasons: tuple[str, ...] = ()
    ram_may_shrink: bool = False


def plans_memory(candidate: Candidate) -> bool:
    """Return whether a candidate's compiler plans the arena for the board before it builds."""
    abilities = candidate.compiler.can
    return abilities.ram_limit and candidate.kernels not in abilities.spare_kernels


def fit(profile: DeviceProfile, candidates: Sequence[CandidateEstimate]) -> BoardFit:
    """Return the best verdict of all candidates on a board, and the numbers of one of them.

    The numbers are those of the compiler that leaves most room. Of its variants, the first with the
    same verdict is taken, as the objective prefers it and `compile` would choose it too. If a
    compiler accepts the model but gives no estimate, the verdict is uncertain. The exception is a
    model that is far too large even by the lowest estimate.
    """
    capacity = _MemoryCapacity.from_profile(profile)
    estimated = [
        (candidate, candidate.estimate)
        for candidate in candidates
        if candidate.estimate is not None
    ]
    lacks_estimate = any(
        candidate.estimate is None and not candidate.reasons for candidate in candidates
    )
    if not estimated:
        reasons = tuple(
            f"{candidate.candidate.compiler.name}: {reason}"
            for candidate in candidates
            for reason in candidate.reasons
        )
        verdict = Verdict.TIGHT if lacks_estimate else Verdict.NO
        return _bare_fit(profile, verdict, tuple(dict.fromkeys(reasons)))
    verdict = min((capacity.verdict(*pair) for pair in estimated), key=_ORDER.__getitem__)
    if verdict in _FITTING_VERDICTS:
        estimated = [pair for pair in estimated if capacity.verdict(*pair) is verdict]
    best, estimate = min(estimated, key=lambda pair: capacity.used_fraction(pair[1]))
    if verdict not in _FITTING_VERDICTS:
        uncertain = lacks_estimate or verdict is Verdict.UNLIKELY
        is_far_too_large = capacity.min_used_fraction(estimate) > 1 + ESTIMATE_ERROR
        if not uncertain or is_far_too_large:
            verdict = Verdict.NO
        elif capacity.used_fraction(estimate) <= 1 + ESTIMATE_ERROR:
            verdict = Verdict.TIGHT
        else:
            verdict = Verdict.UNLIKELY
    else:
        best, estimate = next(pair for pair in estimated if _differ_only_in_options(pair[0], best))
    if best.ram_may_shrink:
        estimate = estimate.model_copy(update={"ram_bytes": 0, "ram_at_least": 0})
    return _bare_fit(profile, verdict, capacity.shortage_reasons(estimate)).model_copy(
        update={
            "level": Level.ESTIMATED,
            "compiler": best.candidate.compiler.name,
            "kernels": best.candidate.kernels,
            "options": best.candidate.options,
            "flash_bytes": estimate.flash_bytes,
            "ram_bytes": None if best.ram_may_shrink else estimate.ram_bytes,
        }
    )


def apply_clock_requirement(board: BoardFit, profile: DeviceProfile, hertz: int | None) -> BoardFit:
    """Mark a board as not fitting if its maximum clock is below the requested `hertz`."""
    if hertz is None or profile.clock_hz is None or hertz <= profile.clock_hz:
        return board
    reason = f"its clock is at most {profile.clock_hz / 1e6:g} MHz"
    return board.model_copy(update={"verdict": Verdict.NO, "reasons": (*board.reasons, reason)})


def apply_time_limit(
    board: BoardFit, priced: ModuleProfile | None, seconds: float, worst_factor: float = 1.0
) -> BoardFit:
    """Update the verdict of a board with enough memory by a limit of `seconds` per inference.

    `priced` has the modelled time of a module that was built for another board with the same core.
    The board's own module may be slower if it has less memory, or faster with another compiler. So
    the verdict is at worst UNLIKELY, never NO. The board gets that time, which is the mean; the
    limit is held against the worst case, which is `worst_factor` times as long.
    """
    if priced is None or priced.milliseconds is None:
        unknown = {"verdict": Verdict.UNLIKELY, "reasons": ("its time is not known",)}
        return board.model_copy(update=unknown)
    worst_ms = worst_factor * priced.milliseconds
    max_ms = 1e3 * seconds
    changes: dict[str, object] = {
        "milliseconds": priced.milliseconds,
        "time_level": Level.ESTIMATED,
    }
    if (error := priced.time_error) is not None:
        notes = narrow_margin_notes(worst_ms, max_ms, error, board.board)
        changes |= {"time_error": error, "reasons": (*board.reasons, *notes)}
    if worst_ms > max_ms * (1 + ESTIMATE_ERROR):
        case = " in the worst case" if worst_factor > 1 else ""
        reason = f"takes {worst_ms:.4g} ms of {max_ms:g} ms{case} (estimated)"
        changes |= {"verdict": Verdict.UNLIKELY, "reasons": (reason,)}
    elif worst_ms > max_ms * (1 - ESTIMATE_ERROR):
        changes["verdict"] = Verdict.TIGHT
    return board.model_copy(update=changes)


def _differ_only_in_options(first: CandidateEstimate, other: CandidateEstimate) -> bool:
    """Return whether two candidates differ only in their options."""
    a = first.candidate
    b = other.candidate
    return (a.compiler.name, a.kernels) == (b.compiler.name, b.kernels)


def update_fit_from_result(
    board: BoardFit, result: CompileResult, max_seconds: float | None = None
) -> BoardFit:
    """Return the verdict for a board after the model was compiled for it, within `max_seconds`.

    Numbers replace the estimate only if the module was linked or run. If the build failed by our
    fault, the estimate stays and the reason is added.
    """
    if result.chosen is not None:
        return _with_linked_figures(board, result.candidates[result.chosen], max_seconds)
    if result.status is ResultStatus.FAILED:
        return board.model_copy(update={"reasons": (*board.reasons, *result.reasons)})
    linked = [r for r in result.candidates if r.size_level is Level.LINKED and r.flash_bytes]
    if not linked:  # rejected without linking
        return board.model_copy(update={"verdict": Verdict.NO, "reasons": result.reasons})
    capacities = (board.flash_capacity, board.ram_capacity)
    nearest_report = min(
        linked, key=lambda r: _usage((r.flash_bytes or 0, r.ram_bytes or 0), capacities)
    )
    return board.model_copy(
        update={
            **_fit_fields_of_report(nearest_report),
            "verdict": Verdict.NO,
            "reasons": result.reasons,
        }
    )


def fit_from_result(
    profile: DeviceProfile, result: CompileResult, max_seconds: float | None = None
) -> BoardFit:
    """Return whether a model fits a board, from its compile result alone (there is no estimate)."""
    board = update_fit_from_result(_bare_fit(profile, Verdict.TIGHT, ()), result, max_seconds)
    if result.chosen is None:
        return board
    return board.model_copy(update=_fit_fields_of_report(result.candidates[result.chosen]))


def _with_linked_figures(
    board: BoardFit, report: CandidateReport, max_seconds: float | None
) -> BoardFit:
    """Return a board's verdict with the chosen candidate's figures, if that was linked."""
    if report.size_level is Level.ESTIMATED and not report.checked:  # no linker is installed
        return board.model_copy(update={"reasons": report.reasons})
    notes = time_limit_notes(report, max_seconds, board.board)
    verdict_fields = {"verdict": Verdict.FITS, "reasons": (*report.reasons, *notes)}
    return board.model_copy(update={**_fit_fields_of_report(report), **verdict_fields})


def _fit_fields_of_report(report: CandidateReport) -> dict[str, object]:
    proven = report.status is CandidateStatus.VERIFIED
    return {
        "level": report.level if proven else report.size_level,
        "compiler": report.compiler,
        "kernels": report.kernels,
        "options": report.options,
        "flash_bytes": report.flash_bytes,
        "ram_bytes": report.ram_bytes,
        "instructions": report.instructions,
        "cycles": report.cycles,
        "milliseconds": report.milliseconds,
        "microjoules": report.microjoules,
        "time_level": report.cycle_level,
        "time_error": report.time_error,
        "module_digest": report.module_digest,
    }


def sort_board_fits(boards: Iterable[BoardFit]) -> list[BoardFit]:
    """Sort boards by verdict, then by memory: a smaller memory stands for a lower price.

    Profiles contain no prices, as those change.
    """
    return sorted(
        boards,
        key=lambda b: (_ORDER[b.verdict], b.flash_capacity, b.ram_capacity, b.board),
    )


@dataclass(frozen=True)
class _MemoryCapacity:
    """Bytes of flash and RAM of a board: all regions together, and the largest one.

    The arena must fit into one region, and so must the constants.
    """

    total: tuple[int, int]
    largest: tuple[int, int]
    core: Core

    @staticmethod
    def from_profile(profile: DeviceProfile) -> _MemoryCapacity:
        """Return the memory of a board."""
        flash, ram = (
            [region.length for region in profile.memory if region.kind is kind] or [0]
            for kind in (MemoryKind.FLASH, MemoryKind.RAM)
        )
        return _MemoryCapacity((sum(flash), sum(ram)), (max(flash), max(ram)), profile.core)

    def used_fraction(self, estimate: Estimate) -> float:
        """Return the used share of flash or RAM, whichever is larger."""
        return _usage((estimate.flash_bytes, estimate.ram_bytes), self.total)

    def min_used_fraction(self, estimate: Estimate) -> float:
        """Return the minimum share of flash or RAM that is used, if the estimate is at
        its lowest.
        """
        return _usage((estimate.flash_at_least, estimate.ram_at_least), self.total)

    def verdict(self, answer: CandidateEstimate, estimate: Estimate) -> Verdict:
        """Return whether a module of the estimated size fits, allowing for the estimate's error."""
        if self.min_used_fraction(estimate) > 1:
            return Verdict.NO
        if plans_memory(answer.candidate):
            max_sizes = (max_flash_bytes(estimate), max_ram_bytes(estimate, self.core))
            return Verdict.FITS if _usage(max_sizes, self.largest) <= 1 else Verdict.TIGHT
        stack_bytes = stack_reserve(self.core)  # by which its guess of the stack may be off
        max_sizes = (estimate.flash_bytes + _LIBRARY_BYTES, estimate.ram_bytes + stack_bytes)
        if _usage(max_sizes, self.largest) <= 1 - ESTIMATE_ERROR:
            return Verdict.FITS
        min_sizes = (estimate.flash_bytes, estimate.ram_bytes - stack_bytes)
        is_likely = _usage(min_sizes, self.total) <= 1 + ESTIMATE_ERROR
        return Verdict.TIGHT if is_likely else Verdict.UNLIKELY

    def shortage_reasons(self, estimate: Estimate) -> tuple[str, ...]:
        """Return a reason for each kind of memory that is too small."""
        needed = (
            max(estimate.flash_bytes, estimate.flash_at_least),
            max(estimate.ram_bytes, estimate.ram_at_least),
        )
        reasons = tuple(
            f"needs {size:,} B {memory_name} of {room:,} B (estimated)"
            for memory_name, size, room in zip(("flash", "RAM"), needed, self.total, strict=True)
            if size > room
        )
        if not reasons and estimate.ram_at_least > self.largest[1]:
            return (
                f"needs {needed[1]:,} B RAM, and its largest region has {self.largest[1]:,} B "
                "(estimated); a compile says whether two memories hold it",
            )
        return reasons


def _usage(needed: tuple[int, int], capacities: tuple[int, int]) -> float:
    """Return the used share of flash or RAM, whichever is larger."""
    return max(a / max(b, 1) for a, b in zip(needed, capacities, strict=True))


def _bare_fit(profile: DeviceProfile, verdict: Verdict, reasons: tuple[str, ...]) -> BoardFit:
    flash, ram = _MemoryCapacity.from_profile(profile).total
    return BoardFit(
        board=profile.name,
        mcu=profile.mcu,
        core=profile.core,
        flash_capacity=flash,
        ram_capacity=ram,
        verdict=verdict,
        reasons=reasons,
    )


def core_group_key(profile: DeviceProfile) -> str:
    """Return a key shared by boards that differ only in memory and float ABI."""
    return profile.capability_class().model_dump_json(exclude={"memory", "float_abi"})
