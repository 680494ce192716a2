"""Publishes tasks, results and events under the topology's names."""

from __future__ import annotations

import logging
from collections.abc import Callable

from tinymlaas.broker.direct_replies import DirectReplies
from tinymlaas.broker.dramatiq_broker import task_message
from tinymlaas.broker.errors import NotRouted, QueueRefused
from tinymlaas.broker.publisher import Confirmed, OutgoingMessage, Publisher
from tinymlaas.broker.topology import OUTCOME_KEY, SEEN_KEY, Names, sender_routing_key
from tinymlaas.contract.job.delivery import DIRECT_REPLY_TO, Reply

Observe = Callable[[str, str], None]  # the kind of a message, and the broker's answer
_log = logging.getLogger(__name__)


def ignore_publish_outcome(to: str, outcome: str) -> None:
    """Do nothing: the default callback for when published messages need not be counted."""


class FarmPublisher:
    """Publishes the farm's messages over one `Publisher`. Threads may share it."""

    def __init__(
        self,
        publisher: Publisher,
        names: Names | None = None,
        pool: str = "scheduler",
        observe: Observe = ignore_publish_outcome,
        direct: DirectReplies | None = None,
    ) -> None:
        """Publish by `publisher`, which the caller opens and closes; a worker names its `pool`.

        `observe` is called for each message that must arrive, with its kind (``task``, ``outcome``,
        ``result`` or ``reply``) and the answer (``taken``, ``returned`` or ``refused``).
        `direct` sends the replies to clients that use direct reply-to; the caller closes it.
        """
        self._publisher = publisher
        self._names = names or Names()
        self._pool = pool
        self._observe = observe
        self._direct = direct

    def send(self, pool: str, body: bytes, confirmed: Confirmed) -> None:
        """Send a task to the pool's queue."""
        queue, message = task_message(pool, body, self._names)
        self._publisher.publish(
            OutgoingMessage(
                "", queue, message, content_type="application/json", is_for_quorum=True
            ),
            observing(self._observe, "task", confirmed),
        )

    def wake(self, pool: str, body: bytes) -> None:
        """Send a task unless one waits in the pool's queue already. It may be lost."""
        queue = self._names.pool_queue(pool)
        self._publisher.call_if_empty(queue, lambda: self.send(pool, body, lambda _: None))

    def purge(self, pool: str) -> None:
        """Drop the tasks that wait in the pool's queue."""
        self._publisher.purge(self._names.pool_queue(pool))

    def kill(self, pool: str, body: bytes) -> None:
        """Broadcast a control message, such as "stop this task", to every worker of the pool."""
        message = OutgoingMessage(self._names.kill_exchange, pool, body, lasting=False)
        self._publisher.publish(message, lambda _: None)  # a pool may have no worker

    def probe_for_alarm(self) -> None:
        """Publish an empty message to detect a RabbitMQ alarm, which only publishers are told
        about.
        """
        self._publisher.publish(OutgoingMessage(self._names.kill_exchange, "", b"", lasting=False))

    def publish(
        self,
        routing_key: str,
        body: bytes,
        confirmed: Confirmed | None = None,
        correlation_id: str | None = None,
    ) -> None:
        """Publish an event. It is no error if nobody listens, or a listener's queue is full."""
        exchange = self._names.results
        lasting = confirmed is not None
        message = OutgoingMessage(
            exchange, routing_key, body, lasting, correlation_id=correlation_id
        )
        if confirmed is None:
            self._publisher.publish(message)
        else:
            answered = observing(
                self._observe, "result", ignoring_listeners(routing_key, confirmed)
            )
            self._publisher.publish(message, answered)

    def reply(self, to: Reply, body: bytes, confirmed: Confirmed | None = None) -> None:
        """Send a message to a client's own queue; NotRouted if that does not exist."""
        answered = confirmed and observing(self._observe, "reply", confirmed)
        message = OutgoingMessage("", to.queue, body, correlation_id=to.correlation_id)
        if not to.queue.startswith(DIRECT_REPLY_TO):
            self._publisher.publish(message, answered)
        elif self._direct is not None:
            self._direct.send(to.sender, message, answered or (lambda _: None))
        elif answered is not None:
            answered(NotRouted("this process sends no direct replies"))

    def send_task_outcome(self, body: bytes, confirmed: Confirmed) -> None:
        """Send the scheduler the result of a task."""
        key = sender_routing_key(self._pool, OUTCOME_KEY)
        answered = observing(self._observe, "outcome", confirmed)
        message = OutgoingMessage(self._names.workers_exchange, key, body, is_for_quorum=True)
        self._publisher.publish(message, answered)

    def send_heartbeat(self, body: bytes) -> None:
        """Send the scheduler a heartbeat or progress; it may be lost."""
        key = sender_routing_key(self._pool, SEEN_KEY)
        exchange = self._names.workers_exchange
        self._publisher.publish(
            OutgoingMessage(exchange, key, body, lasting=False, is_for_quorum=True)
        )


def observing(observe: Observe, to: str, confirmed: Confirmed) -> Confirmed:
    """Wrap the publish callback `confirmed` so that RabbitMQ's answer also goes to `observe`."""

    def answered(error: Exception | None) -> None:
        failed = "returned" if isinstance(error, NotRouted) else "refused"
        observe(to, "taken" if error is None else failed)
        confirmed(error)

    return answered


def ignoring_listeners(routing_key: str, confirmed: Confirmed) -> Confirmed:
    """Wrap the callback `confirmed` of an event, so that its listeners cannot make it fail.

    There may be none, or one whose queue is full. Publishing the event again for that one would
    repeat it for all others. A queue that fails misses the event too: RabbitMQ's answer is the
    same, and names no queue.
    """

    def answered(error: Exception | None) -> None:
        if isinstance(error, QueueRefused):
            _log.warning("a listener's queue refused an event", extra={"event_key": routing_key})
        confirmed(None if isinstance(error, NotRouted | QueueRefused) else error)

    return answered
