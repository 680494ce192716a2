"""Remembers cancellations of jobs that are not in memory.

Requests and cancellations have different queues, so a cancellation may overtake its request. But it
may also come after its job has failed or was refused, and must then leave the next try alone.

Each is also saved in the broker before it is acknowledged, and the next active scheduler restores
them all. That includes those that have had their effect, which the job's record then shows.

A *sending* is one submission of a request. It is named by its id, as in `FarmJob.sendings`.
"""

from __future__ import annotations

import contextlib
from collections import OrderedDict
from collections.abc import Iterable
from typing import NamedTuple

from pydantic import ValidationError

from tinymlaas.contract.base import Model
from tinymlaas.contract.job.client_messages import JobEnded
from tinymlaas.contract.wire import parse_stored
from tinymlaas.scheduler.effects import JobKey
from tinymlaas.scheduler.jobs.job import FarmJob

MAX_CANCELLATIONS = 50_000  # one for each job that a farm may have


class _SavedCancellation(Model):
    tenant: str
    job_id: str
    sent: float | None
    refused: str | None


def encode_cancellation(key: JobKey, sent: float | None, refused: str | None) -> bytes:
    """Return a cancellation as it is saved; see `PendingCancellations.add`."""
    saved = _SavedCancellation(tenant=key[0], job_id=key[1], sent=sent, refused=refused)
    return saved.model_dump_json().encode()


class _Cancellation(NamedTuple):
    received: float | None  # by the scheduler's clock; None if an earlier scheduler received it
    sent: float | None  # by the client's
    refused: str | None  # the sending that was refused as busy before it came

    def is_meant_for(self, job: FarmJob, answered: str) -> bool:
        """Return whether it was sent after `job`, which is none of the `answered` sendings."""
        # A request that is sent again byte for byte still has the time of its first sending.
        is_new = job.sendings[0] not in answered.split()
        return bool(is_new and job.sent and self.sent and self.sent > job.sent)


class PendingCancellations:
    """The latest cancellations that have found no job."""

    def __init__(self, saved_bodies: Iterable[bytes]) -> None:
        """Start with those that earlier schedulers have saved, the oldest first."""
        self._pending: OrderedDict[JobKey, _Cancellation] = OrderedDict()
        for body in saved_bodies:
            with contextlib.suppress(ValidationError):
                saved = parse_stored(body, _SavedCancellation)
                self.add((saved.tenant, saved.job_id), None, saved.sent, saved.refused)

    def __contains__(self, key: JobKey) -> bool:
        return key in self._pending

    def add(
        self, key: JobKey, received: float | None, sent: float | None, refused: str | None
    ) -> None:
        """Remember a cancellation. `sent` is its event's time, if it has one.

        `refused` names the job's last request, if that was refused as busy.
        """
        self._pending[key] = _Cancellation(received, sent, refused)
        if len(self._pending) > MAX_CANCELLATIONS:
            self._pending.popitem(last=False)

    def pop(self, key: JobKey) -> bool:
        """Forget a job's cancellation, and return whether there was one."""
        return self._pending.pop(key, None) is not None

    def pop_if_meant_for(self, job: FarmJob, existing_job: FarmJob) -> bool:
        """Return whether a cancellation has overtaken `job`, a retry that joins `existing_job`.

        It is forgotten if so, and also if the retry is known to be later.
        """
        cancellation = self._pending.get(job.key)
        if cancellation is None:
            return False
        is_meant = cancellation.is_meant_for(job, " ".join(existing_job.sendings))
        if is_meant or job.was_sent_after(cancellation.sent):
            del self._pending[job.key]
        return is_meant

    def drop_if_after_refusal(self, job: FarmJob) -> None:
        """Forget a cancellation that came after a refusal, unless it is known to be meant for the
        new try `job`.
        """
        cancellation = self._pending.get(job.key)
        if (
            cancellation is not None
            and cancellation.refused
            and not cancellation.is_meant_for(job, cancellation.refused)
        ):
            del self._pending[job.key]

    def drop_if_late(self, job: FarmJob, record: JobEnded) -> None:
        """Forget the cancellation of a job that has ended with `record`, unless it is known to be
        meant for the new try `job`.
        """
        cancellation = self._pending.get(job.key)
        if cancellation is not None and job.was_sent_after(cancellation.sent):
            del self._pending[job.key]
            return
        if cancellation is None:
            return
        # If the request is delivered again, an earlier scheduler had it before this cancellation.
        if cancellation.received is not None and (
            cancellation.received > job.received or job.redelivered
        ):
            return
        if not cancellation.is_meant_for(job, record.sendings or ""):
            del self._pending[job.key]
