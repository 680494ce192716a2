"""Measures the time from submit to result for jobs whose module is already stored."""

from __future__ import annotations

import secrets
import statistics
import time
from typing import Any

from tests.support.farm import RunningFarm
from tests.support.farms.measuring.figure import Figure
from tests.support.farms.measuring.load import Client, Sent, connected, farm_cpu, p50_ms
from tests.support.stub_compiler import Stub
from tinymlaas.broker.topology import task_arguments
from tinymlaas.contract.job.client_messages import CompileRequested
from tinymlaas.storage import keys

_MODULES = 20  # different modules, each requested many times
_PACE = 200.0  # jobs a second
_JOBS = 3000
_BARE = 200


def overhead(farm: RunningFarm, stub: Stub) -> list[Figure]:
    """Return the figures, with the time of bare calls from the same run."""
    trip = bare_round_trip_ms(farm)
    get = bare_get_ms(farm)
    found = hits(farm, stub, _JOBS)
    bare = f"bare pika round trip {trip:.1f} ms, bare S3 GET by boto3 {get:.1f} ms"
    ratio = found["p50_ms"] / (trip + get)
    cost = {name[7:]: ms for name, ms in found.items() if name.startswith("cpu_ms_")}
    spent = ", ".join(f"{name} {ms:.2f}" for name, ms in cost.items())
    late = f"95 % within {found['paced_p95_ms']:.1f} ms"
    total = f"processor ms a job: {spent}; {sum(cost.values()):.2f} in all"
    return [
        Figure(
            "overhead", "cached job, submit to result, p50", found["p50_ms"], "ms", 15, None, bare
        ),
        Figure("overhead", "times the two bare calls", ratio, "x"),
        Figure("overhead", f"p50 at {_PACE:g} jobs/s", found["paced_p50_ms"], "ms", beside=late),
        Figure("overhead", "cached jobs a second", found["jobs_per_second"], "/s", beside=total),
    ]


def hits(farm: RunningFarm, stub: Stub, jobs: int) -> dict[str, float]:
    """Return the latency of single jobs, the latency at `_PACE`, and the most jobs a second."""
    with connected(farm.amqp_url, farm.names) as client:
        orders = [stub.order("a", f"hit{number}") for number in range(_MODULES)]
        for order in orders:
            client.submit(order)
        client.await_ended(_MODULES)
        _check(list(client.jobs.values()))
        bodies = _Bodies(client, orders)
        _one_by_one(client, bodies, 2 * _MODULES)  # warm up
        alone = _one_by_one(client, bodies, jobs // 10)
        paced = _paced(client, bodies, jobs // 2)
        before = _cpu(farm)
        rate = _flat_out(client, bodies, jobs)
        cost = {name: (after - before[name]) / jobs for name, after in _cpu(farm).items()}
    found = {
        "p50_ms": statistics.median(each.seconds for each in alone) * 1000,
        "paced_p50_ms": statistics.median(each.seconds for each in paced) * 1000,
        "paced_p95_ms": statistics.quantiles([e.seconds for e in paced], n=20)[-1] * 1000,
        "jobs_per_second": rate,
    }
    return found | {f"cpu_ms_{name}": seconds * 1000 for name, seconds in cost.items()}


class _Bodies:
    """Encodes requests before the measurement starts."""

    def __init__(self, client: Client, orders: list[Any]) -> None:
        self._client = client
        self._orders = orders

    def make(self, count: int) -> list[tuple[str, bytes, str]]:
        made = []
        for number in range(count):
            order = self._orders[number % len(self._orders)]
            name = secrets.token_hex(8)
            request = CompileRequested(id=name, source="b", data=order)
            made.append((name, request.to_json(), order.tenant))
        return made


def _one_by_one(client: Client, bodies: _Bodies, count: int) -> list[Sent]:
    ended = len(client.order_of_ends)
    sent = []
    for number, each in enumerate(bodies.make(count), 1):
        sent.append(client.publish(*each))
        client.await_ended(ended + number)
    return _check(sent)


def _paced(client: Client, bodies: _Bodies, count: int) -> list[Sent]:
    ended = len(client.order_of_ends)
    made = bodies.make(count)
    began = time.perf_counter()
    sent = []
    for number, each in enumerate(made):
        time.sleep(max(0.0, began + number / _PACE - time.perf_counter()))
        sent.append(client.publish(*each))
    client.await_ended(ended + count)
    return _check(sent)


def _flat_out(client: Client, bodies: _Bodies, count: int) -> float:
    ended = len(client.order_of_ends)
    made = bodies.make(count)
    began = time.perf_counter()
    sent = [client.publish(*each) for each in made]
    client.await_ended(ended + count)
    _check(sent)
    return count / (time.perf_counter() - began)


def _check(sent: list[Sent]) -> list[Sent]:
    states = {each.state for each in sent}
    if states != {"done"}:
        raise AssertionError(f"jobs ended {', '.join(sorted(states))}")
    return sent


def _cpu(farm: RunningFarm) -> dict[str, float]:
    return {"client": time.process_time()} | farm_cpu(farm)


def bare_round_trip_ms(farm: RunningFarm) -> float:
    """Return the time that pika takes to publish to a quorum queue, with confirm, and consume."""
    import pika

    name = f"{farm.names.prefix}bare"
    connection = pika.BlockingConnection(pika.URLParameters(farm.amqp_url))
    channel = connection.channel()
    channel.confirm_delivery()
    channel.queue_declare(name, durable=True, arguments=dict(task_arguments(f"{name}.dead")))
    got: list[int] = []

    def taken(channel: Any, method: Any, properties: Any, body: bytes) -> None:
        channel.basic_ack(method.delivery_tag)
        got.append(1)

    channel.basic_consume(name, taken)
    properties = pika.BasicProperties(delivery_mode=2)

    def there_and_back() -> None:
        got.clear()
        channel.basic_publish("", name, b"x" * 1000, properties)
        while not got:
            connection.process_data_events(1)

    try:
        there_and_back()
        return p50_ms(there_and_back, _BARE)
    finally:
        channel.queue_delete(name)
        connection.close()


def bare_get_ms(farm: RunningFarm) -> float:
    """Return the time that boto3 takes to get one small object."""
    key = keys.blob_of(b"x" * 2000)
    farm.store.put(key, b"x" * 2000)

    def get() -> None:
        farm.store.client.get_object(Bucket=farm.store.bucket, Key=key.path)["Body"].read()

    return p50_ms(get, _BARE)
