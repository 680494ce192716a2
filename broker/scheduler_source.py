"""Consumes requests, results and heartbeats for the active scheduler."""

from __future__ import annotations

import re
import threading
from collections import OrderedDict
from collections.abc import Callable, Sequence
from dataclasses import replace

from tinymlaas.broker.consumer import Consumer, Subscription
from tinymlaas.broker.farm_publisher import Observe, ignore_publish_outcome, observing
from tinymlaas.broker.link import Reconnector
from tinymlaas.broker.publisher import Confirmed, OutgoingMessage, Publisher
from tinymlaas.broker.topology import COMPILE_KEY, Names
from tinymlaas.contract.job.delivery import DIRECT_REPLY_TO, AckToken, Delivery
from tinymlaas.contract.patterns import TENANT

REQUESTS_AT_ONCE = 60_000  # unacknowledged at a time; further ones wait in the queue
_CONTROL_PREFETCH = 200
_EXPIRED_PREFETCH = 200
# Unconfirmed copies of `_replace_by_lasting_copy`. Few, as the publisher also sends results and
# tasks.
_COPIES_AT_ONCE = 32
_COPY_SECONDS = 5.0
_OUTCOME_PREFETCH = 500
_HEARTBEAT_PREFETCH = 500
# Recent bodies are kept to publish dead letters with their reason, but none larger than a request
# may be: tenants can send as many as the broker takes.
_BODIES = 256
_BODIES_BYTES = 32 * 1024 * 1024
_MAX_BODY_BYTES = 1024 * 1024
_REQUEST_KEY = re.compile(rf"{COMPILE_KEY}\.{TENANT}")


