"""Topology, publisher and consumer on a real RabbitMQ."""

from __future__ import annotations

import contextlib
import dataclasses
import datetime
import queue
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pika
import pytest

from tests.integration.broker.helpers import Received, count, opened, to
from tests.support.waiting import until
from tinymlaas.broker.connection import connect
from tinymlaas.broker.consumer import Consumer, Subscription
from tinymlaas.broker.declaration import declare
from tinymlaas.broker.direct_replies import DirectReplies
from tinymlaas.broker.errors import BrokerError, BrokerUnavailable, NotRouted
from tinymlaas.broker.farm_publisher import FarmPublisher
from tinymlaas.broker.listener import Listener
from tinymlaas.broker.lock import LockAttempt
from tinymlaas.broker.publisher import OutgoingMessage, Publisher
from tinymlaas.broker.scheduler_source import SchedulerSource
from tinymlaas.broker.subscriptions import event_subscription, for_kills
from tinymlaas.broker.topology import REQUEST_DELIVERIES, TASK_DELIVERIES, Names, Queue, topology
from tinymlaas.contract.job.delivery import Delivery, Reply
from tinymlaas.farm.services.rabbitmq import RabbitMQ


def test_declaring_topology_is_idempotent_and_reports_mismatches(
    amqp_url: str, names: Names
) -> None:
    whole = topology(["p"], names)
    with connect(amqp_url, "test") as connection:
        declare(connection, whole)
        other = Queue(names.pool_queue("p"), "other", {"x-queue-type": "classic"})
        with pytest.raises(BrokerError, match=names.pool_queue("p")) as caught:
            declare(connection, dataclasses.replace(whole, queues=(other,)))
        assert not caught.value.retryable
        declare(connection, whole)  # the connection is still good


def test_wrong_broker_credentials_and_urls_are_not_retryable(amqp_url: str) -> None:
    secret = pika.URLParameters(amqp_url).credentials.password
    with pytest.raises(BrokerError, match="refuses the login") as caught:
        connect(amqp_url.replace(secret, "wrong"), "test")
    assert not caught.value.retryable
    with pytest.raises(BrokerError, match="not an AMQP URL"):
        connect("http://[", "test")


def test_unreachable_broker_is_a_retryable_error() -> None:
    with pytest.raises(BrokerUnavailable) as caught:
        connect("amqp://127.0.0.1:1/", "test")
    assert caught.value.retryable


def test_confirmed_message_is_in_the_queue(amqp_url: str, names: Names) -> None:
    with opened(amqp_url) as publisher, Received(amqp_url, names.pool_queue("p")) as received:
        publisher.publish_and_wait(
            OutgoingMessage("", names.pool_queue("p"), b"x", reply_to="me"), 30
        )
        delivery = received.get()
        assert (delivery.body, delivery.reply_to, delivery.earlier) == (b"x", "me", 0)
        with pytest.raises(NotRouted):
            publisher.publish_and_wait(to("no-such-queue", b"x"), 30)
        with pytest.raises(NotRouted):
            publisher.publish_and_wait(OutgoingMessage(names.requests, "unknown", b"x"), 30)
        publisher.publish_and_wait(to(names.pool_queue("p"), b"y"), 30)
        assert received.get().body == b"y"


def test_many_threads_may_publish(amqp_url: str, names: Names) -> None:
    with opened(amqp_url) as publisher, Received(amqp_url, names.pool_queue("p")) as received:

        def publish(thread: int) -> None:
            for number in range(50):
                publisher.publish_and_wait(
                    to(names.pool_queue("p"), b"%d %d" % (thread, number)), 60
                )

        threads = [threading.Thread(target=publish, args=[n]) for n in range(4)]
        for thread in threads:
            thread.start()
        bodies = {received.get().body for _ in range(200)}
        for thread in threads:
            thread.join()
        assert len(bodies) == 200


