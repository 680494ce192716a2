"""A request gets its final result, whatever AMQP properties and headers its sender has set.

The properties are those of AMQP 0-9-1's class basic. The types of header values are from
https://www.rabbitmq.com/amqp-0-9-1-errata#section_3; pika writes only some of them.
"""

from __future__ import annotations

import json
import re
import struct
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import unquote, urlsplit

import pika
import pytest

from tests.integration.client.amqp.plain_service import SECONDS, TENANT, Service, check, request
from tests.support.farm import RunningFarm, farm, stop
from tests.support.stub_compiler import install, model
from tests.support.waiting import until
from tinymlaas.broker.declaration import declare
from tinymlaas.broker.inspection import open_inspector
from tinymlaas.broker.topology import topology

pytestmark = pytest.mark.slow  # test_plain_amqp.py has a short form

Answers = Iterator[tuple[str, dict[str, Any]]]


def sized(data: bytes) -> bytes:
    return struct.pack(">I", len(data)) + data


def field(name: bytes, value: bytes) -> bytes:
    return bytes([len(name)]) + name + value


def header_values() -> list[bytes]:
    """Return ordinary and extreme values of each type: alone, in an array, and in a table."""
    sizes = dict(zip(b"tbBsuIilfdDT", (1, 1, 1, 2, 2, 4, 4, 8, 4, 8, 5, 8), strict=True))
    values = [
        bytes([kind]) + pattern
        for kind, size in sizes.items()
        for pattern in (bytes(size - 1) + b"\1", b"\x7f" + b"\xff" * (size - 1), b"\xff" * size)
    ]
    values += [b"T" + struct.pack(">Q", each) for each in (1_800_000_000, 1_800_000_000_000)]
    values += [b"d" + struct.pack(">d", each) for each in (0.5, 1e308, float("inf"))]
    values += [k + sized(text) for k in (b"S", b"x") for text in (b"", "é".encode(), b"\xff\0")]
    values += [b"V", b"A" + sized(b""), b"F" + sized(b"")]
    deep = b"V"
    for _ in range(2000):  # beyond Python's limit of recursion
        deep = b"A" + sized(deep)
    nested = [b"A" + sized(each) for each in values] + [
        b"F" + sized(field(b"k", v)) for v in values
    ]
    return [*values, *nested, deep]


class Properties(pika.BasicProperties):
    """Properties whose headers are given as encoded fields."""

    def __init__(self, fields: bytes = b"", **properties: Any) -> None:
        super().__init__(**properties)
        self._fields = fields
        if fields:
            self.headers = {}

    def encode(self) -> list[bytes]:
        pieces = super().encode()
        if self._fields:
            pieces[pieces.index(sized(b""))] = sized(self._fields)
        return pieces


def cases(user: str) -> list[dict[str, Any]]:
    properties = {
        "content_type": ["text/plain", b"\xff"],
        "content_encoding": ["utf-8", b"\xff"],
        "delivery_mode": [1, 2],
        "priority": [0, 9, 255],
        "correlation_id": ["é" * 127, b"\xff\0" * 8],
        "expiration": ["0", "1", "1000", "3600000"],
        "message_id": ["m" * 255, b"\xff"],
        "timestamp": [0, 1_800_000_000_000, 2**64 - 1],
        "type": ["compile", b"\xff"],
        "user_id": [user],
        "app_id": ["app", b"\xff"],
        "cluster_id": ["cluster"],
    }
    found = [{name: value} for name, values in properties.items() for value in values]
    found += [{"fields": field(b"h", value)} for value in header_values()]
    found += [
        {"fields": field(name, b"S" + sized(b"x"))} for name in (b"\xff", b"x-delivery-count")
    ]
    everything = {name: values[-1] for name, values in properties.items()}
    everything |= {"correlation_id": "all", "fields": field(b"h", b"T" + b"\xff" * 8)}
    return [*found, everything]


@pytest.fixture
def running(tmp_path: Path) -> Iterator[RunningFarm]:
    """A farm with no process yet, on the queues of a release that had none for expired requests."""
    stub = install(tmp_path / "stub")
    with farm(tmp_path / "f", ["stub"], compilers=[stub.folder], workers=0, schedulers=0) as found:
        with pika.BlockingConnection(pika.URLParameters(found.amqp_url)) as connection:
            declare(connection, topology(["stub"], found.names))
            connection.channel().queue_delete(found.names.expired_queue)
        yield found


