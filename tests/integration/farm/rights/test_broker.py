"""What each role's user can do on a real RabbitMQ."""

from __future__ import annotations

import contextlib
import dataclasses
from collections.abc import Callable
from queue import SimpleQueue
from typing import Any

import pika
import pytest

from tests.integration.farm.rights.conftest import Broker
from tests.support.waiting import until
from tinymlaas import Client
from tinymlaas.broker.errors import BrokerUnavailable, NotAllowed
from tinymlaas.broker.finisher_queue import FinisherQueue
from tinymlaas.broker.publisher import OutgoingMessage, Publisher
from tinymlaas.broker.scheduler_source import SchedulerSource
from tinymlaas.broker.topology import (
    CANCEL_KEY,
    COMPILE_KEY,
    OUTCOME_KEY,
    SEEN_KEY,
    STATUS_KEY,
    finisher_queue,
    sender_routing_key,
)
from tinymlaas.contract.job.delivery import Delivery
from tinymlaas.farm.services.seaweedfs import SeaweedFS
from tinymlaas.system.settings import farm_from_environment

ROLES = ("tenant-acme", "worker-cc", "worker-prepare")
SCHEDULER = "scheduler"


def may(broker: Broker, role: str, do: Callable[[Any], Any]) -> bool:
    """Return whether RabbitMQ lets `role` do it, on a channel with confirms."""
    with broker.connection(role) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        try:
            do(channel)
            channel.queue_declare(
                broker.names.heartbeat_queue, passive=True
            )  # what is refused is told late
        except pika.exceptions.ChannelClosedByBroker as error:
            if error.reply_code != 403:
                raise
            return False
        except pika.exceptions.UnroutableError:
            return True
    return True


def publishing(exchange: str, key: str) -> Callable[[Any], Any]:
    return lambda channel: channel.basic_publish(exchange, key, b"not a message", mandatory=True)


def test_each_role_can_publish_only_its_permitted_messages(broker: Broker) -> None:
    names = broker.names
    own_of_acme = {
        sender_routing_key("acme", verb) for verb in (COMPILE_KEY, CANCEL_KEY, STATUS_KEY)
    }
    for key in (*own_of_acme, "compile.rival", "cancel.rival", "status", "compile", "compile.#",
                "compile.acme.more"):  # fmt: skip
        publish = publishing(names.requests, key)
        assert may(broker, "tenant-acme", publish) == (key in own_of_acme), key
    for key in (*(sender_routing_key("cc", verb) for verb in (OUTCOME_KEY, SEEN_KEY)),
                "outcome.tvm", "seen.tvm", "outcome", "outcome.cc.x"):  # fmt: skip
        publish = publishing(names.workers_exchange, key)
        assert may(broker, "worker-cc", publish) == key.endswith(".cc"), key


def test_publishing_as_another_tenant_is_refused_with_the_reason(
    broker: Broker, monkeypatch: pytest.MonkeyPatch
) -> None:
    publisher = Publisher(broker.server.url_of("tenant-acme"), "test")
    message = OutgoingMessage(broker.names.requests, "compile.rival", b"")

    publisher.open()
    try:
        assert publisher.await_ready(60)
        with pytest.raises(NotAllowed, match=r"topic 'compile.rival'.*check TINYMLAAS_TENANT"):
            publisher.publish_and_wait(message, 600)
        # An old refusal is no reason for what RabbitMQ leaves unanswered later.
        monkeypatch.setattr(publisher, "_send", lambda *_, **__: None)
        with pytest.raises(BrokerUnavailable):
            publisher.publish_and_wait(dataclasses.replace(message, id="another"), 1)
    finally:
        publisher.close()


def test_tenant_that_asks_for_all_tenants_jobs_is_told_who_may(
    broker: Broker, store: SeaweedFS
) -> None:
    environment = store.environment_of("tenant-acme") | {
        "TINYMLAAS_AMQP_URL": broker.server.url_of("tenant-acme"),
        "TINYMLAAS_QUEUE_PREFIX": broker.names.prefix,
        "TINYMLAAS_TENANT": "acme",
    }
    with (
        Client(farm_from_environment(environment)) as client,
        pytest.raises(NotAllowed, match="only the farm's operator"),
    ):
        client.queue(everybody=True)


