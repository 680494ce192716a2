"""Sends webhooks at least once. Every scheduler runs this, a standby too.

A message is acknowledged only when the receiver has taken it, or RabbitMQ has confirmed the message
that follows from it. So a process may be killed at any moment.

The end of a job or rollout is *fanned out* into one *attempt* for each webhook that subscribes to
it. An attempt is *held* from its delivery by RabbitMQ until it has been made.
"""

from __future__ import annotations

import contextlib
import json
import queue
import threading
import time
from collections.abc import Callable, Collection
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Literal

from pydantic import ValidationError

from tinymlaas.broker.consumer import Consumer, Subscription
from tinymlaas.broker.errors import BrokerError
from tinymlaas.broker.publisher import OutgoingMessage, Publisher
from tinymlaas.broker.topology import Names
from tinymlaas.contract import wire
from tinymlaas.contract.base import Model
from tinymlaas.contract.digest import digest_of
from tinymlaas.contract.errors import StoreError
from tinymlaas.contract.job.delivery import Delivery
from tinymlaas.contract.job.order import TenantName
from tinymlaas.contract.webhooks import WebhookDelivery
from tinymlaas.farm.webhooks import queues
from tinymlaas.farm.webhooks.events import to_webhook_event
from tinymlaas.farm.webhooks.lanes import MAX_HELD, Lanes
from tinymlaas.farm.webhooks.registry import RegisteredWebhook, WebhookRegistry
from tinymlaas.farm.webhooks.sending import Answer, post, signed_headers
from tinymlaas.system.observability.logs import get_logger

_EVENTS_PREFETCH = 64
_CROWDED_SECONDS = 60  # an attempt is postponed so long if its webhook holds too many
_FRESH_SECONDS = 1.0  # for so long after its deletion a webhook may still be called
_CONFIRM_SECONDS = 30.0
_OUTAGE_PAUSE_SECONDS = 5.0
_log = get_logger(__name__)


class _Attempt(Model):
    tenant: TenantName
    webhook: str
    id: str
    body: str
    failures: int = 0


