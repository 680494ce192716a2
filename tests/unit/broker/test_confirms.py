"""A message counts as sent only once RabbitMQ has confirmed it.

The node's answers are those of https://www.rabbitmq.com/docs/confirms.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from functools import partial

import pytest
from pika.spec import PERSISTENT_DELIVERY_MODE, Basic

from tests.unit.broker.fake_node import URL, FakeNode
from tinymlaas.broker.errors import NotRouted, QueueRefused
from tinymlaas.broker.publisher import OutgoingMessage, Publisher


class Sender:
    """Has published under the keys a, b and c, and collects the `outcomes` by key."""

    def __init__(self, publisher: Publisher, node: FakeNode) -> None:
        self.publisher = publisher
        self.node = node
        self.outcomes: dict[str, Exception | None] = {}
        publisher.open()
        self.connection = node.accept()
        for key in "abc":
            publisher.publish(
                OutgoingMessage("", key, b"body"), partial(self.outcomes.__setitem__, key)
            )
        self.published = self.connection.flush().basic_publish.call_args_list


@pytest.fixture
def sender(monkeypatch: pytest.MonkeyPatch) -> Iterator[Sender]:
    with closing(Publisher(URL, "test")) as publisher:
        yield Sender(publisher, FakeNode(publisher, monkeypatch))


def test_message_is_persistent_and_mandatory(sender: Sender) -> None:
    assert sender.published[0].args[3].delivery_mode == PERSISTENT_DELIVERY_MODE
    assert sender.published[0].kwargs["mandatory"]


@pytest.mark.parametrize(("multiple", "confirmed"), [(False, "b"), (True, "ab")])
def test_confirm_covers_its_tag_and_if_multiple_the_earlier_ones(
    sender: Sender, multiple: bool, confirmed: str
) -> None:
    sender.connection.confirm(Basic.Ack(2, multiple))
    assert sender.outcomes == dict.fromkeys(confirmed)


def test_refused_message_is_an_error(sender: Sender) -> None:
    sender.connection.confirm(Basic.Nack(1))
    assert isinstance(sender.outcomes["a"], QueueRefused)


def test_returned_message_is_an_error_although_it_is_confirmed(sender: Sender) -> None:
    connection = sender.connection
    (on_return,) = connection.sent.add_on_return_callback.call_args.args
    properties = sender.published[0].args[3]
    connection.run(on_return, connection.sent, Basic.Return(312, "NO_ROUTE"), properties, b"body")
    connection.confirm(Basic.Ack(2, multiple=True))
    assert isinstance(sender.outcomes["a"], NotRouted)
    assert sender.outcomes["b"] is None


def test_unconfirmed_messages_are_repeated_in_order_on_the_next_connection(sender: Sender) -> None:
    sender.connection.confirm(Basic.Ack(2))
    sender.connection.run(sender.connection.close)
    second = sender.node.accept()
    assert [call.args[1] for call in second.sent.basic_publish.call_args_list] == ["a", "c"]
    second.confirm(Basic.Ack(2))  # each channel counts from 1
    assert sender.outcomes == {"b": None, "c": None}


def test_only_a_quorum_queues_confirm_shows_that_the_connection_is_well(sender: Sender) -> None:
    watchdog = sender.connection.watchdog
    sender.publisher.publish(OutgoingMessage("", "heartbeat", b"body", is_for_quorum=True))
    sender.connection.confirm(Basic.Ack(1))
    assert (watchdog.awaits_confirm(), watchdog.health.on_work_done.called) == (True, False)
    sender.connection.confirm(Basic.Ack(4, multiple=True))
    assert (watchdog.awaits_confirm(), watchdog.health.on_work_done.called) == (False, True)
