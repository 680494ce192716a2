"""Names options in the API's messages as the fields of a request are named."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from tinymlaas.contract.job_status import JobStatus
from tinymlaas.contract.spelling import HTTP


def spelt(messages: Iterable[str], request_headers: Mapping[str, str]) -> tuple[str, ...]:
    """Return `messages` for the sender of a request.

    Our own client and the web page get flags, which they rewrite for their users themselves.
    """
    is_ours = request_headers.get("user-agent", "").startswith("tinymlaas/")
    if is_ours or request_headers.get("tinymlaas-spelling") == "flags":
        return tuple(messages)
    return tuple(map(HTTP, messages))


def spelt_status(
    status: JobStatus, request_headers: Mapping[str, str], warnings: Iterable[str] = ()
) -> JobStatus:
    """Return `status` for the sender of a request, with `warnings` before its notes."""
    reasons = spelt(status.reasons, request_headers)
    notes = spelt((*warnings, *status.notes), request_headers)
    return status.model_copy(update={"reasons": reasons, "notes": notes})
