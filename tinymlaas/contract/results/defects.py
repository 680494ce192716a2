"""Tells a defect of our own compiler from the other failures of a candidate.

A job builds several candidates, which hides such a defect: the next best one wins. So a worker
marks the reasons of a module that does not build or gives wrong numbers. The scheduler reports
those of `native`, our own compiler.
"""

from __future__ import annotations

from tinymlaas.contract.codes import fields_of, with_text
from tinymlaas.contract.compiler_names import NATIVE
from tinymlaas.contract.errors import TinymlaasError
from tinymlaas.contract.results.report import CandidateReport, CandidateStatus, CompileResult


def mark_defect(error: TinymlaasError) -> tuple[str, ...]:
    """Return the reasons of a candidate's `error`, with the field ``defect`` if it is one."""
    if not error.is_defect:
        return error.reasons
    return tuple(with_text(reason, reason, defect=1) for reason in error.reasons)


def has_own_defect(report: CandidateReport) -> bool:
    """Return whether a candidate of our own compiler did not build, or gave wrong numbers."""
    return (
        report.compiler == NATIVE
        and report.status is CandidateStatus.FAILED
        and any("defect" in fields_of(reason) for reason in report.reasons)
    )


def list_own_defects(result: CompileResult | None) -> list[CandidateReport]:
    """Return the candidates of a job's `result` in which our own compiler has a defect."""
    return list(filter(has_own_defect, result.candidates)) if result else []
