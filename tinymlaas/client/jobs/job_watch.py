"""Follows a job to its end.

Events may be lost, so the scheduler is asked as well: less and less often while it answers, as a
thousand watchers must not slow down the farm. The store is read first, and again when the scheduler
does not know the job or does not answer.
"""

from __future__ import annotations

import contextlib
import random
import time
from collections.abc import Iterator

from tinymlaas.broker.errors import BrokerUnavailable
from tinymlaas.client.jobs.access import JobAccess
from tinymlaas.client.jobs.events import EventKey, Inbox, ReceivedEvent, refusal_error
from tinymlaas.contract.client_errors import NotFinished
from tinymlaas.contract.job.client_messages import JobEnded, JobState
from tinymlaas.contract.job.faults import StoreFault
from tinymlaas.contract.job.job_status import JobStatus, unfinished_job_status
from tinymlaas.contract.job.queue_messages import QueueStatusReply
from tinymlaas.storage.port import StoreUnavailable

LOOK_SECONDS = 5.0  # from the first question to the second, and between those that go unanswered
_MAX_POLL_SECONDS = 180.0  # between two questions while only progress is reported
_BACKOFF_FACTOR = 3.0
ANSWER_SECONDS = 15.0  # a scheduler that takes over for another has answered by then
# If the scheduler does not know the job, it is asked again after one, two, three… times this pause.
_UNKNOWN_RETRY_SECONDS = 0.2
_MAX_UNKNOWN_ANSWERS = 5


