"""Each kind of connection goes on to the next node, however the first one is gone."""

from __future__ import annotations

import contextlib
import itertools
import queue
import secrets
import socket
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import dramatiq.worker
import pytest

from tests.integration.broker.helpers import SECONDS, Received, count, opened, to
from tests.support.faulty_node import FAULTS, FaultyNode
from tests.support.relay import Relay
from tests.support.waiting import eventually, until
from tinymlaas.broker import nodes
from tinymlaas.broker.connection import connect
from tinymlaas.broker.declaration import declare, delete_topology
from tinymlaas.broker.dramatiq_broker import QuorumBroker, make_actor, make_worker, task_message
from tinymlaas.broker.errors import BrokerUnavailable
from tinymlaas.broker.health import ConnectionTimeouts
from tinymlaas.broker.topology import Names, Queue, Topology
from tinymlaas.broker.wakes import WakeListener, WakeSender
from tinymlaas.client.jobs.farms.connection import BrokerConnection
from tinymlaas.contract.job.client_messages import JobName, StatusAsked
from tinymlaas.farm.connections import declare_all, retry_until_success

Use = Callable[[], None]  # does one piece of work over the connection, and checks its effect
_LOOKUP_FAULTS = ("unknown", "lookup-hangs")


@pytest.fixture(autouse=True)
def short_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(nodes, "SHORT_SECONDS", 0.4)
    monkeypatch.setattr(nodes, "FIRST_PROBE_SECONDS", (0.4, 0.4, 0.4, 10.0))
    for name in ("PATIENT", "PATIENT_CLIENT", "QUICK"):
        monkeypatch.setattr(
            nodes, name, ConnectionTimeouts(tick=0.05, quiet=0.1, probe=0.5, request=1.0)
        )
    monkeypatch.setattr(dramatiq.worker, "CONSUMER_RESTART_DELAY_SECS", 0.05)