def test_heartbeats_continue_while_a_message_is_processed(amqp_url: str, names: Names) -> None:
    """The broker would end a connection that is silent for two intervals, here of one second."""
    done = threading.Event()
    consumer = Consumer(amqp_url, "test", [Subscription(names.pool_queue("p"), 1)])
    consumer.nodes._nodes[0].parameters.heartbeat = 1

    def work(_: object) -> None:
        time.sleep(4)
        done.set()

    consumer.start(work)
    with opened(amqp_url) as publisher:
        publisher.publish_and_wait(to(names.pool_queue("p"), b"x"), 30)
    assert done.wait(60)
    assert consumer.epoch == 1, "the connection was lost"
    consumer.close()


def test_unacknowledged_message_is_redelivered_and_counted(amqp_url: str, names: Names) -> None:
    with opened(amqp_url) as publisher:
        publisher.publish_and_wait(to(names.pool_queue("p"), b"x"), 30)
    for earlier in range(TASK_DELIVERIES):
        with Received(amqp_url, names.pool_queue("p"), ack=False) as received:
            assert received.get().earlier == earlier
    with Received(amqp_url, names.pool_dead_queue("p")) as dead:
        assert dead.get().body == b"x"
    assert count(amqp_url, names.pool_queue("p")) == 0


def test_delivery_tokens_of_an_earlier_connection_are_invalid(amqp_url: str, names: Names) -> None:
    with opened(amqp_url) as publisher:
        publisher.publish_and_wait(to(names.pool_queue("p"), b"x"), 30)
        with Received(amqp_url, names.pool_queue("p"), ack=False) as received:
            first = received.get()
            received.consumer.call_on_io_thread(received.consumer._close_connection)
            again = received.get()
            assert again.token.epoch > first.token.epoch
            received.consumer.ack(first.token)
            received.consumer.ack(again.token)
            assert received.nothing()
    assert count(amqp_url, names.pool_queue("p")) == 0


def test_stopped_consumer_gets_no_deliveries_but_can_acknowledge(
    amqp_url: str, names: Names
) -> None:
    with opened(amqp_url) as publisher:
        publisher.publish_and_wait(to(names.pool_queue("p"), b"first"), 30)
        with Received(amqp_url, names.pool_queue("p"), ack=False) as received:
            token = received.get().token
            received.consumer.stop()
            publisher.publish_and_wait(to(names.pool_queue("p"), b"second"), 30)
            assert received.nothing()
            received.consumer.ack(token)
        with Received(amqp_url, names.pool_queue("p")) as rest:
            assert rest.get().body == b"second"
            assert rest.nothing()


def test_lock_keeps_one_consumer_active_and_the_standby_takes_over(
    amqp_url: str, names: Names
) -> None:
    queues = (names.compile_queue, names.outcome_queue)
    with opened(amqp_url) as publisher:
        first = Received(amqp_url, *queues, lock=names.scheduler_lock)
        assert first.consumer.await_ready(30)
        with Received(amqp_url, *queues, lock=names.scheduler_lock) as second:
            for name in queues:
                publisher.publish_and_wait(to(name, name.encode()), 30)
            assert {first.get().body for _ in queues} == {name.encode() for name in queues}
            assert not second.consumer.is_ready
            first.consumer.close()
            publisher.publish_and_wait(to(queues[0], b"later"), 30)
            assert second.get().body == b"later"


def test_blocked_requests_delay_no_other_message_and_follow_the_lock(
    amqp_url: str, names: Names
) -> None:
    """Their connection is another one; it ends with the lock's, so that one scheduler has both."""
    heard: queue.Queue[str] = queue.Queue()
    room = threading.Event()

    def deliver(delivery: Delivery) -> None:
        if delivery.token.source == names.compile_queue:
            room.wait(120)
        heard.put(delivery.token.source)

    with opened(amqp_url) as publisher:
        first = SchedulerSource(amqp_url, publisher, names)
        first.start(deliver)
        until(lambda: first.is_ready)
        publisher.publish_and_wait(to(names.compile_queue, b"1"), 30)
        until(lambda: count(amqp_url, names.compile_queue) == 0)
        for name in (names.heartbeat_queue, names.outcome_queue, names.control_queue):
            publisher.publish_and_wait(to(name, b"2"), 30)
        found = {heard.get(timeout=30) for _ in range(3)}
        assert found == {names.heartbeat_queue, names.outcome_queue, names.control_queue}
        second = SchedulerSource(amqp_url, publisher, names)
        taken: list[Delivery] = []
        second.start(taken.append)
        before = first._control.epoch, first._requests.epoch
        first._control.call_on_io_thread(first._control._close_connection)
        until(lambda: first._control.epoch > before[0])
        until(lambda: first.is_ready or second.is_ready)
        if first.is_ready:
            assert first._requests.epoch > before[1]
            assert not second._requests.is_ready
            first.close()
        until(lambda: second.is_ready)
        assert not first._requests.is_ready
        until(lambda: names.compile_queue in {each.token.source for each in taken})
        room.set()
        first.close()
        second.close()


