"""Sends a worker's messages to the scheduler, through the broker."""

from __future__ import annotations

import queue
import time
from collections.abc import Callable

from tinymlaas.broker.errors import BrokerUnavailable
from tinymlaas.broker.farm_publisher import FarmPublisher
from tinymlaas.system.observability.logs import get_logger

_CONFIRM_SECONDS = 300.0  # for a worker that is to stop; then the task goes back into its queue
# The longest wait for a confirmation before looking for a stop, and the pause before a retry.
_LOOK_SECONDS = 1.0
_log = get_logger(__name__)


class BrokerOutbox:
    """Sends a worker's results and heartbeats to the scheduler over RabbitMQ. Thread-safe."""

    def __init__(self, publisher: FarmPublisher, stopping: Callable[[], bool]) -> None:
        """Send through `publisher`. Results are retried without limit unless `stopping` is true."""
        self._publisher = publisher
        self._stopping = stopping

    def tell(self, body: bytes) -> None:
        """Send a task's result to the scheduler, retrying until RabbitMQ confirms it.

        Raises:
            BrokerUnavailable: the broker did not confirm in time; it may have the message all the
                same.
        """
        # The publisher puts None here once RabbitMQ has confirmed the message, or else the error.
        answers: queue.SimpleQueue[Exception | None] = queue.SimpleQueue()
        self._publisher.send_task_outcome(body, answers.put)
        deadline = time.monotonic() + _CONFIRM_SECONDS
        logged = False
        while not self._stopping() or time.monotonic() < deadline:
            try:
                if (error := answers.get(timeout=_LOOK_SECONDS)) is None:
                    return
            except queue.Empty:
                continue
            if not logged:
                _log.warning("RabbitMQ did not take a task's result; retrying", reason=str(error))
            logged = True
            time.sleep(_LOOK_SECONDS)
            self._publisher.send_task_outcome(body, answers.put)
        raise BrokerUnavailable(
            f"RabbitMQ did not confirm a task's result within {_CONFIRM_SECONDS:g} s"
        )

    def mention(self, body: bytes) -> None:
        """Send a heartbeat or progress report to the scheduler. It may be lost."""
        self._publisher.send_heartbeat(body)