@pytest.fixture(autouse=True)
def name_server(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Resolve the names under .invalid here, so that no name server is asked."""
    resolve, ended = socket.getaddrinfo, threading.Event()

    def getaddrinfo(host: str, *more: Any, **named: Any) -> Any:
        if host == "both.invalid":
            return [*resolve("127.0.0.2", *more, **named), *resolve("127.0.0.1", *more, **named)]
        if not host.endswith(".invalid"):
            return resolve(host, *more, **named)
        if host.startswith("lookup-hangs"):
            ended.wait()
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    yield
    ended.set()


@contextlib.contextmanager
def own_queue(direct: str) -> Iterator[Topology]:
    wanted = Topology((), (Queue(f"test-{secrets.token_hex(4)}", "test", {}),), ())
    with connect(direct, "test") as connection:
        declare(connection, wanted)
    yield wanted
    with connect(direct, "test") as connection:
        delete_topology(connection, wanted)


@contextlib.contextmanager
def starting_process(url: str, direct: str, names: Names) -> Iterator[Use]:
    with own_queue(direct) as wanted:
        stop: Any = threading.Event()
        timer = threading.Timer(SECONDS, stop.set)
        timer.daemon = True
        timer.start()
        yield lambda: retry_until_success(lambda: declare_all(url, wanted), stop)
        timer.cancel()


@contextlib.contextmanager
def publisher(url: str, direct: str, names: Names) -> Iterator[Use]:
    with own_queue(direct) as wanted, opened(url) as link:
        name = wanted.queues[0].name

        def use() -> None:
            before = count(direct, name)
            link.publish_and_wait(to(name, b"x"), SECONDS)
            assert count(direct, name) > before

        yield use


@contextlib.contextmanager
def consumer(url: str, direct: str, names: Names) -> Iterator[Use]:
    with own_queue(direct) as wanted, opened(direct) as sender:
        name = wanted.queues[0].name
        with Received(url, name, prefetch=1) as received:

            def use() -> None:
                body = secrets.token_bytes(8)
                sender.publish_and_wait(to(name, body), SECONDS)
                while received.get().body != body:
                    pass

            yield use


@contextlib.contextmanager
def worker(url: str, direct: str, names: Names) -> Iterator[Use]:
    done: queue.Queue[str] = queue.Queue()
    broker = QuorumBroker(url, "test", limited=True)
    make_actor(broker, names.pool_queue("p"), lambda body, _: done.put(body))
    running = make_worker(broker, names.pool_queue("p"))
    running.start()
    with opened(direct) as sender:

        def use() -> None:
            body = secrets.token_hex(8)
            sender.publish_and_wait(to(*task_message("p", body.encode(), names)), SECONDS)
            while done.get(timeout=SECONDS) != body:
                pass

        try:
            yield use
        finally:
            running.stop()


@contextlib.contextmanager
def client(url: str, direct: str, names: Names) -> Iterator[Use]:
    with (
        contextlib.closing(BrokerConnection(url, names.prefix, SECONDS)) as connection,
        Received(direct, names.control_queue) as scheduler,
    ):

        def use() -> None:
            name = JobName(tenant="acme", job_id=secrets.token_hex(8), reply=connection.reply)
            connection.send(StatusAsked(id="q", source="test", data=name), "acme")
            while name.job_id.encode() not in scheduler.get().body:
                pass

        yield use


@contextlib.contextmanager
def device_server(url: str, direct: str, names: Names) -> Iterator[Use]:
    with (
        contextlib.closing(WakeListener(url, names, "acme")) as listener,
        contextlib.closing(WakeSender(direct, names)) as sender,
    ):
        listener.open()

        def is_woken() -> bool:
            listener.take_wake()
            sender.wake("acme")
            return eventually(listener.take_wake, 0.5)

        yield lambda: until(is_woken, SECONDS)


_PROCESSES = (starting_process, publisher, consumer, worker, client, device_server)


def sweep(case: Callable[[Any], None]) -> None:
    """Run `case` for all kinds of process at once, since each mostly waits."""
    with ThreadPoolExecutor(len(_PROCESSES)) as pool:
        ends = {kind.__name__: pool.submit(case, kind) for kind in _PROCESSES}
    assert {name: end.exception() for name, end in ends.items() if end.exception()} == {}


@pytest.mark.parametrize("fault", [*_LOOKUP_FAULTS, *FAULTS])
def test_first_node_is_gone_at_the_start(amqp_url: str, names: Names, fault: str) -> None:
    def case(process: Any) -> None:
        with FaultyNode(amqp_url, fault if fault in FAULTS else None) as node:
            first = (
                node.url if fault in FAULTS else node.url.replace("127.0.0.1", f"{fault}.invalid")
            )
            with process(f"{first},{amqp_url}", amqp_url, names) as use:
                use()

    sweep(case)


@pytest.mark.parametrize("fault", FAULTS)
def test_node_in_use_fails_later(amqp_url: str, names: Names, fault: str) -> None:
    def case(process: Any) -> None:
        with (
            FaultyNode(amqp_url) as node,
            process(f"{node.url},{amqp_url}", amqp_url, names) as use,
        ):
            use()
            assert node.accepted
            node.fail(fault)
            use()
            use()  # a consumer may have got the first on the old connection

    sweep(case)


def test_one_address_leads_to_a_node_without_the_majority_twice(
    amqp_url: str, names: Names
) -> None:
    def case(process: Any) -> None:
        with (
            FaultyNode(amqp_url) as node,
            Relay(node.url) as balancer,
            process(balancer.url, amqp_url, names) as use,
        ):
            use()
            node.fail("hangs-on-queues")
            balancer.servers = itertools.chain([node.url] * 2, itertools.repeat(amqp_url))
            use()
            use()

    sweep(case)


def test_only_one_connection_of_a_process_waits_for_a_silent_node(amqp_url: str) -> None:
    with FaultyNode(amqp_url, "silent") as node:
        for _ in range(3):
            connect(f"{node.url},{amqp_url}", "test").close()
        assert node.accepted == 1


def test_idle_connection_stays_with_a_node_that_answers(
    amqp_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(nodes, "SHORT_SECONDS", SECONDS)
    monkeypatch.setattr(
        nodes, "PATIENT", ConnectionTimeouts(tick=0.01, quiet=0.02, probe=5.0, request=0.1)
    )
    with FaultyNode(amqp_url) as node, connect(f"{node.url},{amqp_url}", "test") as connection:
        connection.sleep(0.5)
        assert connection.is_open
        assert connection._impl.channel_frames > 3, "it was probed"


def test_slow_node_is_used_if_no_other_answers(
    amqp_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    resolve = socket.getaddrinfo

    def slowly(*given: Any, **named: Any) -> Any:
        time.sleep(0.1)
        return resolve(*given, **named)

    monkeypatch.setattr(nodes, "SHORT_SECONDS", 0.01)
    monkeypatch.setattr(socket, "getaddrinfo", slowly)
    with FaultyNode(amqp_url, "refuses") as node:
        connect(f"{amqp_url},{node.url}", "test").close()


def test_name_with_several_addresses_is_tried_at_each(
    amqp_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(nodes, "LONG_SECONDS", 0.5)
    with (
        FaultyNode(amqp_url) as node,
        socket.create_server(("127.0.0.2", node.port)),  # silent
        opened(node.url.replace("127.0.0.1", "both.invalid")) as link,
    ):
        assert link.await_ready(SECONDS)


def test_wake_is_sent_past_a_silent_node(amqp_url: str, names: Names) -> None:
    with (
        FaultyNode(amqp_url, "silent") as node,
        contextlib.closing(WakeListener(amqp_url, names, "acme")) as listener,
        contextlib.closing(WakeSender(f"{node.url},{amqp_url}", names)) as sender,
    ):
        listener.open()
        until(listener.take_wake)
        sender.wake("acme")
        until(listener.take_wake, SECONDS)


def test_error_gives_the_reason_for_each_node(
    amqp_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(nodes, "LONG_SECONDS", 1.0)
    reasons = {
        "refuses": "Connection refused",
        "silent": "it does not speak AMQP, or is too slow",
        "speaks-http": "it does not speak AMQP",
        "hangs-after-login": "it accepts the login but does not respond",
    }
    with contextlib.ExitStack() as stack:
        gone = {fault: stack.enter_context(FaultyNode(amqp_url, fault)) for fault in reasons}
        with pytest.raises(BrokerUnavailable) as raised:
            connect(",".join(["amqp://unknown.invalid", *(n.url for n in gone.values())]), "test")
    assert "unknown.invalid:5672 (its name does not resolve)" in str(raised.value)
    for fault, node in gone.items():
        assert f"127.0.0.1:{node.port} ({reasons[fault]}" in str(raised.value)