class JobWatcher:
    """Follows one compile job: `statuses` yields each change of status, up to the final one."""

    def __init__(
        self, access: JobAccess, key: EventKey, accepted: bool, timeout: float | None
    ) -> None:
        """Follow the job for `timeout` seconds, None for as long as it takes.

        `accepted` says that the broker is known to have the request.
        """
        self._access = access
        self._key = key
        self._accepted = accepted
        self._deadline = None if timeout is None else time.monotonic() + timeout
        self._last: JobStatus | None = None
        self._unknown_answers = 0
        self._epoch = -1  # `SchedulerChannel.epoch` at the last poll
        self._next_poll_at = 0.0
        self._poll_seconds = LOOK_SECONDS
        self._asked_at: float | None = None  # when the oldest unanswered question was sent
        self._should_read_record = False
        self._is_in_outage = False  # no event reports the end of an outage

    def statuses(self) -> Iterator[JobStatus]:
        """Yield the job's status whenever it changes; see `Client.watch`."""
        end = self._find_end_event()
        if end is not None:
            yield self._access.to_status(end)
            return
        if self._accepted:
            self._last = self._queued_status()
            yield self._last
        with self._access.connection.open_job_inbox(self._key, events=True) as inbox:
            while True:
                status = self._wait_for_next_status(inbox)
                if status is None or status == self._last:
                    continue
                self._last = status
                yield status
                if status.final:
                    return

    def _find_end_event(self) -> JobEnded | None:
        with contextlib.suppress(StoreUnavailable, StoreFault):  # the scheduler knows why it waits
            return self._access.end_of_current_attempt(self._key)
        return None

    def _queued_status(self) -> JobStatus:
        tenant, job_id = self._key
        return JobStatus(job_id=job_id, tenant=tenant, status=JobState.QUEUED)

    def _wait_for_next_status(self, inbox: Inbox) -> JobStatus | None:
        """Wait for one event or poll; return the job's new status, or None if there is no news."""
        if time.monotonic() >= self._next_poll_at or self._access.connection.epoch != self._epoch:
            status = self._poll_status()
            if status is not None:
                return status
        now = time.monotonic()
        wake_time = (
            self._next_poll_at
            if self._deadline is None
            else min(self._next_poll_at, self._deadline)
        )
        received = inbox.get(wake_time - now)
        if received is not None:
            self._asked_at = None
            return self._status_from_event(received)
        if self._deadline is not None and time.monotonic() >= self._deadline:
            raise NotFinished(
                f"job {self._key[1]} has not ended yet; it keeps running. 'tinymlaas watch' "
                "follows it further"
            )
        if self._asked_at is not None and time.monotonic() - self._asked_at >= ANSWER_SECONDS:
            return self._status_without_scheduler()
        return None

    def _poll_status(self) -> JobStatus | None:
        """Ask the scheduler for the job's status; its answer arrives in the inbox.

        The job's record is read first if the final event may have been missed. A status is returned
        only if that record exists, or if the broker is unreachable; it is then tried again later.
        """
        now = time.monotonic()
        may_have_missed_events = (
            self._access.connection.epoch != self._epoch or self._asked_at is not None
        )
        self._epoch = self._access.connection.epoch
        self._poll_seconds = (
            LOOK_SECONDS
            if may_have_missed_events
            else min(self._poll_seconds * _BACKOFF_FACTOR, _MAX_POLL_SECONDS)
        )
        self._next_poll_at = now + self._poll_seconds * random.uniform(0.5, 1.0)  # noqa: S311 - jitter
        self._asked_at = now if self._asked_at is None else self._asked_at
        reads_record = self._should_read_record or may_have_missed_events
        self._should_read_record = False
        end = self._find_end_event() if reads_record else None
        if end is not None:
            return self._access.to_status(end)
        try:
            self._access.request_status(self._key)
        except BrokerUnavailable as error:
            return self._status_during_outage(error)
        return None

    def _status_during_outage(self, error: BrokerUnavailable | StoreUnavailable) -> JobStatus:
        """Return the last status, now waiting for the service; raise `error` if there is none."""
        if self._last is None:
            raise error
        self._asked_at = None  # no scheduler is to blame
        self._should_read_record = True
        self._is_in_outage = True
        # The next poll multiplies this by the factor, and so keeps the shortest interval.
        self._poll_seconds = LOOK_SECONDS / _BACKOFF_FACTOR
        return self._last.model_copy(update={"waits_for": error.reasons})

    def _status_without_scheduler(self) -> JobStatus:
        if self._last is None:
            raise self._access.no_scheduler_error(f"job {self._key[1]} has not ended")
        return self._last.model_copy(update={"waits_for": ("a scheduler: none is answering",)})

    def _status_from_event(self, received: ReceivedEvent) -> JobStatus | None:
        """Return the job's status after an event, or None if the event brings no news of it."""
        event = received.event
        if isinstance(event, JobEnded):
            if received.refusal:
                raise refusal_error(event)
            return (
                self._access.to_status(event) if self._access.is_latest(self._key, event) else None
            )
        if isinstance(event, QueueStatusReply):
            return None
        # The scheduler does not know the job. It gives reasons if it has refused it as busy.
        if event.data.state is None:
            return self._handle_unknown_job(event.data.reasons)
        self._unknown_answers = 0
        status = unfinished_job_status(event.data, event.data.state)
        if self._last is None or self._last.status is not status.status:
            self._poll_seconds = LOOK_SECONDS  # only an answer says what the job waits for now
            self._next_poll_at = min(self._next_poll_at, time.monotonic() + LOOK_SECONDS)
        # The scheduler sends answers to our questions, and events of its own accord. An event has
        # `waits_for` only during an outage.
        if not received.answer and (status.waits_for or self._is_in_outage):
            self._is_in_outage = bool(status.waits_for)
        elif not received.answer and self._last is not None and self._last.status is status.status:
            # Any other event lacks these fields, so keep those of the last status.
            answer_fields = ("position", "waits_for", "estimate_seconds")
            return status.model_copy(
                update={name: getattr(self._last, name) for name in answer_fields}
            )
        return status

    def _handle_unknown_job(self, busy: tuple[str, ...]) -> JobStatus | None:
        """Handle the scheduler's answer that it does not know the job, by asking again soon.

        The query may have overtaken the request, or the job may have ended before its record was
        stored.
        """
        self._should_read_record = True
        self._unknown_answers += 1
        self._next_poll_at = time.monotonic() + _UNKNOWN_RETRY_SECONDS * self._unknown_answers
        if self._unknown_answers <= _MAX_UNKNOWN_ANSWERS:
            return None
        # As a last resort, read the record without a time limit, and accept that of any attempt.
        try:
            end = None if busy else self._access.find_end_event(self._key)
        except StoreUnavailable as error:
            return self._status_during_outage(error)
        if end is not None:
            self._access.check_end_matches_order(self._key, end)
            return self._access.to_status(end)
        if busy or not self._accepted:
            raise self._access.unknown_error(self._key, busy)
        return None
