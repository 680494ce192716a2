"""A real RabbitMQ keeps saved cancellations for each scheduler that becomes active."""

from __future__ import annotations

import contextlib
import queue

import pytest

from tests.integration.broker.helpers import SECONDS, count, opened
from tests.support.waiting import until
from tinymlaas.broker.connection import connect
from tinymlaas.broker.declaration import declare, delete_topology
from tinymlaas.broker.scheduler_source import SchedulerSource
from tinymlaas.broker.topology import Names, topology
from tinymlaas.farm.services.rabbitmq import RabbitMQ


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


@pytest.mark.slow
def test_saved_cancellations_are_read_although_their_queue_is_slow(own_rabbitmq: RabbitMQ) -> None:
    """After 250 ms, RabbitMQ states a length of 0 (`rabbit_quorum_queue:stat/2`)."""
    url = own_rabbitmq.url
    names = Names("slow.")
    with connect(url, "test") as connection:
        declare(connection, topology([], names))
    take_over(url, names, [b"1", b"2"])
    process = f"'%2F_{names.cancellation_queue}'"
    pause = f"spawn(fun() -> sys:suspend({process}), timer:sleep(4000), sys:resume({process}) end)."
    own_rabbitmq._rabbitmqctl("eval", pause)
    restored = take_over(url, names, [])
    with connect(url, "test") as connection:
        delete_topology(connection, topology([], names))
    assert restored == [b"1", b"2"]


def test_a_scheduler_becomes_active_without_their_queue(amqp_url: str, names: Names) -> None:
    with connect(amqp_url, "test") as connection:
        connection.channel().queue_delete(names.cancellation_queue)
    assert take_over(amqp_url, names, []) == []
