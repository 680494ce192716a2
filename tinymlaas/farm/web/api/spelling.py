"""Rewrites CLI flags in the HTTP API's messages as the names of request fields."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from tinymlaas.contract.codes import with_default_code
from tinymlaas.contract.job.job_status import JobStatus
from tinymlaas.contract.requests.spelling import HTTP


def respell(messages: Iterable[str], request_headers: Mapping[str, str]) -> tuple[str, ...]:
    """Return `messages` with CLI flags rewritten as the names of request fields.

    A sender can ask for the flags with a header.
    """
    if request_headers.get("tinymlaas-spelling") == "flags":
        return tuple(messages)
    return tuple(map(HTTP, messages))


def respell_status(
    status: JobStatus, request_headers: Mapping[str, str], warnings: Iterable[str] = ()
) -> JobStatus:
    """Return `status` with `warnings` before its notes, and its messages rewritten by `respell`."""
    reasons = respell(status.reasons, request_headers)
    warnings = with_default_code(warnings, "option-warning")
    notes = respell((*warnings, *status.notes), request_headers)
    return status.model_copy(update={"reasons": reasons, "notes": notes})