def test_publishing_to_a_forbidden_exchange_is_refused_with_the_reason(broker: Broker) -> None:
    publisher = Publisher(broker.server.url_of("worker-cc"), "test")
    publisher.open()
    try:
        with pytest.raises(NotAllowed, match=rf"exchange '{broker.names.requests}'"):
            publisher.publish_and_wait(
                OutgoingMessage(broker.names.requests, "compile.acme", b""), 600
            )
    finally:
        publisher.close()


@pytest.mark.parametrize("role", ROLES)
def test_only_the_scheduler_publishes_results_or_writes_to_queues(
    broker: Broker, role: str
) -> None:
    names = broker.names
    for exchange, key in (
        (names.results, "acme.job.done"),
        (names.kill_exchange, "cc"),
        (names.dead_exchange, "x"),
        ("", names.pool_queue("cc")),
        ("", names.outcome_queue),
        ("", names.compile_queue),
        ("", "reply.of-somebody"),
    ):
        assert not may(broker, role, publishing(exchange, key)), (exchange, key)
    assert may(broker, SCHEDULER, publishing(names.results, "acme.job.done"))


@pytest.mark.parametrize("role", ROLES)
def test_each_role_consumes_only_from_its_own_queue(broker: Broker, role: str) -> None:
    names = broker.names
    queues = {names.compile_queue, names.control_queue, names.outcome_queue, names.heartbeat_queue}
    queues |= {
        names.dead_letters,
        names.scheduler_lock,
        names.pool_queue("cc"),
        names.pool_queue("tvm"),
        names.pool_queue("prepare"),
    }
    queues |= {names.pool_dead_queue("cc")}
    taken = {
        queue
        for queue in queues
        if may(broker, role, lambda channel, q=queue: channel.basic_get(q))
    }
    pool = role.removeprefix("worker-")
    assert taken == ({names.pool_queue(pool)} if pool != role else set())


@pytest.mark.parametrize("role", ROLES)
def test_other_roles_cannot_declare_or_delete_farm_queues(broker: Broker, role: str) -> None:
    names = broker.names
    for do in (
        lambda channel: channel.queue_declare(f"{names.prefix}pool.own", durable=True),
        lambda channel: channel.queue_purge(names.scheduler_lock),
        lambda channel: channel.queue_delete(names.pool_queue("cc")),
        lambda channel: channel.queue_purge(names.compile_queue),
        lambda channel: channel.exchange_delete(names.results),
        lambda channel: channel.queue_bind(names.outcome_queue, names.requests, "#"),
    ):
        assert not may(broker, role, do)


def test_only_schedulers_use_the_finishers_queue(broker: Broker) -> None:
    url = broker.server.url_of("scheduler")
    active = FinisherQueue(url, broker.names, bytes.upper, lambda: False, silence_seconds=60)
    standby = FinisherQueue(url, broker.names, bytes.upper, lambda: True)
    with contextlib.closing(active), contextlib.closing(standby):
        standby.open()
        active.open()
        until(lambda: active.finishers)
        assert active.delegate(lambda: b"work") == b"WORK"
    name = finisher_queue(broker.names).name
    for role in ("tenant-acme", "worker-cc"):
        assert not may(broker, role, lambda channel: channel.basic_get(name))
        assert not may(broker, role, publishing("", name))


def test_tenant_receives_only_its_own_events(broker: Broker) -> None:
    names = broker.names

    def hearing(exchange: str, key: str) -> Callable[[Any], Any]:
        def bind(channel: Any) -> None:
            queue = channel.queue_declare("", exclusive=True).method.queue
            channel.queue_bind(queue, exchange, key)

        return bind

    for key in ("acme.job.*", "acme.#", "acme.*.done"):
        assert may(broker, "tenant-acme", hearing(names.results, key)), key
    for key in ("#", "*.job.done", "*.*.*", "rival.#", "rival.job.*", "acmes.#", ""):
        assert not may(broker, "tenant-acme", hearing(names.results, key)), key
    for exchange in (
        names.requests,
        names.workers_exchange,
        names.kill_exchange,
        names.dead_exchange,
    ):
        assert not may(broker, "tenant-acme", hearing(exchange, "#")), exchange
    for exchange in (names.results, names.requests, names.workers_exchange):
        assert not may(broker, "worker-cc", hearing(exchange, "#")), exchange
    assert may(broker, "worker-cc", hearing(names.kill_exchange, "cc"))