class SchedulerSource:
    """Consumes the scheduler's queues. Of several schedulers, one at a time is active."""

    def __init__(
        self,
        url: str,
        publisher: Publisher,
        names: Names | None = None,
        *,
        requests_at_once: int = REQUESTS_AT_ONCE,
        pools: Sequence[str] = (),
        observe: Observe = ignore_publish_outcome,
        on_inactive: Callable[[], None] = lambda: None,
    ) -> None:
        """Consume nothing yet. `publisher` publishes dead letters, and `observe` is called for each
        as by `FarmPublisher`, with the kind ``dead_letter``.

        When this scheduler becomes active, it empties the queues of `pools`. Their tasks were sent
        by a scheduler that no longer knows them; those still needed are sent again, and would
        otherwise be done twice. `on_inactive` is called when it has lost or given up the lock.
        """
        self._names = names or Names()
        self._publisher = publisher
        self._observe = observe
        self._on_inactive = on_inactive
        self._bodies: OrderedDict[AckToken, Delivery] = OrderedDict()
        self._bytes = 0  # of their bodies
        self._guard = threading.Lock()
        self._copies = threading.Semaphore(_COPIES_AT_ONCE)
        client_exchanges = (self._names.requests,)
        subscriptions = [
            Subscription(self._names.control_queue, _CONTROL_PREFETCH, sources=client_exchanges),
            Subscription(self._names.outcome_queue, _OUTCOME_PREFETCH),
            Subscription(self._names.heartbeat_queue, _HEARTBEAT_PREFETCH),
        ]
        self._control = Consumer(
            url,
            "scheduler",
            subscriptions,
            lock=self._names.scheduler_lock,
            purge=[self._names.pool_queue(pool) for pool in pools],
            peek=self._names.cancellation_queue,
        )
        # On a connection of their own: while the store is slow, requests wait, and heartbeats,
        # results and cancellations must not wait behind them.
        compile_requests = Subscription(
            self._names.compile_queue, requests_at_once, sources=client_exchanges
        )
        expired_requests = Subscription(
            self._names.expired_queue,
            _EXPIRED_PREFETCH,
            sources=client_exchanges,
            dead_letters=True,
        )
        # Requests come last: RabbitMQ's answers to a later subscription would wait behind them.
        self._requests = Consumer(
            url, "scheduler requests", [expired_requests, compile_requests], sibling=self._control
        )

    @property
    def links(self) -> dict[str, Reconnector]:
        """The scheduler's RabbitMQ connections, keyed by their label in the metrics."""
        return {"control": self._control, "requests": self._requests}

    @property
    def has_lock(self) -> bool:
        """Whether this scheduler is the active one, though it may not receive requests yet."""
        return self._control.is_ready

    def confirm_lock(self) -> bool:
        """Return whether this scheduler still has the lock, and ask RabbitMQ if in doubt.

        On a node that is cut off, `has_lock` stays true for seconds after a successor has begun.
        """
        return self._control.await_majority()

    @property
    def lock_seconds(self) -> float:
        """For how long this scheduler has been the active one; 0 on a standby."""
        return self._control.ready_seconds

    @property
    def is_ready(self) -> bool:
        """Whether this scheduler is the active one and receives requests."""
        # A node that hangs delays the closing, while a successor is active already.
        return self.has_lock and not self._control.is_closing and self._requests.is_working

    def start(
        self, deliver: Callable[[Delivery], None], active: Callable[[], None] = lambda: None
    ) -> None:
        """Start delivering RabbitMQ messages as soon as no other scheduler is active.

        `active` is called on the connection's thread, each time before deliveries begin. `deliver`
        may block for requests; another thread calls it for all other messages meanwhile.
        """

        def remembered(delivery: Delivery) -> None:
            if len(delivery.body) <= _MAX_BODY_BYTES:
                self._track_delivery(delivery)
            deliver(delivery)

        def take_request(delivery: Delivery) -> None:
            # That queue gets all dead requests, but only the expired ones need an answer. A request
            # that could still expire is replaced by a copy that cannot, which is delivered later.
            if delivery.token.source == self._names.expired_queue and not delivery.expired:
                self._requests.ack(delivery.token)
            elif not (delivery.expires and self._replace_by_lasting_copy(delivery)):
                remembered(delivery)

        def on_control_lost() -> None:
            self._requests.disconnect_if_companion_lost()
            self._on_inactive()

        self._control.start(remembered, active, on_control_lost)
        self._requests.start(take_request)

    def set_suspended(self, is_suspended: bool) -> None:
        """Neither hold the lock nor ask for it while `is_suspended`."""
        self._control.set_suspended(is_suspended)

    def stop(self) -> None:
        """Stop deliveries. Messages can be acknowledged until `close`."""
        self._requests.stop()
        self._control.stop()

    def close(self) -> None:
        """Disconnect. Another scheduler becomes active and gets all unacknowledged messages."""
        self._requests.close()
        self._control.close()

    def ack(self, token: AckToken) -> None:
        """Acknowledge a RabbitMQ message. A token from an earlier connection is ignored."""
        self._pop_delivery(token)
        if token.source == self._names.heartbeat_queue:  # most messages; a repeated one is harmless
            self._control.ack_later(token)
        else:
            self._consumer_for_token(token).ack(token)

    def requeue(self, token: AckToken) -> None:
        """Put a message back into its queue. A token from an earlier connection is ignored."""
        self._pop_delivery(token)
        self._consumer_for_token(token).requeue(token)

    def save_cancellation(self, body: bytes, confirmed: Confirmed) -> None:
        """Leave a cancellation in RabbitMQ for the schedulers that become active later."""
        queue = self._names.cancellation_queue
        message = OutgoingMessage(
            "", queue, body, content_type="application/json", is_for_quorum=True
        )
        self._publisher.publish(message, confirmed)

    def list_saved_cancellations(self) -> Sequence[bytes]:
        """Return the cancellations that were saved before this scheduler became active."""
        return self._control.peeked_bodies

    def dead_letter(self, token: AckToken, reason: str) -> None:
        """Publish the message as a dead letter with `reason`, then acknowledge it.

        If its body is no longer known, as it is old or large, or it cannot be published, the broker
        makes it a dead letter without the reason.
        """
        if token.source == self._names.expired_queue:  # it is among the dead letters already
            self.ack(token)
            return
        delivery = self._pop_delivery(token)
        if delivery is None:
            self._consumer_for_token(token).reject(token)
            self._observe("dead_letter", "taken")
            return
        headers = {"x-reason": reason[:1000], "x-queue": token.source}
        letter = OutgoingMessage(
            self._names.dead_exchange, token.source, delivery.body, headers=headers
        )

        def confirmed(error: Exception | None) -> None:
            consumer = self._consumer_for_token(token)
            settle = consumer.ack if error is None else consumer.reject
            settle(token)

        self._publisher.publish(letter, observing(self._observe, "dead_letter", confirmed))

    def _replace_by_lasting_copy(self, request: Delivery) -> bool:
        """Begin to queue a request again without its expiration; return False if that cannot be.

        It stays unacknowledged until its job ends, and so would expire when the scheduler stops.
        Without a copy it is delivered as it is, and is then answered as expired.
        """
        key = request.routing_key or ""
        reply = request.reply_to
        # Our copy would look as if RabbitMQ had checked the sender's right to its routing key.
        if request.forwarded or not _REQUEST_KEY.fullmatch(key):
            return False
        if reply == DIRECT_REPLY_TO.rstrip("."):  # RabbitMQ would close our channel
            return False
        if len(request.body) > _MAX_BODY_BYTES or not self._copies.acquire(timeout=_COPY_SECONDS):
            return False

        def confirmed(error: Exception | None) -> None:
            self._copies.release()
            if error is None:
                self._requests.ack(request.token)
            else:
                self._requests.deliver_again(replace(request, expires=False))

        copy = OutgoingMessage(
            self._names.requests,
            key,
            request.body,
            reply_to=reply,
            correlation_id=request.correlation_id,
        )
        self._publisher.publish(copy, confirmed)
        return True

    def _track_delivery(self, delivery: Delivery) -> None:
        """Remember a message for `dead_letter`, and forget the oldest ones beyond the limits."""
        with self._guard:
            self._bodies[delivery.token] = delivery
            self._bytes += len(delivery.body)
            while len(self._bodies) > _BODIES or self._bytes > _BODIES_BYTES:
                self._bytes -= len(self._bodies.popitem(last=False)[1].body)

    def _pop_delivery(self, token: AckToken) -> Delivery | None:
        with self._guard:
            delivery = self._bodies.pop(token, None)
            self._bytes -= len(delivery.body) if delivery is not None else 0
        return delivery

    def _consumer_for_token(self, token: AckToken) -> Consumer:
        is_request = token.source in (self._names.compile_queue, self._names.expired_queue)
        return self._requests if is_request else self._control
