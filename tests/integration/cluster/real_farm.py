"""A farm on three RabbitMQ nodes behind one address and a real S3 server, which can have faults."""

from __future__ import annotations

import contextlib
import json
import os
import random
import signal
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

from tests.integration.cluster.faulty_link import FaultyLink
from tests.support.cluster import Cluster
from tests.support.farm import FarmProcess, RunningFarm, farm, stop
from tests.support.farms.measuring.load import metric_total
from tests.support.scheduler.simulation.schedule import EVERYBODY, NODES, Fault, Kind, role_of
from tests.support.stub_compiler import Stub, install
from tests.support.waiting import eventually
from tinymlaas.broker.consumer import Consumer, Subscription
from tinymlaas.broker.publisher import OutgoingMessage, Publisher
from tinymlaas.broker.topology import Binding, Queue, Topology
from tinymlaas.contract.job.client_messages import CancelRequested, CompileRequested, JobName
from tinymlaas.contract.job.delivery import Delivery
from tinymlaas.contract.job.order import CompileOrder
from tinymlaas.farm.connections import declare_all
from tinymlaas.module.signing.own_keyring import add_folder_keys

# The others need an autoscaler, a second version, or servers and machines that fail at will.
PLAYABLE_KINDS = frozenset(
    {
        Kind.RESET,
        Kind.SILENT,
        Kind.SLOW,
        Kind.REFUSE,
        Kind.NO_ANSWERS,
        Kind.NO_REQUESTS,
        Kind.LATE_WRITE,
        Kind.SMALL_ONLY,
        Kind.KILL,
        Kind.FREEZE,
        Kind.PARTITION,
        Kind.NODE_DOWN,
        Kind.ALARM,
    }
)
PATIENCE_SECONDS = 180.0


class DurableClient:
    """Sends requests, and hears all final events through a queue that survives any fault."""

    def __init__(self, running: RunningFarm) -> None:
        self.ends: dict[str, list[dict[str, Any]]] = defaultdict(list)
        self._names = running.names
        queue = Queue(f"{self._names.prefix}ends", "test", {"x-queue-type": "quorum"})
        states = ("done", "failed", "rejected", "cancelled", "quarantined")
        bindings = tuple(Binding(self._names.results, queue.name, f"#.{each}") for each in states)
        declare_all(running.amqp_url, Topology((), (queue,), bindings))
        self._publisher = Publisher(running.amqp_url, "test")
        self._publisher.open()
        self._consumer = Consumer(running.amqp_url, "test", [Subscription(queue.name, 100)])
        self._consumer.start(self._hear)

    def _hear(self, delivery: Delivery) -> None:
        event = json.loads(delivery.body)
        if event["type"] == "tinymlaas.job.result.v1":
            self.ends[event["data"]["job_id"]].append(event)
        self._consumer.ack(delivery.token)

    def states(self, job_id: str) -> set[str]:
        return {event["data"]["state"] for event in self.ends[job_id]}

    def submit(self, job_id: str, order: CompileOrder) -> None:
        event = CompileRequested(id=job_id, source="test", data=order)
        self._send(f"compile.{order.tenant}", event.to_json())

    def cancel(self, tenant: str, job_id: str) -> None:
        event = CancelRequested(id="c", source="test", data=JobName(tenant=tenant, job_id=job_id))
        self._send(f"cancel.{tenant}", event.to_json())

    def _send(self, key: str, body: bytes) -> None:
        def confirmed(error: Exception | None) -> None:
            if error is not None and self._publisher.is_ready:  # a queue without a leader refuses
                self._send(key, body)

        message = OutgoingMessage(self._names.requests, key, body, is_for_quorum=True)
        self._publisher.publish(message, confirmed)

    def close(self) -> None:
        self._consumer.close()
        self._publisher.close()


