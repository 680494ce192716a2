"""A real RabbitMQ keeps saved cancellations for each scheduler that becomes active."""

from __future__ import annotations

import contextlib
import queue

from tests.integration.broker.helpers import SECONDS, count, opened
from tests.support.waiting import until
from tinymlaas.broker.connection import connect
from tinymlaas.broker.scheduler_source import SchedulerSource
from tinymlaas.broker.topology import Names


def take_over(url: str, names: Names, bodies: list[bytes]) -> list[bytes]:
    """Become the active scheduler and save `bodies`; return what was saved before."""
    answers: queue.SimpleQueue[Exception | None] = queue.SimpleQueue()
    with (
        opened(url) as publisher,
        contextlib.closing(SchedulerSource(url, publisher, names)) as source,
    ):
        restored: list[bytes] = []
        source.start(lambda _: None, lambda: restored.extend(source.list_saved_cancellations()))
        until(lambda: source.is_ready)
        for body in bodies:
            source.save_cancellation(body, answers.put)
        assert not any(answers.get(timeout=SECONDS) for _ in bodies)
    return restored


def test_each_new_scheduler_gets_all_saved_cancellations(amqp_url: str, names: Names) -> None:
    bodies = [b"%d" % number for number in range(2500)]  # RabbitMQ's default prefetch is 2,000
    assert take_over(amqp_url, names, bodies) == []
    assert take_over(amqp_url, names, [b"later"]) == bodies
    assert take_over(amqp_url, names, []) == [*bodies, b"later"]
    until(lambda: count(amqp_url, names.cancellation_queue) == len(bodies) + 1)


def test_a_scheduler_becomes_active_without_their_queue(amqp_url: str, names: Names) -> None:
    with connect(amqp_url, "test") as connection:
        connection.channel().queue_delete(names.cancellation_queue)
    assert take_over(amqp_url, names, []) == []