def test_batched_acknowledgements_are_sent_by_the_timer_and_on_closing(
    amqp_url: str, names: Names
) -> None:
    name = names.heartbeat_queue
    with opened(amqp_url) as publisher, Received(amqp_url, name, ack=False, prefetch=1) as got:
        for body in (b"at once", b"by the timer", b"on closing"):
            publisher.publish_and_wait(to(name, body), 30)
            got.consumer.ack_later(got.get().token)  # the next comes only once this is sent
    with opened(amqp_url) as publisher, Received(amqp_url, name) as got:
        publisher.publish_and_wait(to(name, b"next"), 30)
        assert got.get().body == b"next"


def test_message_to_workers_published_before_connecting_is_delivered(
    amqp_url: str, names: Names
) -> None:
    publisher = Publisher(amqp_url, "test")
    with Received(amqp_url) as received:
        received.consumer._subscriptions = (for_kills("p", names),)
        until(lambda: received.consumer.is_ready)
        FarmPublisher(publisher, names).kill("p", b"roll call")
        publisher.open()
        assert received.get().body == b"roll call"
    publisher.close()


def test_bad_requests_are_dead_lettered_with_their_reason(amqp_url: str, names: Names) -> None:
    with opened(amqp_url) as publisher:
        source = SchedulerSource(amqp_url, publisher, names)
        source.start(lambda delivery: source.dead_letter(delivery.token, "no JSON"))
        publisher.publish_and_wait(OutgoingMessage(names.requests, "compile.a", b"\xff"), 30)
        until(lambda: count(amqp_url, names.dead_letters) == 1)
        until(lambda: count(amqp_url, names.compile_queue) == 0)
        source.close()
    with connect(amqp_url, "test") as connection:
        _, properties, body = connection.channel().basic_get(names.dead_letters)
    assert body == b"\xff"
    assert properties.headers["x-reason"] == "no JSON"
    assert properties.headers["x-queue"] == names.compile_queue


def test_unrouted_event_is_no_error_but_unrouted_reply_is(amqp_url: str, names: Names) -> None:
    told: list[Exception | None] = []
    with opened(amqp_url) as publisher:
        farm = FarmPublisher(publisher, names)
        farm.publish("t.j.done", b"{}", told.append)
        farm.reply(Reply("reply.nobody"), b"{}", told.append)
        until(lambda: len(told) == 2)
    assert told[0] is None
    assert isinstance(told[1], NotRouted)


def test_workers_and_clients_receive_the_messages_addressed_to_them(
    amqp_url: str, names: Names
) -> None:
    heard: queue.Queue[tuple[str, str, bytes]] = queue.Queue()
    consumer = Consumer(
        amqp_url, "test", [for_kills("p", names), event_subscription("t.job.*", names)]
    )
    consumer.start(lambda d: heard.put((d.token.source, d.routing_key, d.body)))
    assert consumer.await_ready(30)
    with opened(amqp_url) as publisher:
        assert publisher.await_ready(30)
        farm = FarmPublisher(publisher, names)
        told: list[Exception | None] = []
        farm.kill("other", b"1")
        farm.kill("p", b"2")
        farm.publish("t.other.done", b"3", told.append)
        farm.publish("t.job.done", b"4", told.append)
        found = {heard.get(timeout=30) for _ in range(2)}
        until(lambda: told == [None, None])
    assert found == {("kills", "p", b"2"), ("events", "t.job.done", b"4")}
    consumer.close()
    assert heard.empty()


