"""Passes a client's events to the followers of each job, and remembers how recent jobs ended."""

from __future__ import annotations

import contextlib
import logging
import queue
import threading
import time
from collections import OrderedDict, defaultdict
from collections.abc import Iterator
from dataclasses import dataclass

from tinymlaas.contract.client_errors import FarmBusy, Refused
from tinymlaas.contract.envelope import Event
from tinymlaas.contract.errors import Failure
from tinymlaas.contract.job.client_messages import JobChanged, JobEnded
from tinymlaas.contract.job.queue_messages import QueueStatusReply
from tinymlaas.contract.wire import (
    MAX_TRUSTED_BYTES,
    MalformedMessage,
    loads,
    parse_stored,
    validate_checked_json,
)

EventKey = tuple[str, str]  # tenant and job id, or "" and a question's id
BYTES = 8 * 1024 * 1024  # the default size of `RecentResults`
_REFUSAL = "refusal-"  # begins the id of an event that refuses a request
# Long waits are cut into slices, because Ctrl-C does not interrupt a wait on Windows.
_SLICE_SECONDS = 1.0
_log = logging.getLogger(__name__)


@dataclass(frozen=True)
class ReceivedEvent:
    """An event from the scheduler; `answer` is true for a direct reply to this client."""

    event: JobEnded | JobChanged | QueueStatusReply
    answer: bool

    @property
    def refusal(self) -> bool:
        """Whether the event says that the scheduler rejected a request without creating a job."""
        return is_refusal(self.event)


def is_refusal(event: Event) -> bool:
    """Return whether `event` says that a request was rejected without creating a job.

    A job with that id may still exist, from another request.
    """
    return event.id.startswith(_REFUSAL)


def refusal_error(refusal: JobEnded) -> Refused | FarmBusy:
    """Return the exception to raise for a compile request that the scheduler rejected."""
    if refusal.retryafter is None:
        return Refused(*refusal.data.reasons)
    return FarmBusy(*refusal.data.reasons, retry_after=refusal.retryafter)


class Inbox:
    """A queue of the events of one job that have arrived since the inbox was opened."""

    def __init__(self) -> None:
        self._events: queue.SimpleQueue[ReceivedEvent | Failure] = queue.SimpleQueue()
        self.put = self._events.put

    def get(self, seconds: float) -> ReceivedEvent | None:
        """Return the next event, or None if there is none within `seconds`.

        Raises:
            Failure: no more events will come; see `EventDispatcher.abort_waits`.
        """
        deadline = time.monotonic() + seconds
        while True:
            left = max(0.0, deadline - time.monotonic())
            with contextlib.suppress(queue.Empty):
                received = self._events.get(timeout=min(left, _SLICE_SECONDS))
                if isinstance(received, Failure):
                    raise received
                return received
            if left <= _SLICE_SECONDS:
                return None


class RecentResults:
    """A cache of the final events of recent jobs, limited to `limit` bytes. Not thread-safe.

    The events stay encoded, because parsed ones take ten times the memory. Older results are in the
    store.
    """

    def __init__(self, limit: int = BYTES) -> None:
        """Create an empty cache of job results that holds at most `limit` bytes."""
        self._limit = limit
        self._bodies: OrderedDict[EventKey, bytes] = OrderedDict()
        self.size = 0

    def __contains__(self, key: EventKey) -> bool:
        return key in self._bodies

    def get(self, key: EventKey) -> JobEnded | None:
        """Return a job's cached final event, or None if it is not in the cache."""
        body = self._bodies.get(key)
        return None if body is None else parse_stored(body, JobEnded)

    def put(self, key: EventKey, body: bytes) -> None:
        """Cache a job's encoded final event, evicting the oldest ones if needed."""
        self.forget(key)
        self._bodies[key] = body
        self.size += len(body)
        while self.size > self._limit:
            self.forget(next(iter(self._bodies)))

    def forget(self, key: EventKey) -> None:
        """Remove a job's final event from the cache."""
        self.size -= len(self._bodies.pop(key, b""))


class EventDispatcher:
    """Puts each event into the inboxes of its job. Safe to share between threads."""

    def __init__(self) -> None:
        """Create a dispatcher of job events that has no subscribers yet."""
        self._guard = threading.Lock()
        self._inboxes: defaultdict[EventKey, list[Inbox]] = defaultdict(list)
        self._ends = RecentResults()

    @contextlib.contextmanager
    def subscribe(self, key: EventKey) -> Iterator[Inbox]:
        """Yield an inbox for the events of a job or the answer to a question."""
        inbox = Inbox()
        with self._guard:
            self._inboxes[key].append(inbox)
        try:
            yield inbox
        finally:
            with self._guard:
                self._inboxes[key].remove(inbox)
                if not self._inboxes[key]:
                    del self._inboxes[key]

    def end_of(self, key: EventKey) -> JobEnded | None:
        """Return the event that ended or refused a job, if it was received recently."""
        with self._guard:
            return self._ends.get(key)

    def forget_refusal(self, key: EventKey) -> None:
        """Forget that the job with this id was refused or has failed, as it is resubmitted."""
        with self._guard:
            last_end = self._ends.get(key)
            if last_end is not None and (is_refusal(last_end) or last_end.data.state.repeatable):
                self._ends.forget(key)

    def abort_waits(self, error: Failure) -> None:
        """Raise `error` in all who wait for an event, after the events that have arrived."""
        with self._guard:
            for inboxes in self._inboxes.values():
                for inbox in inboxes:
                    inbox.put(error)

    def receive(self, body: bytes, answer: bool) -> None:
        """Dispatch a message to its job's inboxes. Drop unknown ones, as anybody can send them."""
        event = _parse_event(body)
        if event is None:
            _log.warning("dropped a message that did not come from the farm")
            return
        key = ("", event.id) if isinstance(event, QueueStatusReply) else _job_key_of_event(event)
        with self._guard:
            # A refusal with the id of a job that has ended is about another request: keep the end.
            if isinstance(event, JobEnded) and not (is_refusal(event) and key in self._ends):
                self._ends.put(key, body)
            inboxes = list(self._inboxes.get(key, ()))
        for inbox in inboxes:
            inbox.put(ReceivedEvent(event, answer))


_KINDS: dict[str, type[JobEnded] | type[JobChanged] | type[QueueStatusReply]] = {
    kind.TYPE: kind for kind in (JobEnded, JobChanged, QueueStatusReply)
}


def _parse_event(body: bytes) -> JobEnded | JobChanged | QueueStatusReply | None:
    try:
        value = loads(body, MAX_TRUSTED_BYTES)
        kind = _KINDS.get(str(value.get("type"))) if isinstance(value, dict) else None
        return None if kind is None else validate_checked_json(body, kind)
    except MalformedMessage:
        return None


def _job_key_of_event(event: JobEnded | JobChanged) -> EventKey:
    return event.data.tenant, event.data.job_id
