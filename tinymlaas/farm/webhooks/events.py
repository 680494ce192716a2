"""Turns the end of a job or rollout, as the broker has it, into the body of a webhook."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime

from tinymlaas.contract.fleets.rollout_status import RolloutChanged
from tinymlaas.contract.job.client_messages import JobEnded
from tinymlaas.contract.results.report import name_of
from tinymlaas.contract.webhooks import ROLLOUT_END, EndedJob, WebhookEvent, WebhookType
from tinymlaas.contract.wire import MAX_TRUSTED_BYTES, loads, parse

# A job's reasons and its notes are each cut to this, so that a body stays under 20 kB.
_MAX_LINES = 8
_MAX_LINE_CHARS = 400
_MAX_TENANT_EVENT_BYTES = 1 << 18  # device servers are the tenants' own


def to_webhook_event(tenant: str, body: bytes) -> tuple[str, WebhookEvent] | None:
    """Turn a job's or rollout's final event into its id and webhook payload; else return None.

    Raises:
        MalformedMessage: it is no event of a job or rollout.
    """
    value = loads(body, MAX_TRUSTED_BYTES)
    if isinstance(value, dict) and value.get("type") == RolloutChanged.TYPE:
        changed = parse(body, RolloutChanged, _MAX_TENANT_EVENT_BYTES, refuse_unknown=False)
        if not changed.id.startswith(ROLLOUT_END):  # only its counts have changed
            return None
        kind = WebhookType.ROLLOUT_ENDED
        when = changed.time or datetime.now(UTC)
        return changed.id, WebhookEvent(type=kind, timestamp=when, tenant=tenant, data=changed.data)
    ended = parse(body, JobEnded, MAX_TRUSTED_BYTES, refuse_unknown=False)
    if ended.time is None or ended.retryafter is not None:  # a request that became no job
        return None
    kind = WebhookType.JOB_ENDED
    return ended.id, WebhookEvent(
        type=kind, timestamp=ended.time, tenant=tenant, data=_job_payload(ended)
    )


def _job_payload(ended: JobEnded) -> EndedJob:
    end = ended.data
    result = ended.data.result
    winner = result.candidates[result.chosen] if result and result.chosen is not None else None
    return EndedJob(
        job_id=end.job_id,
        state=end.state,
        board=end.board,
        candidate=name_of(winner) if winner else None,
        module=winner.module_digest if winner else None,
        verdict=winner.verdict if winner else None,
        reasons=_truncate_lines(end.reasons),
        notes=_truncate_lines(ended.user_notes),
        labels=end.labels,
    )


def _truncate_lines(lines: Sequence[str]) -> tuple[str, ...]:
    return tuple(line[:_MAX_LINE_CHARS] for line in lines[:_MAX_LINES])
