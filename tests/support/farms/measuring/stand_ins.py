"""Stands in for many workers, by repeating what real ones have sent for one new model.

Each job has its own model and gets its own signed module, so the schedulers do all that they do
for real workers. Stand-ins store only the finished module, which a scheduler copies.
"""

from __future__ import annotations

import contextlib
import json
import queue
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.support.farm import RunningFarm
from tinymlaas.broker.consumer import Consumer, Subscription
from tinymlaas.broker.farm_publisher import FarmPublisher
from tinymlaas.broker.publisher import Publisher
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.job.delivery import Delivery
from tinymlaas.contract.job.pool_messages import (
    PoolDescription,
    RollCalled,
    TaskEnded,
    TaskProgressed,
    WorkerAlive,
    WorkerSeen,
    WorkerStanding,
)
from tinymlaas.contract.wire import parse_stored
from tinymlaas.module.signing import dsse
from tinymlaas.module.signing.key_folder import signing_key
from tinymlaas.module.signing.provenance import PAYLOAD_TYPE, pool_builder
from tinymlaas.storage import keys
from tinymlaas.workers.tasks.pool_worker import HeartbeatTiming

_PREFETCH = 1000
_SETTLE_SECONDS = 0.5  # for messages that are on their way
_HEARTBEAT_SECONDS = HeartbeatTiming().heartbeat_seconds
_INSPECT = "inspect"
_FINISH = "finish"

Heard = list[tuple[float, bytes]]
"""Messages, each with the time at which it came."""


@dataclass(frozen=True)
class Script:
    """What a real worker has sent about one task.

    Attributes:
        messages: Its progress and its end, each with the seconds since the task began.
        end: The data of the last of these.
    """

    messages: Heard
    end: dict[str, Any]


@dataclass(frozen=True)
class Recording:
    """The `scripts` of a pool's tasks for one job, and the full `heartbeat` of its worker."""

    scripts: dict[str, Script]
    heartbeat: WorkerStanding

    @property
    def seconds(self) -> float:
        """For how long the job has kept the worker busy."""
        return sum(script.messages[-1][0] for script in self.scripts.values())


@contextlib.contextmanager
def _consume(
    farm: RunningFarm, wanted: Subscription, take: Callable[[bytes], None]
) -> Iterator[None]:
    consumer = Consumer(farm.amqp_url, "benchmark", [wanted])

    def deliver(delivery: Delivery) -> None:
        take(delivery.body)
        consumer.ack(delivery.token)

    consumer.start(deliver)
    with contextlib.closing(consumer):
        if not consumer.await_ready(30):
            raise TimeoutError("RabbitMQ was not reached within 30 s")
        yield


@contextlib.contextmanager
def listen(farm: RunningFarm, exchange: str) -> Iterator[Heard]:
    """Yield a list that collects all messages to a topic exchange."""
    heard: Heard = []
    everything = Subscription("all", _PREFETCH, exchange, "#")
    with _consume(farm, everything, lambda body: heard.append((time.monotonic(), body))):
        yield heard
        time.sleep(_SETTLE_SECONDS)


def record(farm: RunningFarm, run_job: Callable[[], object]) -> list[Recording]:
    """Return what the only worker of each pool sends during `run_job`."""
    with listen(farm, farm.names.workers_exchange) as heard:
        run_job()
    began: dict[str, float] = {}
    messages: dict[str, Heard] = defaultdict(list)
    scripts: dict[str, dict[str, Script]] = defaultdict(dict)
    heartbeats: dict[str, WorkerStanding] = {}
    for at, body in heard:
        event = json.loads(body)
        data = event["data"]
        task_id = data.get("task_id")
        began.setdefault(task_id, at)
        if event["type"] in (WorkerSeen.TYPE, WorkerAlive.TYPE):
            is_full = event["type"] == WorkerSeen.TYPE
            beat = parse_stored(body, WorkerSeen) if is_full else parse_stored(body, WorkerAlive)
            heartbeats[data["pool"]] = beat.data
            continue
        messages[task_id].append((at - began[task_id], body))
        if event["type"] == TaskEnded.TYPE:
            scripts[data["pool"]][_name_of_end(data)] = Script(messages[task_id], data)
    return [Recording(scripts[pool], _with_description(farm, heartbeats[pool])) for pool in scripts]