class Dispatcher:
    """Consumes the webhook queues on its own threads, and posts each event to its receivers."""

    def __init__(
        self,
        url: str,
        names: Names,
        registry: WebhookRegistry,
        count: Callable[[str], None],
        removed: Collection[str] = (),
    ) -> None:
        """`count` gets how each attempt ended: ``delivered``, ``retried`` or ``abandoned``.

        The webhooks of `removed` tenants are not called.
        """
        self._names = names
        self._registry = registry
        self._count = count
        self._removed = removed
        sources = (names.results, names.rollout_events)
        ends = Subscription(queues.events(names), _EVENTS_PREFETCH, sources=sources)
        self.consumer = Consumer(url, "webhooks", [ends, Subscription(queues.due(names), MAX_HELD)])
        self._publisher = Publisher(url, "webhooks")
        self._inbox: queue.SimpleQueue[tuple[Delivery, float]] = queue.SimpleQueue()
        self._closed = threading.Event()
        self._lanes = Lanes()
        # Each tenant's enabled webhooks, with the time at which they were read.
        self._known: dict[str, tuple[float, list[RegisteredWebhook]]] = {}

    def open(self) -> None:
        """Connect to RabbitMQ, and send webhooks in the background until `close`."""
        self._publisher.open()
        threading.Thread(target=self._run, name="webhooks", daemon=True).start()
        self.consumer.start(lambda delivery: self._inbox.put((delivery, time.monotonic())))

    def close(self) -> None:
        """Finish the webhook requests that are under way. All others stay queued in RabbitMQ."""
        self._closed.set()
        self.consumer.stop()
        self._lanes.close()
        self.consumer.close()
        self._publisher.close()

    def _run(self) -> None:
        while not self._closed.is_set():
            delivery, received = self._inbox.get()
            is_due = delivery.token.source == queues.due(self._names)
            step = self._submit_to_sender if is_due else self._fan_out
            self._keep_retrying(delivery, partial(step, delivery, received))

    def _keep_retrying(self, delivery: Delivery, step: Callable[[], None]) -> None:
        """Retry `step` while the store or broker is down, unless the message has been requeued."""
        logged = False
        while not self._closed.is_set() and delivery.token.epoch == self.consumer.epoch:
            try:
                return step()
            except (StoreError, BrokerError) as error:
                if not logged:
                    _log.warning(
                        "webhooks are waiting for RabbitMQ or the store", reasons=error.reasons
                    )
                logged = True
                self._closed.wait(_OUTAGE_PAUSE_SECONDS)
            except (wire.MalformedMessage, ValidationError) as error:
                _log.warning(
                    "a malformed message was skipped; no webhook is sent", reason=str(error)[:300]
                )
                return self.consumer.reject(delivery.token)
            except Exception:
                _log.exception("a webhook could not be processed")
                return self.consumer.reject(delivery.token)
        return None

    def _fan_out(self, delivery: Delivery, received: float) -> None:
        if delivery.forwarded:
            raise wire.MalformedMessage("the event was forwarded, so its sender is not known")
        tenant = (delivery.routing_key or "").partition(".")[0]  # which the broker has checked
        webhooks = self._list_enabled(tenant, received)
        if webhooks and (id_and_event := to_webhook_event(tenant, delivery.body)):
            end_id, event = id_and_event
            for subscriber in (webhook for webhook in webhooks if event.type in webhook.events):
                message_id = f"msg_{digest_of([subscriber.id, end_id])[:32]}"
                body = event.model_dump_json()
                attempt = _Attempt(tenant=tenant, webhook=subscriber.id, id=message_id, body=body)
                self._publish(queues.due(self._names), attempt)
        self.consumer.ack(delivery.token)

    def _submit_to_sender(self, delivery: Delivery, received: float) -> None:
        attempt = wire.parse_stored(delivery.body, _Attempt)
        send = partial(self._send, delivery, attempt, received)
        lane = attempt.tenant, attempt.webhook
        if not self._lanes.offer(lane, partial(self._keep_retrying, delivery, send)):
            self._postpone(delivery, attempt, _CROWDED_SECONDS)

    def _postpone(self, delivery: Delivery, attempt: _Attempt, seconds: float) -> None:
        self._publish(queues.delayed(self._names, seconds), attempt)
        self.consumer.ack(delivery.token)

    def _send(self, delivery: Delivery, attempt: _Attempt, received: float) -> None:
        enabled_webhooks = self._list_enabled(
            attempt.tenant, max(received, time.monotonic() - _FRESH_SECONDS)
        )
        webhook = next(
            (candidate for candidate in enabled_webhooks if candidate.id == attempt.webhook), None
        )
        if webhook is None:  # deleted or disabled meanwhile
            return self.consumer.ack(delivery.token)
        body = attempt.body.encode()
        began = datetime.now(UTC)
        began_monotonic = time.monotonic()
        headers = signed_headers(webhook.secrets_at(began), attempt.id, body)
        answer = post(self._registry.allowed, webhook.url, headers, body)
        pause = _retry_delay_seconds(attempt, answer)
        record = _make_delivery_record(
            attempt, answer, began, time.monotonic() - began_monotonic, pause
        )
        with contextlib.suppress(StoreError):  # no reason to call the server again
            self._registry.record_delivery_problem(attempt.tenant, webhook, answer)
            self._registry.deliveries.add(attempt.tenant, webhook.id, record)
        if answer.problem:
            # Not the URL, which often has a secret in it.
            facts = {"tenant": attempt.tenant, "webhook": webhook.id, "reason": answer.problem}
            _log.warning(f"a webhook failed and is {record.outcome}", **facts)
        self._count(record.outcome)
        if pause is not None:
            next_attempt = attempt.model_copy(update={"failures": attempt.failures + 1})
            # By itself, so that the server is not called again while the broker is away.
            return self._keep_retrying(
                delivery, partial(self._postpone, delivery, next_attempt, pause)
            )
        return self.consumer.ack(delivery.token)

    def _list_enabled(self, tenant: str, since: float) -> list[RegisteredWebhook]:
        """Return the tenant's enabled webhooks as they were at some time after `since`.

        So one look into the store serves all events that were waiting, and none misses a webhook
        that was registered before it happened.
        """
        if tenant in self._removed:
            return []
        read_time, webhooks = self._known.get(tenant, (since, []))
        if read_time <= since:
            read_time = time.monotonic()
            webhooks = [
                webhook
                for webhook in self._registry.list_for_tenant(tenant)
                if not webhook.disabled
            ]
            self._known[tenant] = read_time, webhooks
        return webhooks

    def _publish(self, to: str, attempt: _Attempt) -> None:
        body = attempt.model_dump_json().encode()
        message = OutgoingMessage("", to, body, content_type="application/json")
        self._publisher.publish_and_wait(message, _CONFIRM_SECONDS)


def _retry_delay_seconds(attempt: _Attempt, answer: Answer) -> int | None:
    """Return the seconds until a webhook is retried, or None if it is not."""
    if not answer.problem or answer.gone or attempt.failures >= len(queues.PAUSES):
        return None
    return queues.round_up_retry_delay(max(queues.PAUSES[attempt.failures], answer.retry_after))


def _make_delivery_record(
    attempt: _Attempt, answer: Answer, began: datetime, seconds: float, pause: int | None
) -> WebhookDelivery:
    event = json.loads(attempt.body)
    failed: Literal["abandoned", "retried"] = "abandoned" if pause is None else "retried"
    return WebhookDelivery(
        id=attempt.id,
        event=event["type"],
        subject=event["data"].get("job_id") or event["data"].get("rollout_id"),
        attempt=attempt.failures + 1,
        time=began,
        seconds=round(seconds, 3),
        outcome=failed if answer.problem else "delivered",
        status=answer.status,
        problem=answer.problem,
        next_attempt=None if pause is None else began + timedelta(seconds=seconds + pause),
    )
