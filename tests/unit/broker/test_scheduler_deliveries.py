"""A scheduler gets messages only while it holds the lock, and knows whose sender was checked."""

from __future__ import annotations

import queue
from collections.abc import Iterator
from contextlib import closing
from unittest.mock import Mock

import pytest

from tests.unit.broker.fake_node import TIMEOUT_SECONDS, URL, FakeConnection, FakeNode
from tinymlaas.broker.consumer import Consumer, Subscription
from tinymlaas.broker.errors import QueueRefused
from tinymlaas.broker.publisher import Publisher
from tinymlaas.broker.scheduler_source import SchedulerSource
from tinymlaas.broker.topology import Names
from tinymlaas.contract.job.delivery import Delivery

NAMES = Names()
TOKEN = NAMES.scheduler_lock
KEY = "compile.acme"


class Scheduler:
    """A standby scheduler's source. Its events are deliveries, and calls of its publisher."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self._events = queue.SimpleQueue()
        publisher = Mock(Publisher, publish=lambda *call: self._events.put(call))
        self.source = SchedulerSource(URL, publisher, pools=["tvm"])
        self.nodes = {name: FakeNode(link, monkeypatch) for name, link in self.source.links.items()}
        self.source.start(self._events.put)
        self.control = self.nodes["control"].accept()

    def activate(self) -> FakeConnection:
        """Give it the lock; return its connection for requests."""
        self.control.deliver(TOKEN)
        return self.nodes["requests"].accept()

    def take_event(self):
        return self._events.get(timeout=TIMEOUT_SECONDS)


@pytest.fixture
def scheduler(monkeypatch: pytest.MonkeyPatch) -> Iterator[Scheduler]:
    made = Scheduler(monkeypatch)
    with closing(made.source):
        yield made


def test_scheduler_consumes_and_purges_only_once_it_has_the_lock(scheduler: Scheduler) -> None:
    control = scheduler.control
    assert list(control.list_consumers()) == [TOKEN]
    control.sent.queue_purge.assert_not_called()
    scheduler.activate()
    assert scheduler.source.is_ready
    assert [call.args for call in control.sent.queue_purge.call_args_list] == [("pool.tvm",)]


def test_requests_are_subscribed_last_so_that_no_answer_waits_behind_them(
    scheduler: Scheduler,
) -> None:
    assert list(scheduler.activate().list_consumers())[-1] == NAMES.compile_queue


def test_a_connection_whose_setup_waits_behind_deliveries_counts_as_working(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    link = Consumer(URL, "test", [Subscription("long", 1000), Subscription("short", 1)])
    all_steps = link._channel_setup_steps
    # RabbitMQ's answer to the second subscription does not come.
    monkeypatch.setattr(link, "_channel_setup_steps", lambda: [*all_steps()[:-1], Mock()])
    node = FakeNode(link, monkeypatch)
    with closing(link):
        link.start(lambda _: None)
        connection = node.accept()
        assert not link.is_working
        connection.deliver("long")
        assert (link.is_working, link.is_ready) == (True, False)
        connection.ioloop.calls.put(connection.close)
        node.accept()
        assert not link.is_working


@pytest.mark.parametrize("comes_back", [True, False])
def test_lock_is_kept_only_if_its_token_comes_back(scheduler: Scheduler, comes_back: bool) -> None:
    control = scheduler.control
    control.deliver(TOKEN)
    control.fire_next_timer()
    control.sent.basic_reject.assert_called_once_with(1, requeue=True)
    if comes_back:
        control.deliver(TOKEN)
    control.fire_next_timer()
    assert control.is_open == comes_back


def test_token_of_a_lost_connection_acknowledges_no_other_request(scheduler: Scheduler) -> None:
    first = scheduler.activate()
    first.deliver(NAMES.compile_queue)
    old = scheduler.take_event()
    first.run(first.close)
    second = scheduler.nodes["requests"].accept()
    second.deliver(NAMES.compile_queue)
    new = scheduler.take_event()
    scheduler.source.ack(old.token)
    second.flush().basic_ack.assert_not_called()
    scheduler.source.ack(new.token)
    second.flush().basic_ack.assert_called_once_with(1)


@pytest.mark.parametrize(
    ("exchange", "headers"), [("reply.detour", {}), (NAMES.requests, {"x-death": []})]
)
def test_forwarded_request_is_marked_and_never_queued_again(
    scheduler: Scheduler, exchange: str, headers: dict
) -> None:
    """The scheduler's copy would look as if RabbitMQ had checked its routing key."""
    requests = scheduler.activate()
    requests.deliver(NAMES.compile_queue, exchange, KEY, headers=headers, expiration="1000")
    event = scheduler.take_event()
    assert isinstance(event, Delivery)
    assert event.forwarded


@pytest.mark.parametrize("error", [None, QueueRefused("the queue is full")])
def test_expiring_request_is_acknowledged_only_if_its_copy_is_confirmed(
    scheduler: Scheduler, error: Exception | None
) -> None:
    requests = scheduler.activate()
    requests.deliver(NAMES.compile_queue, NAMES.requests, KEY, expiration="1000", reply_to="r")
    copy, confirm = scheduler.take_event()
    assert (copy.exchange, copy.key) == (NAMES.requests, KEY)
    assert (copy.body, copy.reply_to) == (b"body", "r")
    requests.flush().basic_ack.assert_not_called()
    confirm(error)
    assert requests.flush().basic_ack.called == (error is None)
    if error:
        assert scheduler.take_event().is_from("acme")


@pytest.mark.parametrize(("version", "is_checked"), [("3.13.7", False), ("4.0.0", True)])
def test_sender_of_an_expired_request_is_known_only_from_rabbitmq_4_on(
    scheduler: Scheduler, version: str, is_checked: bool
) -> None:
    requests = scheduler.activate()
    requests.server_properties["version"] = version
    death = {"reason": "expired", "exchange": NAMES.requests, "routing-keys": [KEY]}
    requests.deliver(NAMES.expired_queue, NAMES.dead_exchange, headers={"x-death": [death]})
    delivery = scheduler.take_event()
    assert (delivery.expired, delivery.forwarded) == (True, not is_checked)
