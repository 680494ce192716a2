"""Finds reply queues that every tenant could read, so that no job's data is sent there.

RabbitMQ's permissions let all tenants use all queues named ``reply.…``, unless one is exclusive.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable

from tinymlaas.broker.errors import BrokerUnavailable
from tinymlaas.broker.publisher import Publisher
from tinymlaas.contract.job.delivery import Delivery
from tinymlaas.scheduler.jobs.requests import read_reply_queue
from tinymlaas.system.recent_values import RecentValues

_COMMON_PREFIXES = ("reply.", "amq.gen-")
_ANSWER_SECONDS = 1.0
# A request can wait for the answer while RabbitMQ is unwell. Workers' reports wait behind a query.
_REQUEST_TRIES = 30
_TRUST_SECONDS = 10.0  # an exclusive queue's name may be used again once its client has gone
_CACHE_BYTES = 1 << 20


class SharedReplies:
    """Asks RabbitMQ about the reply queues of clients' messages. Threads may share it."""

    def __init__(
        self, publisher: Publisher, has_other_tenant: Callable[[str], bool], request_queue: str
    ) -> None:
        """Ask on the connection of `publisher`. `request_queue` names the queue of jobs."""
        self._publisher = publisher
        self._has_other_tenant = has_other_tenant
        self._request_queue = request_queue
        self._is_trusted = RecentValues[str, bool](_CACHE_BYTES, _TRUST_SECONDS)

    def find_queue(self, delivery: Delivery) -> str | None:
        """Return the reply queue of a message, if other tenants could read it.

        A message that is delivered again is not checked, as its job may have been accepted.
        """
        if delivery.earlier or delivery.expired or not delivery.sender:
            return None
        if not self._has_other_tenant(delivery.sender):
            return None
        queue = read_reply_queue(delivery)
        if queue is None or not queue.startswith(_COMMON_PREFIXES) or self._is_trusted.get(queue):
            return None
        for _ in range(_REQUEST_TRIES if delivery.token.source == self._request_queue else 1):
            with contextlib.suppress(BrokerUnavailable):
                is_shared = self._publisher.is_queue_shared(queue, _ANSWER_SECONDS)
                if is_shared is not False:
                    return queue if is_shared else None
                break
        self._is_trusted.put(queue, True)
        return None
