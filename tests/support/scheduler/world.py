"""A farm in one thread with simulated time: broker, store and workers around the real core.

Events happen in order of time. The scheduler and workers may be killed at any moment, as the
contents of the broker and the store are kept outside them.
"""

from __future__ import annotations

import functools
import heapq
import itertools
from collections import Counter, deque
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from typing import Any

from tests.support.scheduler.facts import BOARD, compiler, inspection, quantisation, summary
from tests.support.scheduler.memory_ports import CountingMeter
from tinymlaas.contract.device import DeviceProfile
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import UnknownBoard
from tinymlaas.contract.job.client_messages import CompileRequested, JobEnd, JobEnded
from tinymlaas.contract.job.delivery import AckToken, Delivery
from tinymlaas.contract.job.jobs import Outcome
from tinymlaas.contract.job.order import CompileOrder, Payload
from tinymlaas.contract.job.pool_messages import (
    PREPARE_POOL,
    BuildTask,
    JudgeTask,
    NamedTask,
    PoolDescription,
    PoolTask,
    QuantiseTask,
    TaskEnd,
    TaskKilled,
    TaskSent,
    TaskStanding,
    TaskStatus,
    WorkerStanding,
    make_copy_id,
)
from tinymlaas.contract.module.board_times import BoardTime
from tinymlaas.contract.module.compiler import CompilerDescription
from tinymlaas.contract.results.history import RaceRecord
from tinymlaas.contract.results.quantisation import QuantisationOutcome
from tinymlaas.contract.results.report import CandidateReport, CandidateStatus
from tinymlaas.contract.tensors import DType
from tinymlaas.contract.wire import MAX_TRUSTED_BYTES, parse
from tinymlaas.scheduler import effects as do
from tinymlaas.scheduler.core import Core
from tinymlaas.scheduler.jobs.admission import Policy
from tinymlaas.scheduler.ports import OrderFacts, Unreachable

START = datetime(2026, 1, 1, tzinfo=UTC)
SERVICE = "service-1"
MODEL = inspection(summary(Relu=DType.FLOAT32))


@functools.cache
def board(name: str) -> DeviceProfile:
    if name != "board":
        raise UnknownBoard(f"no board is called '{name}'")
    return DeviceProfile(
        name=name,
        title=name,
        vendor="v",
        mcu="m",
        datasheet="https://x",
        core=BOARD.core,
        memory=BOARD.memory,
    )


def request(tenant: str, job_id: str, model: str = "m", **changes: Any) -> CompileRequested:
    order = {"tenant": tenant, "model": Payload.of(model.encode(), tenant), "board": "board"}
    data = CompileOrder.model_validate(order | changes)
    return CompileRequested(id=job_id, source="test", data=data)


@dataclass
class Worker:
    pool: str
    name: str
    task: PoolTask | None = None
    deliveries: int = 0
    life: int = 0
    service: str = SERVICE
    waits_for: str | None = None