def _with_description(farm: RunningFarm, heartbeat: WorkerStanding) -> WorkerStanding:
    stored = parse_stored(farm.store.get(keys.pool_description(heartbeat.pool)), PoolDescription)
    return heartbeat.model_copy(update={"description": stored.description})


def _name_of_end(end: dict[str, Any]) -> str:
    if end.get("inspection"):
        return _INSPECT
    report = end["outcome"]["report"]
    return _FINISH if report.get("finish_digest") else _name_of_candidate(report)


def _name_of_candidate(fields: dict[str, Any]) -> str:
    return json.dumps([fields["kernels"], fields["options"]], sort_keys=True)


class _Modules:
    """Stores copies of a real module under new digests, each signed with its pool's key."""

    def __init__(self, farm: RunningFarm, end: dict[str, Any]) -> None:
        store = self._store = farm.store
        digest = self._digest = end["outcome"]["archive_digest"]
        folder = Path(farm.environment["TINYMLAAS_KEYS"])
        self._signer = signing_key(folder, pool_builder(end["pool"])).signer
        self._fingerprint = self._signer.public_key.fingerprint
        self._archive = store.get(keys.module_archive(digest))
        self._images = [store.get(each.key) for each in store.list(keys.images_prefix(digest))]
        envelope = store.get(keys.module_envelope(digest, self._fingerprint))
        self._statement = dsse.parse(envelope.strip()).payload

    def store_copy(self, action: str) -> str:
        """Store the module of `action`, and return its digest."""
        archive = self._archive + action.encode()
        digest = sha256(archive)
        self._store.put(keys.module_archive(digest), archive)
        for image in self._images:
            self._store.put(keys.module_image(digest, sha256(image)), image)
        statement = self._statement.replace(self._digest.encode(), digest.encode())
        envelope = dsse.sign(PAYLOAD_TYPE, statement, self._signer)
        self._store.put_if_absent(keys.module_envelope(digest, self._fingerprint), envelope)
        return digest