def test_a_queue_that_was_deleted_is_consumed_again_once_it_is_back(
    amqp_url: str, names: Names
) -> None:
    with Received(amqp_url, names.pool_queue("p")) as received, opened(amqp_url) as publisher:
        assert received.consumer.await_ready(30)
        with connect(amqp_url, "test") as connection:
            connection.channel().queue_delete(names.pool_queue("p"))
            until(lambda: received.consumer.epoch > 1, 30)
            declare(connection, topology(["p"], names))
        publisher.publish_and_wait(to(names.pool_queue("p"), b"x"), 30)
        assert received.get().body == b"x"


def test_nothing_is_lost_when_the_broker_is_restarted(own_rabbitmq: RabbitMQ, names: Names) -> None:
    """Published while it is away too; each arrives, some perhaps twice, and none is unanswered."""
    url = own_rabbitmq.url
    told: list[Exception | None] = []
    with (
        opened(url) as publisher,
        Received(url, names.pool_queue("p")) as received,
        ThreadPoolExecutor(1) as background,
    ):
        assert received.consumer.await_ready(60)
        for number in range(300):
            if number == 100:
                restarting = background.submit(own_rabbitmq.restart)
            publisher.publish(to(names.pool_queue("p"), b"%d" % number), told.append)
            time.sleep(0.01)
        restarting.result()
        until(lambda: len(told) == 300, 90)
        assert told == [None] * 300
        seen: set[bytes] = set()
        while len(seen) < 300:
            seen.add(received.get().body)
    until(lambda: count(url, names.pool_queue("p")) == 0)


def test_closed_publisher_fails_all_pending_and_later_publishes() -> None:
    told: list[Exception | None] = []
    publisher = Publisher("amqp://127.0.0.1:1/", "test")
    publisher.open()
    publisher.publish(to("x", b""), told.append)
    publisher.close()
    assert len(told) == 1
    assert isinstance(told[0], BrokerUnavailable)
    publisher.publish(to("x", b""), told.append)
    assert len(told) == 2


def test_requests_survive_many_scheduler_restarts() -> None:
    """Each restart counts as a delivery of every waiting request."""
    assert REQUEST_DELIVERIES >= 1000


class FarOff(datetime.datetime):
    """A time that AMQP can say and Python's calendar cannot."""

    def utctimetuple(self) -> time.struct_time:
        """Return a time so many hours from now that its year has more than four digits."""
        now = super().utctimetuple()
        return time.struct_time((*now[:3], 1 << 50, *now[4:]))


@pytest.mark.parametrize(
    "headers",
    [{"sent": FarOff(2026, 1, 1)}, {"x-delivery-count": "many"}, {"x-delivery-count": []}],
)
def test_connection_survives_arbitrary_client_headers(
    amqp_url: str, names: Names, headers: dict[str, object]
) -> None:
    queue = names.compile_queue
    with opened(amqp_url) as publisher, Received(amqp_url, queue, ack=False) as received:
        until(lambda: received.consumer.is_ready)
        epoch = received.consumer.epoch
        publisher.publish_and_wait(OutgoingMessage("", queue, b"x", headers=headers), 30)
        publisher.publish_and_wait(to(queue, b"y"), 30)
        assert [received.get().body, received.get().body] == [b"x", b"y"]
        assert received.consumer.epoch == epoch


