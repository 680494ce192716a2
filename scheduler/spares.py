"""Keeps a candidate in reserve while another one builds the same module.

`tvm` and `cmsis-nn` share one program, so `tvm` adds something only where `cmsis-nn` fails, or
refuses an operator for its options. A model's summary does not show that.
"""

from __future__ import annotations

from tinymlaas.contract.report import CandidateStatus
from tinymlaas.scheduler.candidates import candidate_of
from tinymlaas.scheduler.jobs import CandidateRow, Plan

_FIRST, _SPARE = ("cmsis-nn", "portable"), ("tvm", "generated")
_DEFAULTS = frozenset(("on", "direct"))  # of their options but the objective


def without_spares(table: list[CandidateRow]) -> list[CandidateRow]:
    """Return `table` without the candidates that have become the `spare` of another."""
    firsts = {key: place for place in table if (key := _module(place, _FIRST))}
    left = []
    for place in table:
        if (key := _module(place, _SPARE)) in firsts:
            firsts[key].spare = place
        else:
            left.append(place)
    return left


def _module(place: CandidateRow, compiler: tuple[str, str]) -> tuple[str, ...]:
    """Return model and objective of a candidate of `compiler` with default options, else ()."""
    if place.need is None or place.need.pool != compiler[0]:
        return ()
    job = candidate_of(place.need)
    options = dict(job.task.options)
    objective = options.pop("objective", "")
    # A `tvm` without further options is older than the shared program.
    plain = job.task.kernels == compiler[1] and options and _DEFAULTS.issuperset(options.values())
    return (job.static_digest, objective) if plain else ()


def called_up(plan: Plan, place: CandidateRow) -> list[CandidateRow]:
    """Add the spare of a finished candidate to the race, and return it, if it may do better."""
    spare, report, place.spare = place.spare, place.report, None
    if spare is None or spare.need is None or report is None:
        return []
    sized = (report.flash_bytes, report.estimated_flash_bytes) != (None, None)
    refused = report.status is CandidateStatus.REJECTED and not sized
    if not refused and report.status is not CandidateStatus.FAILED:
        return []
    plan.table.insert(plan.table.index(place) + 1, spare)
    plan.places[spare.need.action] = spare
    return [spare]