def test_reply_queue_is_inaccessible_to_other_tenants(broker: Broker) -> None:
    with broker.connection("tenant-acme") as connection:
        connection.channel().queue_declare("reply.acme-secret", exclusive=True)
        with broker.connection("tenant-rival") as other:
            for do in ("basic_get", "queue_declare"):
                channel = other.channel()
                with pytest.raises(pika.exceptions.ChannelClosedByBroker) as refused:
                    getattr(channel, do)("reply.acme-secret")
                assert refused.value.reply_code == 405  # locked by its maker's connection


def test_a_tenants_durable_queue_keeps_its_events_and_is_closed_to_all_others(
    broker: Broker,
) -> None:
    names, queue = broker.names, f"tenant.acme.{broker.names.prefix}results"
    with broker.connection("tenant-acme") as connection:
        channel = connection.channel()
        channel.queue_declare(queue, durable=True, arguments={"x-queue-type": "quorum"})
        channel.queue_bind(queue, names.results, "acme.*.done")
    assert may(broker, SCHEDULER, publishing(names.results, "acme.job.done"))
    attempts: dict[str, Callable[[Any], Any]] = {
        "get": lambda channel: channel.basic_get(queue),
        "consume": lambda channel: channel.basic_consume(queue, print),
        "bind": lambda channel: channel.queue_bind(queue, names.results, "rival.#"),
        "unbind": lambda channel: channel.queue_unbind(queue, names.results, "acme.*.done"),
        "purge": lambda channel: channel.queue_purge(queue),
        "delete": lambda channel: channel.queue_delete(queue),
        "take a name": lambda channel: channel.queue_declare(f"{queue}2", durable=True),
    }
    for role in ("tenant-rival", "worker-cc"):
        assert [what for what, do in attempts.items() if may(broker, role, do)] == [], role
    with broker.connection("tenant-acme") as connection:
        channel = connection.channel()
        assert channel.basic_get(queue, auto_ack=True)[0].routing_key == "acme.job.done"
        channel.queue_delete(queue)


def test_message_bypassing_routing_key_checks_cannot_impersonate_a_tenant(
    broker: Broker,
) -> None:
    """RabbitMQ's "Topic Authorisation" applies only to the exchange that is published to."""
    requests, key = broker.names.requests, sender_routing_key("acme", STATUS_KEY)
    with broker.connection("tenant-rival") as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.exchange_declare("reply.bound", "fanout", auto_delete=True)
        channel.exchange_bind(requests, "reply.bound")
        channel.basic_publish("reply.bound", key, b"way: binding")
        channel.exchange_unbind(requests, "reply.bound")
        channel.exchange_declare("reply.own", "direct", arguments={"alternate-exchange": requests})
        channel.basic_publish("reply.own", key, b"way: alternate exchange")
        expiring = {"x-message-ttl": 0, "x-dead-letter-exchange": requests}
        channel.queue_declare("reply.expiring", exclusive=True, arguments=expiring)
        channel.queue_bind("reply.expiring", "reply.own", key)
        channel.basic_publish("reply.own", key, b"way: dead letter")
        channel.exchange_delete("reply.own")
        with broker.connection("tenant-acme") as own:
            own.channel().basic_publish(requests, key, b"way: published")
        url, received = broker.server.url_of(SCHEDULER), SimpleQueue[Delivery]()
        source = SchedulerSource(url, Publisher(url, "test"), broker.names)
        source.start(received.put)
        trusted: dict[bytes, bool] = {}
        try:
            while len(trusted) < 4:
                delivery = received.get(timeout=60)
                source.ack(delivery.token)
                if delivery.body.startswith(b"way: "):
                    assert delivery.routing_key == key
                    trusted[delivery.body] = delivery.is_from("acme")
        finally:
            source.close()
    assert [way for way in trusted if trusted[way]] == [b"way: published"]
