"""Tells a defect of our own code from the other failures of a candidate.

A job builds several candidates, which hides such a defect: the next best one wins. So a worker
marks the reasons of a module that does not build or gives wrong numbers. The scheduler reports
those of `native`, our own compiler, and of our adapters for other compilers.
"""

from __future__ import annotations

from collections.abc import Iterator

from tinymlaas.contract.codes import Code, fields_of, with_text
from tinymlaas.contract.compiler_names import NATIVE
from tinymlaas.contract.errors import TinymlaasError
from tinymlaas.contract.results.report import (
    CandidateReport,
    CandidateStatus,
    CompileResult,
    name_of,
)


def mark_defect(error: TinymlaasError, *, built_in: bool = False) -> tuple[str, ...]:
    """Return the reasons of a candidate's `error`, with the field ``defect`` if it is one.

    They also get the field ``built_in`` if the compiler comes with tinymlaas. Its name would not
    tell, since a user's plugin can replace some of ours.
    """
    if not error.is_defect:
        return error.reasons
    fields = {"defect": 1, "built_in": 1} if built_in else {"defect": 1}
    return tuple(with_text(reason, reason, **fields) for reason in error.reasons)


def has_own_defect(report: CandidateReport) -> bool:
    """Return whether a candidate of our compiler or adapters did not build, or was wrong."""
    # Earlier releases have stored only the first field.
    mark = "defect" if report.compiler == NATIVE else "built_in"
    return report.status is CandidateStatus.FAILED and any(
        mark in fields_of(reason) for reason in report.reasons
    )


def list_own_defects(result: CompileResult | None) -> list[CandidateReport]:
    """Return the candidates of a job's `result` in which our own code has a defect."""
    return list(filter(has_own_defect, result.candidates)) if result else []


def own_defect_notes(result: CompileResult | None) -> Iterator[str]:
    """Yield a note each for the defects of our own compiler, and for those of our adapters."""
    defects = list_own_defects(result)
    if names := dict.fromkeys(name_of(report) for report in defects if report.compiler == NATIVE):
        yield Code.OWN_COMPILER_DEFECT(candidates=" and ".join(names))
    if names := dict.fromkeys(name_of(report) for report in defects if report.compiler != NATIVE):
        yield Code.ADAPTER_DEFECT(candidates=" and ".join(names))
