"""A publisher while there is no connection."""

from __future__ import annotations

from collections import Counter
from unittest.mock import Mock

import pytest

from tinymlaas.broker import direct_replies, publisher, scheduler_source
from tinymlaas.broker.consumer import Consumer
from tinymlaas.broker.direct_replies import DirectReplies
from tinymlaas.broker.errors import BrokerUnavailable, NotRouted
from tinymlaas.broker.farm_publisher import FarmPublisher
from tinymlaas.broker.publisher import OutgoingMessage, Publisher
from tinymlaas.broker.scheduler_source import SchedulerSource
from tinymlaas.broker.topology import Names
from tinymlaas.contract.job.delivery import AckToken, Delivery


@pytest.mark.parametrize("most", [("_WAITING", 2), ("_WAITING_BYTES", 2)])
def test_full_publish_buffer_reports_the_error_without_raising(
    monkeypatch: pytest.MonkeyPatch, most: tuple[str, int]
) -> None:
    """The scheduler's loop publishes the ends of jobs; it must outlive a broker that is away."""
    monkeypatch.setattr(publisher, *most)
    away = Publisher("amqp://localhost", "test")
    told: list[tuple[int, Exception | None]] = []
    for number in range(4):
        FarmPublisher(away).publish("a.1.done", b"x", lambda e, n=number: told.append((n, e)))
    assert [number for number, _ in told] == [2, 3]
    assert all(isinstance(error, BrokerUnavailable) for _, error in told)
    with pytest.raises(BrokerUnavailable, match="already waiting for RabbitMQ"):
        away.publish_and_wait(OutgoingMessage("", "q", b"x"), 1)
    away.close()
    assert [number for number, _ in told] == [2, 3, 0, 1]
    assert away._bytes == 0


def test_bodies_kept_for_dead_lettering_are_bounded_in_bytes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A tenant can send as many as the broker takes: they would fill the scheduler's memory."""
    monkeypatch.setattr(scheduler_source, "_BODIES_BYTES", 3_000_000)
    monkeypatch.setattr(Consumer, "start", lambda self, deliver, *_: setattr(self, "got", deliver))
    source = SchedulerSource("amqp://localhost", Publisher("amqp://localhost", "test"))
    taken: list[Delivery] = []
    source.start(taken.append)
    for tag, size in enumerate((10, 1_000_000, 1024 * 1024 + 1, 1_000_000, 1_000_000, 1_000_000)):
        delivery = Delivery(AckToken(Names().compile_queue, 0, tag), b"x" * size)
        source._requests.got(delivery)  # type: ignore[attr-defined]
    assert len(taken) == 6
    assert [token.tag for token in source._bodies] == [3, 4, 5]
    for each in taken:
        source.ack(AckToken(*each.token))
    assert source._bytes == len(source._bodies) == 0


def test_malformed_address_suspends_only_its_tenant_and_only_for_a_while(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    direct, clock = DirectReplies("amqp://localhost"), Mock()
    monkeypatch.setattr(direct, "open", lambda: None)
    monkeypatch.setattr(direct_replies, "time", clock, raising=False)
    told: list[tuple[str, type]] = []

    def send(tenant: str, now: float = 0.0) -> str:
        clock.monotonic.return_value = now
        message = OutgoingMessage("", "address", b"x")
        direct.send(tenant, message, lambda error: told.append((tenant, type(error))))
        return message.id

    malformed, *_ = (send("rival") for _ in range(2000))
    others = send("acme")
    for _ in range(2):  # RabbitMQ closes the connection
        direct._on_the_way.add(malformed)
        direct._on_connection_lost()
    assert list(direct._waiting) == [others]
    direct._settle(others, None)
    send("rival", 59.0)
    assert Counter(told) == {("rival", NotRouted): 2001, ("acme", type(None)): 1}
    later = send("rival", 61.0)
    assert list(direct._waiting) == [later]
