"""Measures the memory that waiting jobs take in the scheduler."""

from __future__ import annotations

import time

from tests.support.farm import RunningFarm
from tests.support.farms.measuring.figure import Figure
from tests.support.farms.measuring.load import Client, connected, rss_bytes
from tests.support.stub_compiler import Stub, model
from tinymlaas.broker.connection import connect
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.job.client_messages import CompileRequested
from tinymlaas.contract.job.order import Payload, upload_key
from tinymlaas.storage import keys

JOBS = 50_000  # the most that a scheduler takes from the broker at a time; two of them run
_TENANTS = ("red", "green", "blue", "grey")
_AT_ONCE = 2_000
_MAX_MEMORY_BYTES = 512 << 20
_SETTLED_SECONDS = 3.0
_PATIENCE_SECONDS = 120.0
_MODEL = model()


def waiting(farm: RunningFarm, stub: Stub) -> list[Figure]:
    """Fill the scheduler with jobs that wait for two jobs of ten minutes."""
    pid = farm.schedulers[0].pid
    assert pid is not None
    with connected(farm.amqp_url, farm.names, _TENANTS) as client:
        for number in range(2):
            client.submit(stub.order("red", f"endless{number}", milliseconds="600000"))
        _await_begun(stub, 2)
        before = rss_bytes(pid)
        began = time.monotonic()
        for number in range(JOBS - 2):
            client.publish(*_request(farm, stub, number))
            _await_confirmed(client)
        after = _settled(farm, pid)
    seconds = time.monotonic() - began
    each = (after - before) / JOBS
    beside = f"{before / 2**20:.0f} MiB before; taken in within {seconds:.0f} s"
    return [
        Figure(
            "memory",
            f"scheduler with {JOBS:,} unfinished jobs (RSS)",
            after / 2**20,
            "MiB",
            most=_MAX_MEMORY_BYTES / 2**20,
            beside=beside,
        ),
        Figure("memory", "for each of them", each / 1000, "kB"),
    ]


def _await_begun(stub: Stub, count: int) -> None:
    deadline = time.monotonic() + _PATIENCE_SECONDS
    while (begun := len(stub.begun())) < count:
        time.sleep(0.1)
        if time.monotonic() > deadline:
            raise TimeoutError(f"{begun} of {count} compiles were begun")


def _await_confirmed(client: Client) -> None:
    """Wait until RabbitMQ has confirmed most requests, so that few are in this process's memory."""
    deadline = time.monotonic() + _PATIENCE_SECONDS
    while (left := len(client.jobs) - client.confirmed) > _AT_ONCE:
        time.sleep(0.01)
        if time.monotonic() > deadline:
            raise TimeoutError(f"RabbitMQ has not confirmed {left:,} of the requests")


def _request(farm: RunningFarm, stub: Stub, number: int) -> tuple[str, bytes, str]:
    """Return an order with a unique name, so that it is not merged with another."""
    tenant = _TENANTS[number % len(_TENANTS)]
    if number < len(_TENANTS):
        farm.store.put(keys.tenant_blob(tenant, sha256(_MODEL)), _MODEL)
    digest = sha256(_MODEL)
    payload = Payload(digest=digest, reference=upload_key(tenant, digest), filename="relu.onnx")
    order = stub.order(tenant, f"w{number}", model=payload)
    request = CompileRequested(id=f"w{number}", source="b", data=order)
    return request.id, request.to_json(), tenant


def _settled(farm: RunningFarm, pid: int) -> int:
    """Return the memory once the queue is empty, when the scheduler has all requests."""
    with connect(farm.amqp_url, "benchmark") as connection:
        channel = connection.channel()
        name = farm.names.compile_queue
        deadline = time.monotonic() + _PATIENCE_SECONDS
        while left := channel.queue_declare(name, passive=True).method.message_count:
            connection.sleep(0.2)
            if time.monotonic() > deadline:
                raise TimeoutError(f"the scheduler has not taken {left:,} of the requests")
    time.sleep(_SETTLED_SECONDS)
    return rss_bytes(pid)
