"""Remembers cancellations of jobs that are not in memory.

Requests and cancellations have different queues, so a cancellation may overtake its request. But it
may also come after its job has failed or was refused, and must then leave the next try alone.

Each is also saved in the broker before it is acknowledged, and the next active scheduler restores
them, unless their jobs have ended for good. For a failed job, its record shows which try was meant.

A *sending* is one submission of a request. Its id is in `JobRequest.submission_ids`.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from tinymlaas.contract.job.client_messages import JobEnded
from tinymlaas.contract.job.delivery import AckToken
from tinymlaas.scheduler.effects import Effect, JobKey, SaveCancellation
from tinymlaas.scheduler.jobs.job import FarmJob
from tinymlaas.scheduler.jobs.saved_cancellations import CancellationLog


class _Cancellation(NamedTuple):
    received: float | None  # by the scheduler's clock; None if an earlier scheduler received it
    sent: float | None  # by the client's
    refused: str | None  # the sending that was refused as busy before it came

    def is_meant_for(self, job: FarmJob, answered: str) -> bool:
        """Return whether `job` is a new sending, and this cancellation was sent after it.

        `answered` has the ids of the earlier sendings, separated by spaces.
        """
        # A request that is sent again byte for byte still has the time of its first sending.
        is_new = job.request.submission_ids[0] not in answered.split()
        return bool(
            is_new and job.request.sent_at and self.sent and self.sent > job.request.sent_at
        )


class PendingCancellations:
    """The latest cancellations that have found no job."""

    def __init__(self, saved_bodies: Iterable[bytes], effects: list[Effect]) -> None:
        """Start with those that earlier schedulers have saved. New `effects` are appended."""
        self._effects = effects
        self._log = CancellationLog(saved_bodies)
        self._pending = {
            key: _Cancellation(None, saved.sent, saved.refused) for key, saved in self._log
        }

    def __contains__(self, key: JobKey) -> bool:
        return key in self._pending

    def save(self, token: AckToken, key: JobKey, sent: float | None, refused: str | None) -> None:
        """Save a cancellation for later schedulers, and then acknowledge its message.

        `sent` is its event's time, if it has one. `refused` names the job's last request, if that
        was refused as busy.
        """
        self._make_room()
        self._effects.append(SaveCancellation(token, self._log.save(key, sent, refused)))

    def add(self, key: JobKey, received: float, sent: float | None, refused: str | None) -> None:
        """Remember a cancellation that was passed to `save`, for as long as it stays saved."""
        if key in self._log:
            self._pending[key] = _Cancellation(received, sent, refused)

    def on_ended_permanently(self, key: JobKey) -> None:
        """Void a job's cancellation: once the job's record is removed, its id may be used again."""
        self._pending.pop(key, None)
        if key in self._log:
            self._make_room()
            self._effects.append(SaveCancellation(None, self._log.void(key)))

    def _make_room(self) -> None:
        repetitions, displaced_key = self._log.make_room()
        self._effects.extend(SaveCancellation(None, body) for body in repetitions)
        if displaced_key is not None:
            self._pending.pop(displaced_key, None)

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
        is_meant = cancellation.is_meant_for(job, " ".join(existing_job.request.submission_ids))
        if is_meant or job.request.was_sent_after(cancellation.sent):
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
        if cancellation is not None and job.request.was_sent_after(cancellation.sent):
            del self._pending[job.key]
            return
        if cancellation is None:
            return
        # If the request is delivered again, an earlier scheduler had it before this cancellation.
        if cancellation.received is not None and (
            cancellation.received > job.times.received_at or job.request.redelivered
        ):
            return
        if not cancellation.is_meant_for(job, record.sendings or ""):
            del self._pending[job.key]
