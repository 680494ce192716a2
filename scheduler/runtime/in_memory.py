"""Queues in memory, for a scheduler in the same process as its clients and workers."""

from __future__ import annotations

import itertools
import threading
import time
from collections import deque
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime

from tinymlaas.contract.job.delivery import AckToken, Delivery
from tinymlaas.scheduler.jobs.saved_cancellations import MAX_CANCELLATIONS
from tinymlaas.scheduler.ports import Confirmed


class SystemClock:
    """The computer's clock."""

    def seconds(self) -> float:
        """Return the monotonic time in seconds."""
        return time.monotonic()

    def utc(self) -> datetime:
        """Return the current date and time in UTC."""
        return datetime.now(UTC)


class MemorySource:
    """A queue in memory, for `JoinedSources`. Messages outlive their consumer."""

    def __init__(self, name: str) -> None:
        """Start with an empty queue."""
        self.name = name
        self._lock = threading.RLock()
        self._tags = itertools.count(1)  # a tag is the number of a message
        self._epoch = 0  # counts the consumers, so that an earlier one's tokens can be ignored
        # Each message is its tag, its body and its reply queue.
        self._waiting: deque[tuple[int, bytes, str | None]] = deque()
        self._unacked: dict[int, tuple[bytes, str | None]] = {}
        self._returned: set[int] = set()  # the tags of waiting messages that were delivered before
        self._deliver: Callable[[Delivery], None] | None = None
        self._redelivery_thread = ThreadPoolExecutor(1, "redeliver")  # it starts when first used
        self.dead: list[tuple[bytes, str]] = []  # the body and the reason of each dead letter

    def __len__(self) -> int:
        """Return the number of messages that are neither acknowledged nor dead letters."""
        with self._lock:
            return len(self._waiting) + len(self._unacked)

    def put(self, body: bytes, reply_to: str | None = None) -> None:
        """Add a message, as a client does by publishing."""
        with self._lock:
            self._waiting.append((next(self._tags), body, reply_to))
        self._deliver_queued_messages()

    def start(
        self, deliver: Callable[[Delivery], None], active: Callable[[], None] = lambda: None
    ) -> None:
        """Start delivering messages. An earlier consumer loses its unacknowledged messages."""
        active()
        with self._lock:
            self.stop()
            self._epoch += 1
            self._deliver = deliver
        self._deliver_queued_messages()

    def stop(self) -> None:
        """Stop deliveries, and put unacknowledged messages back into the queue."""
        with self._lock:
            self._deliver = None
            back = [(tag, *message) for tag, message in self._unacked.items()]
            self._waiting.extendleft(reversed(back))
            self._returned |= self._unacked.keys()
            self._unacked.clear()

    def ack(self, token: AckToken) -> None:
        """Acknowledge a message. A token of an earlier consumer is ignored."""
        with self._lock:
            if token.epoch == self._epoch:
                self._unacked.pop(token.tag, None)

    def requeue(self, token: AckToken) -> None:
        """Deliver a message again, on another thread: the caller may be the one to make room."""
        with self._lock:
            if token.epoch == self._epoch and token.tag in self._unacked:
                self._waiting.append((token.tag, *self._unacked.pop(token.tag)))
                self._returned.add(token.tag)
        self._redelivery_thread.submit(self._deliver_queued_messages)

    def dead_letter(self, token: AckToken, reason: str) -> None:
        """Move a message to the list of dead letters, with `reason`."""
        with self._lock:
            message = self._unacked.pop(token.tag, None) if token.epoch == self._epoch else None
            if message is not None:
                self.dead.append((message[0], reason))

    def _deliver_queued_messages(self) -> None:
        while True:
            with self._lock:
                deliver = self._deliver
                if deliver is None or not self._waiting:
                    return
                tag, body, reply_to = self._waiting.popleft()
                self._unacked[tag] = (body, reply_to)
                token = AckToken(self.name, self._epoch, tag)
                delivery = Delivery(token, body, reply_to, earlier=int(tag in self._returned))
                self._returned.discard(tag)
            deliver(delivery)  # may block while other threads acknowledge


class JoinedSources:
    """Combines several in-memory message queues into one source for the scheduler."""

    def __init__(self, *sources: MemorySource) -> None:
        """Combine `sources`, which must have different names."""
        self._sources = {source.name: source for source in sources}
        self._cancellations: deque[bytes] = deque(maxlen=MAX_CANCELLATIONS)

    def start(self, deliver: Callable[[Delivery], None], active: Callable[[], None]) -> None:
        """Call `active`, then start delivering the messages of all the queues."""
        active()
        for source in self._sources.values():
            source.start(deliver)

    def stop(self) -> None:
        """Stop deliveries from all the queues."""
        for source in self._sources.values():
            source.stop()

    def ack(self, token: AckToken) -> None:
        """Acknowledge a message in the queue that it came from."""
        self._sources[token.source].ack(token)

    def requeue(self, token: AckToken) -> None:
        """Put a message back into the queue that it came from."""
        self._sources[token.source].requeue(token)

    def dead_letter(self, token: AckToken, reason: str) -> None:
        """Dead-letter a message in the queue that it came from."""
        self._sources[token.source].dead_letter(token, reason)

    def save_cancellation(self, body: bytes, confirmed: Confirmed) -> None:
        """Keep a cancellation for the next scheduler that uses this source."""
        self._cancellations.append(body)
        confirmed(None)

    def list_saved_cancellations(self) -> Sequence[bytes]:
        """Return the saved cancellations, the oldest first."""
        return tuple(self._cancellations)
