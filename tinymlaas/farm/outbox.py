"""Sends a worker's messages to the scheduler, through the broker."""

from __future__ import annotations

import threading

from tinymlaas.broker.errors import BrokerUnavailable
from tinymlaas.broker.farm_publisher import FarmPublisher

# A broker restarts in at most a minute. After this time the task goes back into its queue.
_TELL_SECONDS = 300.0


class BrokerOutbox:
    """Implements `workers.tasks.pool_worker.Outbox`; threads may share it."""

    def __init__(self, publisher: FarmPublisher, seconds: float = _TELL_SECONDS) -> None:
        """Wait up to `seconds` for the broker to take a result."""
        self._publisher = publisher
        self._seconds = seconds

    def tell(self, body: bytes) -> None:
        """See `Outbox.tell`.

        Raises:
            BrokerUnavailable: the broker did not confirm in time; it may have the message all the
                same.
            NotRouted: the scheduler's queue does not exist.
        """
        done = threading.Event()
        problem: list[Exception | None] = []

        def confirmed(error: Exception | None) -> None:
            problem.append(error)
            done.set()

        self._publisher.outcome(body, confirmed)
        if not done.wait(self._seconds):
            raise BrokerUnavailable(
                f"RabbitMQ did not confirm a task's result within {self._seconds:g} s"
            )
        if problem[0] is not None:
            raise problem[0]

    def mention(self, body: bytes) -> None:
        """See `Outbox.mention`."""
        self._publisher.seen(body)