class _Pool:
    """The stand-ins of one pool, each a thread. Tasks take `slowdown` times their recorded time."""

    def __init__(self, farm: RunningFarm, recording: Recording, publisher: Publisher) -> None:
        self.recording = recording
        self.slowdown = 1.0
        self.tasks = queue.SimpleQueue[bytes]()
        self.running: dict[str, dict[str, Any]] = {}  # each worker's task, empty while it is idle
        self._sender = FarmPublisher(publisher, farm.names, recording.heartbeat.pool)
        finish = recording.scripts.get(_FINISH)
        self._modules = _Modules(farm, finish.end) if finish else None
        self._is_described = recording.heartbeat.description is not None
        self._beat_at: dict[str, float] = {}
        self._threads: list[threading.Thread] = []
        self._stopped = threading.Event()

    def grow_to(self, count: int) -> None:
        for number in range(len(self.running), count):
            worker = f"{self.recording.heartbeat.pool}-stand-in-{number}"
            self._set_task(worker, {})
            self._threads.append(threading.Thread(target=self._serve, args=[worker], daemon=True))
            self._threads[-1].start()

    def stop(self) -> None:
        self._stopped.set()
        for _ in self._threads:
            self.tasks.put(b"")
        for thread in self._threads:
            thread.join()

    def answer_roll_call(self, body: bytes) -> None:
        if RollCalled.TYPE.encode() in body:
            known = parse_stored(body, RollCalled).data.known
            self._is_described = self.recording.heartbeat.description_digest in known
            for worker in list(self.running):
                self._send_heartbeat(worker)

    def _serve(self, worker: str) -> None:
        while not self._stopped.is_set():
            with contextlib.suppress(queue.Empty):
                if body := self.tasks.get(timeout=self._beat_if_due(worker)):
                    self._replay(worker, json.loads(json.loads(body)["args"][0])["data"])

    def _replay(self, worker: str, task: dict[str, Any]) -> None:
        began = time.monotonic()
        self._set_task(worker, task)
        work = task["work"]
        name = _name_of_candidate(work["job"]["task"]) if work["kind"] == "build" else work["kind"]
        script = self.recording.scripts[name]
        changes = self._make_digests(name, script.end, task)
        changes |= {script.end[field]: task[field] for field in ("action", "task_id")}
        changes[script.end["worker"]] = worker
        for seconds, recorded in script.messages:
            while (left := began + self.slowdown * seconds - time.monotonic()) > 0:
                if self._stopped.wait(min(left, self._beat_if_due(worker))):
                    return
            body = recorded
            for old, new in changes.items():
                body = body.replace(old.encode(), new.encode())
            if TaskProgressed.TYPE.encode() in body:
                self._sender.send_heartbeat(body)
            else:
                self._sender.send_task_outcome(body, lambda _: None)
        self.running[worker] = {}

    def _make_digests(self, name: str, end: dict[str, Any], task: dict[str, Any]) -> dict[str, str]:
        """Return the digests of this task's results, by those in the recorded `end`."""
        unique = sha256(task["action"].encode())
        if name == _INSPECT:
            source = task["work"]["model"]["digest"]
            inspection = end["inspection"]
            return {inspection["static_digest"]: unique, inspection["source_digest"]: source}
        if name == _FINISH and self._modules is not None:
            unique = self._modules.store_copy(task["action"])
        return {end["outcome"]["archive_digest"]: unique}

    def _set_task(self, worker: str, task: dict[str, Any]) -> None:
        self.running[worker] = task
        self._send_heartbeat(worker)

    def _beat_if_due(self, worker: str) -> float:
        """Send a heartbeat if one is due, and return the seconds until the next."""
        left = self._beat_at[worker] + _HEARTBEAT_SECONDS - time.monotonic()
        if left > 0:
            return left
        self._send_heartbeat(worker)
        return _HEARTBEAT_SECONDS

    def _send_heartbeat(self, worker: str) -> None:
        now = self._beat_at[worker] = time.monotonic()
        task = self.running[worker]
        changes = {"worker": worker, "action": task.get("action"), "task_id": task.get("task_id")}
        kind = WorkerAlive if self._is_described else WorkerSeen
        if kind is WorkerAlive:
            changes["description"] = None
        standing = self.recording.heartbeat.model_copy(update=changes)
        event = kind(id=f"{worker}-{now:.3f}", source="benchmark", data=standing)
        self._sender.send_heartbeat(event.to_json())


@dataclass(frozen=True)
class StandIns:
    """The stand-ins of all pools."""

    pools: list[_Pool]

    def grow_to(self, workers: int, jobs_per_second: float | None = None) -> None:
        """Have `workers` in all, divided among the pools by their shares of a job's time.

        Together they finish `jobs_per_second`. Without that, each is as fast as the real one was.
        """
        seconds_left = sum(pool.recording.seconds for pool in self.pools)
        for pool in sorted(self.pools, key=lambda each: each.recording.seconds):
            seconds = pool.recording.seconds
            count = max(1, round(workers * seconds / seconds_left))
            pool.slowdown = count / (jobs_per_second * seconds) if jobs_per_second else 1.0
            pool.grow_to(count)
            workers -= count
            seconds_left -= seconds

    def count_busy(self) -> int:
        """Return how many have a task."""
        return sum(bool(task) for pool in self.pools for task in list(pool.running.values()))


@contextlib.contextmanager
def stand_ins(
    farm: RunningFarm, recordings: list[Recording], publisher: Publisher
) -> Iterator[StandIns]:
    """Yield stand-ins on the recorded pools' queues. The real workers must have stopped."""
    pools = [_Pool(farm, recording, publisher) for recording in recordings]
    with contextlib.ExitStack() as stack:
        for pool in pools:
            name = pool.recording.heartbeat.pool
            tasks = Subscription(farm.names.pool_queue(name), _PREFETCH)
            calls = Subscription("calls", _PREFETCH, farm.names.kill_exchange, name)
            stack.enter_context(_consume(farm, tasks, pool.tasks.put))
            stack.enter_context(_consume(farm, calls, pool.answer_roll_call))
            stack.callback(pool.stop)
        yield StandIns(pools)
