"""Submits jobs with a minimal client, so that measurements show the farm's time only."""

from __future__ import annotations

import contextlib
import secrets
import statistics
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path

from prometheus_client.parser import text_string_to_metric_families

from tests.support import processes, running
from tests.support.farm import FarmProcess, RunningFarm
from tests.support.seaweedfs import find_weed
from tinymlaas.broker.consumer import Consumer
from tinymlaas.broker.publisher import OutgoingMessage, Publisher
from tinymlaas.broker.subscriptions import event_subscription
from tinymlaas.broker.topology import COMPILE_KEY, Names, sender_routing_key
from tinymlaas.contract.job.client_messages import CompileRequested, JobState
from tinymlaas.contract.job.delivery import Delivery
from tinymlaas.contract.job.order import CompileOrder

_FINAL = {state.value for state in JobState if state.final}
_PATIENCE_SECONDS = 120.0
_TICKS = 100.0  # of /proc, per second


@dataclass
class Sent:
    """A submitted job: when it was published, and when and how it ended."""

    job_id: str
    at: float
    ended: float = 0.0
    state: str = ""

    @property
    def seconds(self) -> float:
        """The time from submit to result."""
        return self.ended - self.at


@dataclass
class Client:
    """Publishes requests and receives the ends of their jobs. Use `connected` to create one."""

    publisher: Publisher
    names: Names
    jobs: dict[str, Sent] = field(default_factory=dict)
    order_of_ends: list[str] = field(default_factory=list)
    news: threading.Condition = field(default_factory=threading.Condition)
    confirmed: int = 0
    refused: list[str] = field(default_factory=list)

    def submit(self, order: CompileOrder, job_id: str | None = None) -> Sent:
        """Publish a request without waiting for its confirm."""
        request = CompileRequested(
            id=job_id or secrets.token_hex(8), source="benchmark", data=order
        )
        return self.publish(request.id, request.to_json(), order.tenant)

    def publish(self, job_id: str, body: bytes, tenant: str) -> Sent:
        """Publish an encoded request."""
        key = sender_routing_key(tenant, COMPILE_KEY)
        return self.send(job_id, OutgoingMessage(self.names.requests, key, body))

    def send(self, job_id: str, message: OutgoingMessage) -> Sent:
        """Publish any message that will be answered by the end of a job."""
        sent = self.jobs[job_id] = Sent(job_id, time.perf_counter())
        self.publisher.publish(message, self._answered)
        return sent

    def _answered(self, error: Exception | None) -> None:
        self.confirmed += 1
        if error is not None:
            self.refused.append(str(error))

    def heard(self, delivery: Delivery) -> None:
        """Handle an event. Only final states matter."""
        assert delivery.routing_key is not None
        _, job_id, state = delivery.routing_key.split(".")
        sent = self.jobs.get(job_id)
        if state in _FINAL and sent is not None and not sent.state:
            sent.ended = time.perf_counter()
            sent.state = state
            with self.news:
                self.order_of_ends.append(job_id)
                self.news.notify_all()

    def await_ended(self, count: int, seconds: float = _PATIENCE_SECONDS) -> None:
        """Wait until `count` jobs have ended in total.

        Raises:
            TimeoutError: fewer have ended within `seconds`.
        """
        with self.news:
            if not self.news.wait_for(lambda: len(self.order_of_ends) >= count, seconds):
                raise TimeoutError(
                    f"{len(self.order_of_ends)} of {count} jobs ended within {seconds:g} s"
                    + "".join(f"; not taken: {reason}" for reason in self.refused[:1])
                )


@contextlib.contextmanager
def connected(url: str, names: Names, tenants: Iterable[str] = ("a",)) -> Iterator[Client]:
    """Yield a client that receives the events of `tenants`."""
    publisher = Publisher(url, "benchmark")
    client = Client(publisher, names)
    events = Consumer(
        url, "benchmark", [event_subscription(f"{each}.*.*", names) for each in tenants]
    )

    def taken(delivery: Delivery) -> None:
        client.heard(delivery)
        events.ack(delivery.token)

    publisher.open()
    events.start(taken)
    try:
        if not (publisher.await_ready(30) and events.await_ready(30)):
            raise TimeoutError("RabbitMQ was not reached within 30 s")
        yield client
    finally:
        events.close()
        publisher.close()


def farm_cpu(farm: RunningFarm) -> dict[str, float]:
    """Return the processor seconds of the scheduler, and of the servers that we have started."""
    pids = {
        "scheduler": farm.schedulers[0].pid,
        "rabbitmq": None if running.AMQP_URL else running.rabbitmq().pid,
        "s3": None if running.S3_ENDPOINT else find_weed(running.seaweedfs()),
    }
    return {name: cpu_seconds(pid) for name, pid in pids.items() if pid is not None}


def cpu_seconds(leader: int) -> float:
    """Return the processor time of all processes of the session that `leader` leads."""
    found = filter(None, map(processes.stat, processes.pids()))
    return sum(int(each[11]) + int(each[12]) for each in found if int(each[3]) == leader) / _TICKS


def metric_total(process: FarmProcess, name: str, **labels: str) -> float:
    """Return the sum of a process's metric over all its series that have `labels`."""
    families = text_string_to_metric_families(process.get("/metrics")[1])
    samples = (each for family in families for each in family.samples if each.name == name)
    return sum(each.value for each in samples if labels.items() <= each.labels.items())


def rss_bytes(pid: int) -> int:
    """Return the resident memory of a process."""
    for line in Path(f"/proc/{pid}/status").read_text().splitlines():
        if line.startswith("VmRSS:"):
            return int(line.split()[1]) * 1024
    return 0


def p50_ms(call: Callable[[], object], times: int) -> float:
    """Return the median time of `call` in ms."""
    taken = []
    for _ in range(times):
        began = time.perf_counter()
        call()
        taken.append(time.perf_counter() - began)
    return statistics.median(taken) * 1000