@dataclass
class World:
    """The simulated farm. `seconds_of` returns the duration of a task, and `deadly` tasks kill
    their worker. `quantised` sets how quantising fails.
    """

    policy: Policy = field(default_factory=Policy)
    pools: dict[str, int] = field(default_factory=lambda: {"cc": 1})
    seconds_of: Callable[[PoolTask], float] = lambda task: 1.0
    deadly: Callable[[PoolTask], bool] = lambda task: False
    stage: str = "compiling"
    inspected: bool = True
    quantised: dict[str, Any] = field(default_factory=dict)
    rounded: QuantisationOutcome | None = None
    rounding_crashes: bool = False
    judged: dict[str, Any] = field(default_factory=lambda: {"accuracy": 0.95})
    compared: dict[str, Any] = field(default_factory=lambda: {"compared_samples": 7})
    described: Callable[[str], CompilerDescription] = compiler
    named_result: str | None = None  # the JSON of a `NamedTask`; None fails it, as 0.7 does

    def __post_init__(self) -> None:
        self.now = 0.0
        self.away = Unreachable()
        self.meter = CountingMeter()
        self._agenda: list[tuple[float, int, Callable[[], None]]] = []
        self._order = itertools.count()
        self.unacked: dict[int, Delivery] = {}
        self.dead: list[tuple[Delivery, str]] = []
        self.queues: dict[str, deque[tuple[PoolTask, int]]] = {}
        self.records: dict[do.JobKey, JobEnded] = {}
        self.outcomes: dict[str, Outcome] = {}
        self.board_times: dict[str, BoardTime] = {}
        self.told: dict[str, PoolDescription] = {}
        self.logs: dict[str, bytes] = {}
        self.races: list[tuple[str, RaceRecord]] = []
        self.files: set[tuple[str, int]] = set()
        self.events: list[JobEnded] = []
        self.replies: list[tuple[str, Any]] = []
        self.compiled: Counter[str] = Counter()
        self.recompiled: list[str] = []
        self.started: list[tuple[float, str, PoolTask]] = []
        self.answers: list[tuple[str, bytes]] = []
        self.saved_cancellations: list[bytes] = []
        self.epoch = 0
        self._tag = itertools.count(1)
        self.inspections: set[str] = set()
        self._standby: Core | None = None
        self._start_farm()

    def _start_farm(self) -> None:
        names = dict.fromkeys([*self.pools, PREPARE_POOL])
        self.workers = [
            Worker(pool, f"{pool}-{n}") for pool in names for n in range(self.pools.get(pool, 1))
        ]
        self.kill_scheduler()

    # Time

    def seconds(self) -> float:
        return self.now

    def utc(self) -> datetime:
        return START + timedelta(seconds=self.now)

    def at(self, seconds: float, what: Callable[[], None]) -> None:
        heapq.heappush(self._agenda, (seconds, next(self._order), what))

    def run(self, until: float = 1e6) -> None:
        """Let time pass until nothing is left to do, or until `until`."""
        while True:
            self.settle()
            if not self._agenda or self._agenda[0][0] > until or not self.unfinished():
                break
            self.now, _, what = heapq.heappop(self._agenda)
            what()
        self.now = max(self.now, min(until, self.now))

    def beats(self, until: int, every: int = 3) -> None:
        """Schedule heartbeats and ticks until then."""
        for second in range(1, until, every):
            self.at(self.now + second, self.beat)

    def beat(self) -> None:
        """Let every worker send a heartbeat."""
        for worker in self.workers:
            self._hello(worker)
        self.core.tick(self.away)

    def unfinished(self) -> bool:
        return bool(self.unacked or any(self.queues.values()) or any(w.task for w in self.workers))

    # Scheduler

    def kill_scheduler(self) -> None:
        """Replace the scheduler by a new one. The broker delivers unacknowledged messages again."""
        self._activate(self._scheduler())

    def change_schedulers(self) -> None:
        """Let the standby scheduler take over. The other one goes on without knowing."""
        deposed = self.core
        awake = self._standby or self._scheduler()
        awake.tick()
        awake.drain_effects()  # it has lost its connection
        self._standby = deposed
        self._activate(awake)

    def _scheduler(self) -> Core:
        policy = replace(self.policy, settle_seconds=0.0)
        return Core(policy, self, board, [*self.pools, PREPARE_POOL], SERVICE, self.meter)

    def _activate(self, core: Core) -> None:
        self.epoch += 1
        self.core = core
        self.queues.clear()
        self.core.on_activated(self.saved_cancellations)
        for tag, old in list(self.unacked.items()):
            again = Delivery(
                AckToken("requests", self.epoch, tag), old.body, old.reply_to, earlier=1
            )
            self.unacked[tag] = again
            self.core.on_compile_request(again)
        for worker in self.workers:
            self._hello(worker)

    def submit(self, message: CompileRequested | bytes, reply_to: str | None = None) -> None:
        body = message if isinstance(message, bytes) else message.to_json()
        tag = next(self._tag)
        delivery = Delivery(AckToken("requests", self.epoch, tag), body, reply_to)
        self.unacked[tag] = delivery
        self.core.on_compile_request(delivery)

    def settle(self) -> None:
        while effects := self.core.drain_effects():
            for effect in effects:
                self._do(effect)

    def _do(self, effect: do.Effect) -> None:
        core = self.core
        match effect:
            case do.Ack(token):
                if token.epoch == self.epoch:
                    self.unacked.pop(token.tag, None)
            case do.SaveCancellation(token, body):
                self.saved_cancellations.append(body)
                if token is not None:
                    self._do(do.Ack(token))
            case do.DeadLetter(token, reason):
                self.dead.append((self.unacked.pop(token.tag), reason))
            case do.Refuse(token, reply, event):
                self.replies.append((reply.queue, event))
                self.unacked.pop(token.tag)
            case do.ReplyBusy(token, reply, event, _):
                self.replies.append((reply.queue if reply else "topic", event))
                self.unacked.pop(token.tag)
            case do.ReadJobRecord(token, key, _):
                core.reconsider_request(token, self.records.get(key))
            case do.StoreFiles(key, files):
                self.files |= {(key[0], hash(data)) for data in files}
                core.on_files_stored(key)
            case do.ReadOrderFacts(key, _):
                found = MODEL if self.inspected or key in self.inspections else None
                record = None if found else self.records.get(key)
                core.on_order_facts_read(key, OrderFacts(record, (), self._of(effect, found)))
            case do.ReadOutcomes(key, actions, wanted, judged):
                known = {a: self.outcomes[a] for a in actions if a in self.outcomes}
                told = self.records.get(key) if judged or len(known) < len(actions) else None
                if told is not None and not effect.outdated(told):
                    core.on_job_record_read(key, told)
                else:
                    core.on_stored_outcomes_read(
                        key, known, [r for c, r in self.races if c == wanted]
                    )
            case do.ReadBoardTimes(key, _, modules, conditions):
                kept = (self.board_times.get(module) for module in modules)
                found = {
                    module: each
                    for module, each in zip(modules, kept, strict=True)
                    if each and each.clock_hz in [known.clock_hz for known in conditions]
                }
                core.on_times_read(key, found)
            case do.StoreRaceRecord(_, where, record):
                self.races.append((where, record))
            case do.WakePool(pool, body):
                if not self.queues.get(pool):
                    self._do(do.SendTask(pool, body))
            case do.SendTask(pool, body):
                task = parse(body, TaskSent, MAX_TRUSTED_BYTES).data
                self.queues.setdefault(pool, deque()).append((task, 0))
                self.dispatch()
            case do.KillTask(pool, body):
                self._kill(pool, parse(body, TaskKilled).data.task_id)
            case do.PurgePool(pool):
                self.queues.pop(pool, None)
            case do.PollWorkers(pool, _):
                for worker in self.workers:
                    if worker.pool == pool:
                        self._hello(worker)
            case do.StorePool(told):
                self.told[told.pool] = told
            case do.ReadPools(pools):
                core.on_stored_pools_read(
                    [told for pool, told in self.told.items() if pool in pools]
                )
            case do.SendAnswer(reply, body):
                self.answers.append((reply.queue, body))
            case do.PublishStatus(event, reply):
                self.replies.append((reply.queue if reply else "topic", event))
            case do.SaveFinalRecord(key, event, replies, log):
                if log is not None:
                    self.logs[sha256(log)] = log
                kept = self.records.setdefault(key, event)
                if effect.outdated(kept):
                    kept = self.records[key] = event
                if core.on_job_record_saved(key, kept):
                    self.events.append(kept)
                    self.replies += [(reply.queue, kept) for reply in replies]
                    core.on_finished(key, kept.data.state)

    def _of(self, look: do.ReadOrderFacts, found: Any) -> Any:
        """Return an inspection of the model that a task is about."""
        return found and found.model_copy(update={"source_digest": look.order.model.digest})

    # Workers

    def _hello(self, worker: Worker, leaving: bool = False) -> None:
        task = worker.task
        described = self.described(worker.pool) if worker.pool != PREPARE_POOL else None
        self.core.on_heartbeat(
            WorkerStanding(
                pool=worker.pool,
                worker=worker.name,
                service=worker.service,
                description=described,
                action=task.action if task else None,
                task_id=task.task_id if task else None,
                leaving=leaving,
                waits_for=worker.waits_for,
            )
        )

    def dispatch(self) -> None:
        for worker in self.workers:
            queue = self.queues.get(worker.pool)
            if worker.task is None and queue:
                worker.task, before = queue.popleft()
                worker.deliveries = before + 1
                self._start(worker)

    def _start(self, worker: Worker) -> None:
        task = worker.task
        assert task is not None
        stored = self.outcomes.get(task.action)
        if stored is not None:
            self.end(worker, TaskStatus.DONE, outcome=stored, cached=True)
            return
        if worker.deliveries > (1 if task.suspect else 2):
            self.end(worker, TaskStatus.SUSPECT)
            return
        self.core.on_task_progress(
            TaskStanding(
                task_id=task.task_id,
                action=task.action,
                pool=task.pool,
                worker=worker.name,
                attempt=worker.deliveries,
                stage=self.stage,
                line="at work",
                tail="begun\nat work",
            )
        )
        self.started.append((self.now, worker.name, task))
        life = worker.life
        done = self.now + self.seconds_of(task)
        if self.deadly(task):
            self.at(done, lambda: worker.life == life and self.kill_worker(worker))
        else:
            self.at(done, lambda: worker.life == life and self._done(worker))

    def kill_worker(self, worker: Worker) -> None:
        """Kill a worker. The broker delivers its task again, and a new worker starts."""
        task, worker.task = worker.task, None
        worker.life += 1
        worker.name = f"{worker.pool}-{next(self._order)}"
        if task is not None:
            self.queues.setdefault(worker.pool, deque()).appendleft((task, worker.deliveries))
        self.dispatch()

    def _kill(self, pool: str, task_id: str) -> None:
        for worker in self.workers:
            if worker.task and make_copy_id(worker.task.task_id, worker.name) == task_id:
                worker.task = None
                worker.life += 1
                self._hello(worker)
            if worker.pool == pool and worker.task and worker.task.task_id == task_id:
                self.end(worker, TaskStatus.KILLED)
                return
        queue = self.queues.get(pool, deque())
        for entry in [entry for entry in queue if entry[0].task_id == task_id]:
            queue.remove(entry)
            self._ended(entry[0], "nobody", TaskStatus.KILLED)

    def _done(self, worker: Worker) -> None:
        task = worker.task
        assert task is not None
        if isinstance(task.work, BuildTask):
            self.compiled[task.action] += 1
            digest = task.work.job.action_digest  # also for a build that has kept its limits
            if digest in self.outcomes:
                self.recompiled.append(digest)
            outcome = self.outcomes.setdefault(digest, built(task))
            self.end(worker, TaskStatus.DONE, outcome=outcome, seconds=self.seconds_of(task))
        elif isinstance(task.work, JudgeTask):
            self.end(worker, TaskStatus.DONE, **self.judged)
        elif isinstance(task.work, QuantiseTask) and task.work.int8_weights:
            if self.rounding_crashes:
                self.end(worker, TaskStatus.FAILED, reasons=("it crashed",))
            elif self.rounded is None:  # as for a model without a large layer
                self.end(worker, TaskStatus.FAILED, refused=True, reasons=("no layer suits",))
            else:
                self.end(worker, TaskStatus.DONE, quantisation=self.rounded)
        elif isinstance(task.work, QuantiseTask):
            digest = sha256(task.work.model.digest.encode())
            done = QuantisationOutcome(model_digest=digest, report=quantisation(0.03))
            self.end(worker, TaskStatus.DONE, **(self.quantised or {"quantisation": done}))
        elif isinstance(task.work, NamedTask) and self.named_result is None:
            self.end(worker, TaskStatus.FAILED, reasons=(f"cannot do {task.work.name!r}",))
        elif isinstance(task.work, NamedTask):
            self.end(worker, TaskStatus.DONE, result=self.named_result)
        elif task.work.compare_on:
            self.end(worker, TaskStatus.DONE, **self.compared)
        else:
            digest = task.work.model.digest
            found = MODEL.model_copy(update={"source_digest": digest})
            self.end(worker, TaskStatus.DONE, inspection=found)

    def end(self, worker: Worker, status: TaskStatus, **facts: Any) -> None:
        task, worker.task = worker.task, None
        worker.life += 1
        assert task is not None
        self._ended(task, worker.name, status, **facts)
        self.dispatch()

    def _ended(self, task: PoolTask, worker: str, status: TaskStatus, **facts: Any) -> None:
        self.core.on_task_ended(
            TaskEnd(
                task_id=task.task_id,
                action=task.action,
                pool=task.pool,
                worker=worker,
                status=status,
                **facts,
            )
        )


def built(task: PoolTask) -> Outcome:
    assert isinstance(task.work, BuildTask)
    report = CandidateReport(
        compiler=task.work.job.compiler,
        kernels=task.work.job.task.kernels,
        options=task.work.job.task.options,
        status=CandidateStatus.VERIFIED,
        action_digest=task.work.job.action_digest,
        module_digest="e" * 64,
        instructions=5,
        flash_bytes=5,
        ram_bytes=5,
        bit_exact=True,
    )
    return Outcome(report=report, archive_digest="e" * 64)


def ended(world: World) -> tuple[JobEnd, tuple[CandidateReport, ...]]:
    """Run the only job to its end, check that nothing is left, and return the job and its
    candidates.
    """
    world.run()
    (event,) = world.events
    assert not world.unacked
    assert len(world.core.actions) == 0
    return event.data, event.data.result.candidates if event.data.result else ()


CONTROL = AckToken("control", 1, 7)
