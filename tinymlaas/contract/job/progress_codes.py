"""Gives codes to the reports of a job's progress that come as plain text.

A task's log is always text. A scheduler of version 0.4 sends no codes with its progress either.
Clients of that version match the same two sentences, so do not reword them.
"""

from __future__ import annotations

import re

from tinymlaas.contract.codes import Code, code_of
from tinymlaas.contract.job.job_status import JobStatus

_FAILURE = re.compile(r"(.+?): failed: (.*)")
_INPUTS_DONE = re.compile(r"(\d[\d,]{0,18}) of (\d[\d,]{0,18}) inputs done")


def code_log_line(line: str | None, stage: str | None) -> str | None:
    """Return a log's last `line`, with its code if it counts the inputs of the present `stage`."""
    match = _INPUTS_DONE.fullmatch(line or "")
    # The last count of a run stays the log's last line during later stages.
    if match is None or not (stage or "").startswith("running"):
        return line
    done, total = (int(digits.replace(",", "")) for digits in match.groups())
    return Code.INPUTS_DONE(done=done, total=total)


def add_progress_codes(status: JobStatus) -> JobStatus:
    """Return an unfinished job's `status` with the codes that an earlier scheduler leaves out."""
    reasons = tuple(
        reason if code_of(reason) else _code_failure(reason) for reason in status.reasons
    )
    line = status.line
    if line is not None and code_of(line) is None:
        line = code_log_line(line, status.stage)
    return status.model_copy(update={"reasons": reasons, "line": line})


def _code_failure(reason: str) -> str:
    match = _FAILURE.fullmatch(reason)
    return Code.CANDIDATE_FAILED(candidate=match[1], why=match[2]) if match else reason