def test_lock_holder_steps_down_once_another_holds_the_lock(
    amqp_url: str, names: Names, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As after a partition: the broker took the token back, and the old holder was not told."""
    monkeypatch.setattr("tinymlaas.broker.lock._RENEW_SECONDS", 0.5)
    monkeypatch.setattr("tinymlaas.broker.lock._TOKEN_RETURN_SECONDS", 1.0)
    taken_back = threading.Event()
    told = LockAttempt._on_token

    def hear(self: LockAttempt, *token: Any) -> None:
        if not taken_back.is_set():
            told(self, *token)

    monkeypatch.setattr(LockAttempt, "_on_token", hear)
    with Received(amqp_url, names.control_queue, lock=names.scheduler_lock) as scheduler:
        until(lambda: scheduler.consumer.is_ready)
        epoch = scheduler.consumer.epoch
        time.sleep(2)  # some renewals
        assert (scheduler.consumer.is_ready, scheduler.consumer.epoch) == (True, epoch)
        taken_back.set()
        until(lambda: scheduler.consumer.epoch > epoch)


def test_each_connection_of_a_listener_has_a_queue_of_its_own(amqp_url: str, names: Names) -> None:
    listener = Listener(amqp_url, "test", names.results, lambda *_: None)
    listener.open()
    assert listener.await_ready(30)
    epoch, queue = listener.epoch, listener.queue
    listener.call_on_io_thread(listener._close_connection)
    until(lambda: listener.epoch > epoch and listener.is_ready)
    assert listener.queue != queue
    listener.close()


def test_malformed_reply_addresses_do_not_lose_or_delay_other_replies(
    amqp_url: str, names: Names
) -> None:
    """RabbitMQ 3.10 and 4.0 close the connection that publishes to such an address."""
    malformed = Reply(f"amq.rabbitmq.reply-to.{'A' * 16}.{'A' * 16}", sender="rival")
    told: list[str] = []
    received: list[bytes] = []
    queued = threading.Event()
    with (
        opened(amqp_url) as publisher,
        contextlib.closing(DirectReplies(amqp_url)) as direct,
        connect(amqp_url, "test") as connection,
    ):
        channel = connection.channel()
        channel.confirm_delivery()
        channel.basic_consume("amq.rabbitmq.reply-to", lambda *got: received.append(got[3]), True)
        asking = pika.BasicProperties(reply_to="amq.rabbitmq.reply-to")
        channel.basic_publish("", names.pool_queue("p"), b"", asking)
        address = Reply(channel.basic_get(names.pool_queue("p"), True)[1].reply_to, sender="acme")
        # RabbitMQ 4.0 drops direct replies in its first seconds.
        until(
            lambda: channel.basic_publish("", address.queue, b"") or connection.sleep(0) or received
        )
        farm = FarmPublisher(publisher, names, direct=direct)
        for _ in range(3):
            farm.reply(malformed, b"lost", lambda _: queued.wait(60) and told.append("rival"))
        for body in (b"1", b"2"):
            farm.reply(address, body, lambda error: told.append(f"acme: {error}"))
        queued.set()
        until(lambda: connection.process_data_events() or (len(told) == 5 and b"2" in received))
        assert publisher.epoch == 1
    assert [body for body in received if body] == [b"1", b"2"]
    assert told == ["rival", "rival", "acme: None", "rival", "acme: None"]


def test_a_message_that_can_never_be_processed_ends_as_a_dead_letter(
    amqp_url: str, names: Names
) -> None:
    """RabbitMQ 4.3 counts a reject, but no longer a nack: "When is delivery count incremented?" in
    https://www.rabbitmq.com/docs/quorum-queues.
    """
    counts: list[int] = []

    def fail(delivery: Delivery) -> None:
        counts.append(delivery.earlier)
        if len(counts) <= TASK_DELIVERIES:
            raise ValueError("planted")

    consumer = Consumer(amqp_url, "test", [Subscription(names.pool_queue("p"), 1)])
    with opened(amqp_url) as publisher, contextlib.closing(consumer):
        consumer.start(fail)
        publisher.publish_and_wait(to(names.pool_queue("p"), b"x"), 30)
        with Received(amqp_url, names.pool_dead_queue("p")) as dead:
            assert dead.get().body == b"x"
    assert counts == list(range(TASK_DELIVERIES))


def test_only_an_empty_queue_gets_a_wake_up_call(amqp_url: str, names: Names) -> None:
    pool_queue = names.pool_queue("p")
    outcomes: queue.SimpleQueue[str] = queue.SimpleQueue()
    with opened(amqp_url) as publisher:
        assert publisher.await_ready(30)
        sender = FarmPublisher(publisher, names, observe=lambda _, outcome: outcomes.put(outcome))
        sender.wake("p", b"{}")
        assert outcomes.get(timeout=30) == "taken"
        sender.wake("p", b"{}")
        sender.wake("missing", b"{}")
        assert outcomes.get(timeout=30) == "returned"
        assert count(amqp_url, pool_queue) == 1
        sender.purge("p")
        until(lambda: count(amqp_url, pool_queue) == 0)
        sender.wake("p", b"{}")
        assert outcomes.get(timeout=30) == "taken"
        assert publisher.standing == (True, 1)
