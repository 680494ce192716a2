"""Stands in for many workers of one pool, by repeating the messages of a real one."""

from __future__ import annotations

import contextlib
import json
import queue
import random
import time
from collections import defaultdict, deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any

from tests.support.farm import RunningFarm
from tinymlaas.broker.consumer import Consumer, Subscription
from tinymlaas.broker.farm_publisher import FarmPublisher
from tinymlaas.broker.publisher import Publisher
from tinymlaas.contract.job.delivery import Delivery
from tinymlaas.contract.job.pool_messages import TaskEnded
from tinymlaas.workers.tasks.pool_worker import HeartbeatTiming

_PREFETCH = 1000
_ENDED = TaskEnded.TYPE.encode()
_SETTLE_SECONDS = 2.0
_BUSY_SHARE = 0.9  # below it no task advances: a scheduler that lags would leave most workers idle


@dataclass(frozen=True)
class Script:
    """The messages about one task, with the action and the task's id that they name."""

    action: str
    task_id: str
    messages: list[bytes]


@dataclass(frozen=True)
class Recording:
    """What the real `worker` of `pool` has sent for one job, and its heartbeat when `idle`.

    `builds` are by candidate, and `finish` is the job's last task.
    """

    pool: str
    worker: str
    idle: bytes
    builds: dict[str, Script]
    finish: Script


@contextlib.contextmanager
def _consume(farm: RunningFarm, wanted: Subscription) -> Iterator[queue.SimpleQueue[bytes]]:
    consumer = Consumer(farm.amqp_url, "benchmark", [wanted])
    bodies = queue.SimpleQueue[bytes]()

    def take(delivery: Delivery) -> None:
        bodies.put(delivery.body)
        consumer.ack(delivery.token)

    consumer.start(take)
    with contextlib.closing(consumer):
        if not consumer.await_ready(30):
            raise TimeoutError("RabbitMQ was not reached within 30 s")
        yield bodies


def record(farm: RunningFarm, pool: str, run_job: Callable[[], None]) -> Recording:
    """Return what the only worker of `pool` sends during `run_job`."""
    with _consume(farm, Subscription("all", _PREFETCH, farm.names.workers_exchange, "#")) as heard:
        run_job()
        time.sleep(_SETTLE_SECONDS)  # for the heartbeat after the last task
    by_task: dict[str | None, list[bytes]] = defaultdict(list)
    ended: list[tuple[str, Script]] = []
    while not heard.empty():
        data = json.loads(body := heard.get())["data"]
        if data["pool"] != pool:
            continue
        by_task[task_id := data.get("task_id")].append(body)
        if _ENDED in body:
            script = Script(data["action"], task_id, by_task.pop(task_id))
            ended.append((_candidate(data["outcome"]["report"]), script))
    idle = by_task[None][-1]
    return Recording(pool, json.loads(idle)["data"]["worker"], idle, dict(ended[:-1]), ended[-1][1])


def _candidate(fields: dict[str, Any]) -> str:
    return json.dumps([fields["kernels"], fields["options"]], sort_keys=True)


@dataclass
class _StandIn:
    name: str
    heartbeat: bytes
    beat_at: float = 0.0
    messages: deque[bytes] = field(default_factory=deque)


class StandIns:
    """Workers that build and store nothing. Each `step` sends the next message of one of them."""

    def __init__(
        self, recording: Recording, tasks: queue.SimpleQueue[bytes], sender: FarmPublisher
    ) -> None:
        """Start with no worker. `tasks` are the messages of the pool's queue."""
        self._recording, self._tasks, self._sender = recording, tasks, sender
        self._idle: list[_StandIn] = []
        self._random = random.Random(0)
        self._checked_at = 0.0
        self.busy: list[_StandIn] = []

    def grow_to(self, count: int) -> None:
        """Add workers until there are `count`."""
        for number in range(len(self._idle) + len(self.busy), count):
            name = f"stand-in-{number}"
            self._idle.append(_StandIn(name, self._renamed(self._recording.idle, name)))

    def step(self) -> None:
        """Take waiting tasks, send the heartbeats that are due, and advance one task."""
        while self._idle and not self._tasks.empty():
            self.busy.append(self._idle.pop())
            self._begin(self.busy[-1], json.loads(json.loads(self._tasks.get())["args"][0])["data"])
        if (now := time.monotonic()) - self._checked_at > 0.1:
            self._checked_at = now
            for worker in (*self._idle, *self.busy):
                if now - worker.beat_at > HeartbeatTiming().heartbeat_seconds:
                    self._send(worker, worker.heartbeat)
        if self.busy and len(self.busy) >= int(_BUSY_SHARE * (len(self.busy) + len(self._idle))):
            worker = self._random.choice(self.busy)
            self._send(worker, worker.messages.popleft())
            if not worker.messages:
                worker.heartbeat = self._renamed(self._recording.idle, worker.name)
                self._send(worker, worker.heartbeat)
                self.busy.remove(worker)
                self._idle.append(worker)

    def _begin(self, worker: _StandIn, task: dict[str, Any]) -> None:
        work, recording = task["work"], self._recording
        is_build = work["kind"] == "build"
        script = recording.builds[_candidate(work["job"]["task"])] if is_build else recording.finish
        for body in script.messages:
            message = body.replace(script.action.encode(), task["action"].encode())
            message = message.replace(script.task_id.encode(), task["task_id"].encode())
            worker.messages.append(self._renamed(message, worker.name))
        worker.heartbeat = worker.messages.popleft()
        self._send(worker, worker.heartbeat)

    def _renamed(self, body: bytes, name: str) -> bytes:
        return body.replace(self._recording.worker.encode(), name.encode())

    def _send(self, worker: _StandIn, body: bytes) -> None:
        if body is worker.heartbeat:
            worker.beat_at = time.monotonic()
        if _ENDED in body:
            self._sender.send_task_outcome(body, lambda _: None)
        else:
            self._sender.send_heartbeat(body)


@contextlib.contextmanager
def stand_ins(farm: RunningFarm, recording: Recording, publisher: Publisher) -> Iterator[StandIns]:
    """Yield stand-ins on the pool's queue. Its real workers must have stopped."""
    with _consume(farm, Subscription(farm.names.pool_queue(recording.pool), _PREFETCH)) as tasks:
        yield StandIns(recording, tasks, FarmPublisher(publisher, farm.names, recording.pool))