def connect(running: RunningFarm, queue: str | None = None) -> tuple[Service, Answers]:
    service = Service(running.amqp_url + "?heartbeat=0", running.names.prefix)
    if queue is not None:
        service.reply = service.channel.queue_declare(queue, exclusive=True).method.queue
    return service, service.answers(service.reply)


def send(service: Service, job: str, exchange: str | None = None, **case: Any) -> Any:
    """Send a request, and return its correlation id."""
    properties = Properties(**{"correlation_id": job, "reply_to": service.reply} | case)
    body = json.dumps(request(job, model()))
    service.channel.basic_publish(
        exchange or service.exchange, f"compile.{TENANT}", body, properties, mandatory=True
    )
    return properties.correlation_id


def send_all(running: RunningFarm, reply: str, name: str, **more: Any) -> dict[Any, dict[str, Any]]:
    """Send each case, and return those that RabbitMQ has confirmed, by correlation id."""
    sent, sender = {}, Service(running.amqp_url, running.names.prefix)
    for number, case in enumerate(cases(unquote(urlsplit(running.amqp_url).username or "guest"))):
        try:
            sent[send(sender, f"{name}-{number}", reply_to=reply, **case | more)] = case
        except pika.exceptions.ConnectionClosedByBroker:  # Erlang has no NaN and no infinity
            assert re.search(rb"[fd][\x7f\xff][\xf0\xff]", case["fields"]), case
            sender = Service(running.amqp_url, running.names.prefix)
    sender.close()
    return sent


def start_scheduler(running: RunningFarm) -> None:
    running.scheduler()
    running.await_ready()


def is_expired(event: dict[str, Any]) -> bool:
    codes = [entry["code"] for entry in event["data"].get("codes", ())]
    return event["data"]["state"] == "failed" and "request-expired" in codes


def test_each_request_gets_its_result_after_a_restart(running: RunningFarm) -> None:
    start_scheduler(running)
    service, answers = connect(running)
    sent = send_all(running, service.reply, "job")
    time.sleep(1.5)  # beyond the short expirations
    stop(running.schedulers)
    start_scheduler(running)
    for pool in ("prepare", "stub"):
        running.worker(pool)
    results = dict(next(answers) for _ in sent)
    assert results.keys() == sent.keys()
    for correlation, case in sent.items():
        event = results[correlation]
        too_short = case.get("expiration") in ("0", "1")
        assert event["data"]["state"] == "done" or (too_short and is_expired(event)), case
    service.close()


def test_each_request_that_expires_without_a_scheduler_is_answered(running: RunningFarm) -> None:
    start_scheduler(running)
    stop(running.schedulers)
    service, answers = connect(running)
    sent = send_all(running, service.reply, "late", expiration="1")
    start_scheduler(running)
    results = dict(next(answers) for _ in sent)
    assert results.keys() == sent.keys()
    assert all(map(is_expired, results.values()))
    assert len({event["id"] for event in results.values()}) == len(sent)
    check("job-ended", results["late-0"])
    assert (results["late-0"]["data"]["job_id"], results["late-0"]["retryafter"]) == ("late-0", 1)
    assert not list(running.store.list("jobs/"))
    service.close()


def test_an_expiration_does_not_vouch_for_a_sender(running: RunningFarm) -> None:
    """A tenant's own queue gets an answer only if RabbitMQ has checked who sent the request."""
    start_scheduler(running)
    stop(running.schedulers)
    service, answers = connect(running, f"tenant.{TENANT}.{running.names.prefix}results")
    detour = f"reply.{running.names.prefix}detour"
    service.channel.exchange_declare(detour, "topic", auto_delete=True)
    service.channel.exchange_bind(service.exchange, detour, "#")
    record = {"queue": running.names.compile_queue, "reason": "expired", "count": 0}
    record |= {"exchange": service.exchange, "routing-keys": [f"compile.{TENANT}"]}
    send(service, "detour", detour, expiration="1")
    send(service, "own-record", detour, expiration="1", headers={"x-death": [record]})
    send(service, "direct", expiration="1")
    send(service, "detour-in-time", detour, expiration="3600000")
    start_scheduler(running)
    with open_inspector(running.amqp_url, running.names) as inspector:
        dead, expired = running.names.dead_letters, running.names.expired_queue
        until(lambda: inspector.queue_depths([dead, expired]) == {dead: 4, expired: 0}, SECONDS)
    if int(service.connection._impl.server_properties["version"].split(".")[0]) >= 4:
        correlation, event = next(answers)
        assert (correlation, is_expired(event)) == ("direct", True)
    service.send("requests", b"{}", reply_to=service.reply, correlation_id="last")
    assert next(answers)[0] == "last"
    service.close()
