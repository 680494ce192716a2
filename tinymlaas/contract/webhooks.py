"""Defines a tenant's webhooks, and what is sent to them (https://www.standardwebhooks.com)."""

from __future__ import annotations

from enum import StrEnum
from typing import Annotated, Literal

from pydantic import AwareDatetime, Field

from tinymlaas.contract.base import Model, omittable
from tinymlaas.contract.digest import Sha256
from tinymlaas.contract.fleets.rollout_status import RolloutSummary
from tinymlaas.contract.job.client_messages import JobId, JobState
from tinymlaas.contract.job.order import TenantName

WEBHOOK_ID = "[0-9a-f]{16}"
MAX_DELIVERIES = 100
"""How many attempts of a webhook are kept."""
ROLLOUT_END = "end-"
"""The prefix of an event's id if the event announces the end of a firmware rollout.

Only these rollout events reach webhooks. Unlike reports of progress, they are never lost. The
event's type is `fleets.rollout_status.RolloutChanged`.
"""


class WebhookType(StrEnum):
    """The kinds of event that a webhook can be called for: a job or a rollout has ended."""

    JOB_ENDED = "job.ended"
    ROLLOUT_ENDED = "rollout.ended"


class WebhookOrder(Model):
    """A request to register a webhook: its URL and events. The operator must allow the host."""

    url: Annotated[str, Field(max_length=2000, pattern=r"^[Hh][Tt][Tt][Pp][Ss]?://[^\x00-\x20]+$")]
    events: Annotated[tuple[WebhookType, ...], Field(min_length=1, max_length=8)] = (*WebhookType,)


class Webhook(WebhookOrder):
    """A registered webhook. `problem` is why the last attempt failed, if it did.

    It is `disabled` once its server has answered 410 Gone. `rotated` is when it last got a new
    secret.
    """

    id: Annotated[str, Field(pattern=rf"^{WEBHOOK_ID}$")]
    created: AwareDatetime
    problem: str = ""
    disabled: bool = False
    rotated: AwareDatetime | None = omittable(None)


class NewWebhook(Webhook):
    """A webhook with the `secret` that signs what is sent to it; that is shown only once."""

    secret: str


class WebhookList(Model):
    """A tenant's webhooks, the oldest first."""

    webhooks: tuple[Webhook, ...] = ()


class RotatedSecret(Model):
    """A webhook's new `secret`, which is shown only once.

    Until `overlap_ends`, requests are signed with the earlier secret as well.
    """

    id: Annotated[str, Field(pattern=rf"^{WEBHOOK_ID}$")]
    secret: str
    overlap_ends: AwareDatetime


class WebhookDelivery(Model):
    """One attempt to call a webhook, which began at `time` and took `seconds`.

    `id` is its header ``webhook-id``, the same for all attempts of an event. `subject` is the id of
    the job or rollout, if your token may read those. `status` is the receiver's HTTP status.
    """

    # The header webhook-id, which all attempts of an event share.
    id: str
    # The kind of event.
    event: WebhookType
    # The id of the job or rollout, if the token may read those.
    subject: str | None = None
    attempt: int
    # When it began.
    time: AwareDatetime
    # How long it took.
    seconds: float
    # Whether the event has arrived, is sent again, or was given up.
    outcome: Literal["delivered", "retried", "abandoned"]
    # The receiver's HTTP status.
    status: int | None = None
    # Why the attempt has failed.
    problem: str = ""
    # When the event is sent again.
    next_attempt: AwareDatetime | None = None


class DeliveryList(Model):
    """The recent attempts to deliver events to a webhook, the latest first."""

    deliveries: tuple[WebhookDelivery, ...] = ()


class EndedJob(Model):
    """How a job ended, in short. `module` is the SHA-256 of the chosen candidate's archive.

    `verdict` says how well the module was checked, as in a job's status.
    `labels` are those that the job was given; the field is left out if it has none.
    """

    # Identifies the job among the tenant's.
    job_id: JobId
    # How it has ended.
    state: JobState
    board: str | None = None
    # The winner's name.
    candidate: str | None = None
    # The SHA-256 of the winner's archive.
    module: Sha256 | None = None
    # How well the module was checked.
    verdict: str | None = omittable(None)
    # Why the job has ended so.
    reasons: tuple[str, ...] = ()
    # Lines for the user.
    notes: tuple[str, ...] = ()
    labels: dict[str, str] = omittable({})


class WebhookEvent(Model):
    """The body of a webhook's request; `timestamp` is when the job or rollout ended."""

    type: WebhookType
    timestamp: AwareDatetime
    tenant: TenantName
    data: EndedJob | RolloutSummary