class RealFarm:
    """Has the `processes` of a schedule, each with its own `links` to the store and the broker."""

    client: DurableClient

    def __init__(self, cluster: Cluster, running: RunningFarm, stub: Stub) -> None:
        self.cluster = cluster
        self.running = running
        self.stub = stub
        self.processes: dict[str, FarmProcess] = {}
        self.links: dict[tuple[str, str], FaultyLink] = {}
        self.reachable_nodes = [0, 1, 2]  # to which the address leads
        self._kinds: dict[str, set[Kind]] = defaultdict(set)  # of each process's or node's faults

    def start(self, name: str, rng: random.Random, stack: contextlib.ExitStack) -> None:
        urls = self.cluster.urls
        endpoint = self.running.environment["TINYMLAAS_S3_ENDPOINT"]
        store = stack.enter_context(FaultyLink("store", endpoint))
        broker = stack.enter_context(FaultyLink("broker", urls[0]))
        broker.servers = iter(lambda: urls[rng.choice(self.reachable_nodes)], None)
        self.links |= {(name, "store"): store, (name, "broker"): broker}
        variables = {"TINYMLAAS_S3_ENDPOINT": store.url, "TINYMLAAS_AMQP_URL": broker.url}
        if role_of(name) == "scheduler":
            self.processes[name] = self.running.scheduler(**variables)
        else:
            self.processes[name] = self.running.worker(role_of(name), **variables)

    def set_faults(self, faults: Sequence[Fault]) -> None:
        """Begin those of `faults` that are new, and end all others."""
        for (name, _), link in self.links.items():
            link.faults = [each for each in faults if each.target in (name, EVERYBODY)]
        for name in (*self.processes, *NODES):
            kinds = {each.kind for each in faults if each.target in (name, EVERYBODY)}
            if name in NODES:
                self._set_node_faults(name, kinds)
            else:
                self._set_process_faults(name, kinds)

    def _set_process_faults(self, name: str, kinds: set[Kind]) -> None:
        process = self.processes[name]
        changed = kinds ^ self._kinds[name]
        self._kinds[name] = kinds
        # A process that the store refuses at its start exits, as documented.
        was_refused = process.exit_status() == 2 and Kind.REFUSE not in kinds
        if Kind.KILL in kinds:
            process.kill()
        elif Kind.KILL in changed or was_refused:
            process.start()
        if changed and process.pid is not None:
            os.kill(process.pid, signal.SIGSTOP if Kind.FREEZE in kinds else signal.SIGCONT)

    def _set_node_faults(self, name: str, kinds: set[Kind]) -> None:
        number = NODES.index(name)
        applied = self._kinds[name]
        if Kind.NODE_DOWN in kinds:
            self.cluster.kill(number)
            self._kinds[name] = {Kind.NODE_DOWN}
            return
        if Kind.NODE_DOWN in applied:
            self.cluster.boot(number)
            applied.clear()
        changed = (kinds ^ applied) & {Kind.PARTITION, Kind.ALARM}
        if changed and self.cluster.is_listening(number):
            if Kind.PARTITION in changed:
                self.cluster.set_isolated(number, Kind.PARTITION in kinds)
            if Kind.ALARM in changed:
                self.cluster.set_alarm(number, Kind.ALARM in kinds)
            applied ^= changed

    def mend(self) -> None:
        """End all faults, and wait for all nodes."""
        self.set_faults(())
        self.until(lambda: all(map(self.cluster.is_listening, range(3))), "all nodes are back")

    def until(
        self, is_true: Callable[[], object], what: str, seconds: float = PATIENCE_SECONDS
    ) -> None:
        """Wait for a condition, or fail with `what` it says and the state of all processes."""
        if not eventually(is_true, seconds, pause=0.3):
            states = {name: each.get("/readyz") for name, each in self.processes.items()}
            raise AssertionError(f"never true: {what}; {states}; logs in {self.running.folder}")

    def list_busy_workers(self) -> list[str]:
        """Return the compiling workers that say that they run a task."""
        workers = (name for name in self.processes if role_of(name) == "cc")
        return [
            name for name in workers if self.processes[name].get("/readyz")[1].startswith("busy")
        ]

    def sum_metric(self, name: str, **labels: str) -> float:
        """Return the sum of a metric over the schedulers."""
        return sum(metric_total(each, name, **labels) for each in self.running.schedulers)

    def run_job(self, name: str) -> float:
        """Have a new module built, and return how many seconds that took."""
        sent_at = time.monotonic()
        self.client.submit(name, self.stub.order("a", name))
        self.await_done(name)
        return time.monotonic() - sent_at

    def await_done(self, job_id: str) -> None:
        self.until(lambda: self.client.ends[job_id], f"job {job_id} ends")
        assert self.client.states(job_id) == {"done"}, self.client.ends[job_id]


@contextlib.contextmanager
def real_farm(
    cluster: Cluster,
    folder: Path,
    processes: Sequence[str],
    seed: int = 0,
    first_nodes: Sequence[int] = (0, 1, 2),
) -> Iterator[RealFarm]:
    """Run `processes`, whose first connections go to `first_nodes`, and later ones to any."""
    stub = install(folder / "stub", "cc")
    urls = ",".join(cluster.urls)
    with (
        farm(
            folder,
            ["cc"],
            compilers=[stub.folder],
            workers=0,
            schedulers=0,
            TINYMLAAS_AMQP_URL=urls,
        ) as running,
        contextlib.ExitStack() as stack,
    ):
        made = RealFarm(cluster, running, stub)
        made.reachable_nodes = list(first_nodes)
        for name in processes:
            made.start(name, random.Random(f"{seed} {name}"), stack)
            if name == "scheduler-0":
                running.await_ready()  # schedules expect it to be the active one
        stack.callback(stop, running.processes())
        running.await_ready()
        add_folder_keys(Path(running.environment["TINYMLAAS_KEYS"]))
        made.client = stack.enter_context(contextlib.closing(DurableClient(running)))
        stack.callback(made.mend)
        made.run_job("first")
        made.reachable_nodes = [0, 1, 2]
        yield made
