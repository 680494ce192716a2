"""A link outlives whatever its connection does, and waits for the one beside which it is."""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from types import SimpleNamespace

import pytest

from tinymlaas.broker.consumer import Consumer, Subscription
from tinymlaas.broker.link import Reconnector, SetupStep
from tinymlaas.broker.listener import Listener


class Plain(Reconnector):
    def _channel_setup_steps(self) -> Sequence[SetupStep]:
        return []


def test_failed_connection_attempt_is_retried(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    tries, enough = [0], threading.Event()

    def none(*_: object, **__: object) -> None:
        tries[0] += 1
        if tries[0] == 3:
            enough.set()
        raise OSError("too many open files")

    monkeypatch.setattr("tinymlaas.broker.nodes.Nodes.open", none)
    link = Plain("amqp://localhost", "test")
    link.open()
    assert enough.wait(60)
    assert link._thread.is_alive()
    link.close()
    assert not link._thread.is_alive()
    assert "too many open files" in caplog.text


def test_dependent_consumer_connects_only_while_its_link_is_ready(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    begun = threading.Event()

    def none(*_: object, **__: object) -> None:
        begun.set()
        raise OSError("enough is seen")

    monkeypatch.setattr("tinymlaas.broker.nodes.Nodes.open", none)
    other = Plain("amqp://localhost", "test")
    link = Consumer("amqp://localhost", "test", [Subscription("q", 1)], sibling=other)
    link.start(lambda _: None)
    assert not begun.wait(0.5)
    other._ready.set()
    assert begun.wait(60)
    link.close()


def test_topic_dropped_while_binding_is_unbound_afterwards() -> None:
    listener = Listener("amqp://localhost", "test", "x", lambda body, answer: None)
    bound: list[Callable[[object], None]] = []
    unbound: list[str] = []
    listener._channel = SimpleNamespace(
        is_open=True,
        queue_bind=lambda queue, exchange, topic, callback: bound.append(callback),
        queue_unbind=lambda queue, exchange, topic: unbound.append(topic),
    )
    listener._ready.set()
    assert not listener.listen("t", 0.0)
    listener._bind("t")
    listener.unlisten("t")
    listener._unbind("t")
    assert unbound == []
    bound[0](None)
    assert unbound == ["t"]
    assert not listener.listen("t", 0.0)
    listener._bind("t")
    bound[1](None)
    assert listener.listen("t", 0.0)
    assert unbound == ["t"]


def test_queued_calls_run_in_order_and_wake_the_link_once() -> None:
    link, woken, done = Plain("amqp://localhost", "test"), list[Callable[[], None]](), list[int]()
    assert not link.call_on_io_thread(lambda: done.append(0)), "there is no connection"
    link._connection = SimpleNamespace(ioloop=SimpleNamespace(add_callback_threadsafe=woken.append))
    for number in (1, 2, 3):
        assert link.call_on_io_thread(lambda number=number: done.append(number))  # type: ignore[misc]
    assert len(woken) == 1
    woken.pop()()
    assert done == [1, 2, 3]
    assert link.call_on_io_thread(lambda: done.append(4))
    link._reset_connection_state()  # the connection is lost, and what was on its way over it
    link._connection = SimpleNamespace(ioloop=SimpleNamespace(add_callback_threadsafe=woken.append))
    assert link.call_on_io_thread(lambda: done.append(5))
    woken.pop()()
    assert done == [1, 2, 3, 5]


@pytest.mark.parametrize(("redelivered", "earlier"), [(False, 0), (True, 3)])
def test_a_sender_cannot_make_its_message_look_redelivered(redelivered: bool, earlier: int) -> None:
    """A redelivered request passes the limits, as it may have been accepted before."""
    consumer = Consumer("amqp://localhost", "test", [Subscription("q", 1)])
    method = SimpleNamespace(delivery_tag=1, routing_key="k", redelivered=redelivered)
    sent = SimpleNamespace(
        headers={"x-delivery-count": 3}, reply_to=None, correlation_id=None, expiration=None
    )
    consumer._on_message("q", None, method, sent, b"")
    assert consumer._inbox.get().earlier == earlier
