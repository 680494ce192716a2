"""Wires the product's parts into processes, as `farm.scheduler` and `farm.worker_process` do."""

from __future__ import annotations

import json
from functools import cache, partial
from typing import TYPE_CHECKING

from tests.unit.scheduler.simulation.compilers import SimulatedCompiler
from tests.unit.scheduler.simulation.finishers import SimulatedFinisherQueue
from tests.unit.scheduler.simulation.links import Consumer, Link, Publisher
from tests.unit.scheduler.simulation.rabbitmq import NAMES
from tests.unit.scheduler.simulation.s3 import StoreClient
from tests.unit.scheduler.simulation.schedule import POOLS, role_of
from tests.unit.scheduler.simulation.threads import Process, Queue, capture, sleep, start_call
from tests.unit.scheduler.world import board
from tinymlaas.broker.consumer import Subscription
from tinymlaas.broker.errors import BrokerUnavailable
from tinymlaas.broker.farm_publisher import FarmPublisher
from tinymlaas.broker.health import PATIENT
from tinymlaas.broker.scheduler_peers import SchedulerPeers
from tinymlaas.broker.scheduler_source import SchedulerSource
from tinymlaas.broker.subscriptions import for_kills
from tinymlaas.contract.job.delivery import Delivery
from tinymlaas.contract.job.pool_messages import PREPARE_POOL, PoolTask
from tinymlaas.farm.health import BrokerState, ProcessHealth
from tinymlaas.farm.outbox import BrokerOutbox
from tinymlaas.farm.scheduler import message_kinds_by_queue
from tinymlaas.farm.self_checks import list_job_folders
from tinymlaas.scheduler.core import Core
from tinymlaas.scheduler.ports import Unreachable
from tinymlaas.scheduler.runtime.finisher import StoreWriter
from tinymlaas.scheduler.runtime.service import Ports, Service
from tinymlaas.scheduler.runtime.store import FarmStore
from tinymlaas.storage import rights
from tinymlaas.storage.health import ProbeEnded, StoreHealth
from tinymlaas.storage.observed import failure_kind
from tinymlaas.workers.tasks.pool_worker import WorkerIdentity

if TYPE_CHECKING:
    from tests.unit.scheduler.simulation.faulty_world import FaultyWorld

_HEARTBEAT_SECONDS = 5.0
_RIGHTS = {
    "scheduler": rights.scheduler_rights(),
    "prepare": rights.for_prepare_pool(),
    "cc": rights.worker_rights("cc"),
}
_make_broker_state = cache(BrokerState)  # there are few values, and thousands of ticks


class FarmProcess(Process):
    """What schedulers and workers share. Setting `is_stopping` is like SIGTERM."""

    def __init__(self, world: FaultyWorld, slot: str, release: str) -> None:
        super().__init__(world, slot)
        self.role = role_of(slot)
        self.release = release
        self.is_stopping = False
        self.has_started = False
        self.building: PoolTask | None = None
        self.store = StoreClient(self)
        store_health = StoreHealth(self._start_probe, self._report_store, world.seconds)
        self.health = ProcessHealth(store_health, self._read_broker, self.role, world.seconds)
        self.open_links: list[Link] = []
        self.repeat(PATIENT.tick, self._tick_links)
        self.spawn(self._main)

    def _tick_links(self) -> None:
        for link in list(self.open_links):
            link.tick()

    def _main(self) -> None:
        self.publisher = Publisher()
        self.publisher.open()
        self.sender = FarmPublisher(self.publisher, NAMES, self.role)
        while capture(lambda: self.store.list("pools/")).exception() or not self.publisher.is_ready:
            sleep(0.5)
        if not self.is_stopping:
            self.world.note(f"{self.name} starts with {self.release}")
            self.has_started = True
            self.store.attempts.on_doubt = self.health.store.request_probe
            self.repeat(1.0, self.health.tick)
            self._run()
        self.kill()

    def _start_probe(self, on_end: ProbeEnded, with_folders: bool) -> None:
        folders = list_job_folders(_RIGHTS[self.role]) if with_folders else []
        probe = partial(self.store.probe, folders)
        self.spawn(lambda: on_end(failure_kind(capture(probe).exception())))

    def _read_broker(self) -> BrokerState:
        links = self.list_needed_links()
        ready = [link.is_ready for link in links]
        return _make_broker_state(
            is_connected=all(ready),
            is_partly_connected=any(ready),
            lacks_majority=any(link.lacks_majority for link in links),
            alarm=self.publisher.alarm,
        )

    def _run(self) -> None:
        raise NotImplementedError

    def _report_store(self, has_store: bool) -> None:
        raise NotImplementedError

    def list_needed_links(self) -> list[Link]:
        raise NotImplementedError


class SchedulerProcess(FarmProcess):
    """A scheduler, active or standby. `finished_work` counts what it has done for another."""

    finished_work = 0

    def _run(self) -> None:
        world = self.world
        self.source = SchedulerSource("", self.publisher, pools=POOLS, on_inactive=self._deactivate)
        self._peers = SchedulerPeers("", NAMES, self.publisher, self.name)
        self._peers.start(self.health.store.on_peer_report)
        self.core = Core(world.policy, world, board, POOLS, self.release, world.meter)
        watched = self.health.store.wrap_store(self.store, lambda *_: None)
        self._writer = StoreWriter(watched)
        finishers = SimulatedFinisherQueue(self._finish, lambda: not self.source.has_lock)
        if world.schedule.has_finishers:
            finishers.open()
        finish = partial(self._writer.delegate_or_perform, finishers.delegate)
        store = FarmStore(watched, world.seconds, finish=finish)
        ports = Ports(
            source=self.source,
            roles=message_kinds_by_queue(NAMES),
            pools=self.sender,
            events=self.sender,
            store=store,
            clock=world,
            memory=store.cache_only_view(),
            away=self._find_unreachable,
            purge_pool=self.sender.purge,
        )
        self._service = Service(self.core, ports)
        loop = start_call(self._service.run)
        self.repeat(_HEARTBEAT_SECONDS, self.sender.probe_for_alarm)
        while not loop.wait(1.0):
            self.source.set_suspended(not self.health.may_hold_lock)
            finishers.set_suspended(not (self.health.may_take_work or self.source.has_lock))
            if self.is_stopping:
                self._service.stop()
        loop.get().result()

    def _finish(self, work: bytes) -> bytes:
        receipt = self._writer.perform_encoded(work)
        self.finished_work += 1
        return receipt

    def _deactivate(self) -> None:
        self._service.deactivate()

    def _find_unreachable(self) -> Unreachable:
        is_connected = self.publisher.is_ready and self.source.is_ready
        broker = self.publisher.alarm or (None if is_connected else "RabbitMQ")
        return Unreachable(store=self.health.store.describe_outage(), broker=broker)

    def _report_store(self, has_store: bool) -> None:
        self._peers.report(has_store)

    def list_needed_links(self) -> list[Link]:
        links = [self.publisher]
        if self.source.has_lock:
            links += self.source.links.values()
        if self.health.store.needs_peer:
            links.append(self._peers.link)
        return links


class WorkerProcess(FarmProcess):
    """A worker. `tasks` is its consumer, while it takes tasks."""

    tasks: Consumer | None = None
    _is_draining = False

    def _run(self) -> None:
        world = self.world
        description = None if self.role == PREPARE_POOL else world.described(self.role)
        identity = WorkerIdentity(self.role, self.name, self.release, description)
        outbox = BrokerOutbox(self.sender, lambda: self.is_stopping)
        self._worker = SimulatedCompiler(
            identity, self.store, outbox, store_health=self.health.store
        )
        self._kills = Consumer("", "kills", [for_kills(self.role, NAMES)])
        self._kills.start(self._on_control_message, active=self._worker.forget_roll_call)
        self.repeat(_HEARTBEAT_SECONDS, self._worker.send_heartbeat)
        self.repeat(1.0, self._tick)
        self._take_tasks_while_able()
        self._worker.announce_leaving()

    def _tick(self) -> None:
        if self.is_stopping and not self._is_draining:
            self._is_draining = True
            self._worker.announce_leaving()
        self._worker.on_broker_checked(self.world.now, is_connected=self.health.reaches_broker)

    def _take_tasks_while_able(self) -> None:
        while not self.is_stopping:
            if self.health.may_take_work:
                self._worker.send_heartbeat()
                self._consume_tasks()
                self._worker.send_heartbeat()
            sleep(1.0)

    def _consume_tasks(self) -> None:
        # As in dramatiq, a new connection fetches a task even while the last one still runs.
        fetched = Queue()
        self.tasks = Consumer("", "tasks", [Subscription(NAMES.pool_queue(self.role), 1)])
        self.tasks.start(fetched.put)
        while self.health.may_take_work and not self.is_stopping:
            if fetched.wait(1.0):
                self._run_task(fetched.get())
        self.tasks.close()
        self.tasks = None

    def _run_task(self, delivery: Delivery) -> None:
        (body,) = json.loads(delivery.body)["args"]
        try:
            end = self._worker.handle(body.encode(), delivery.earlier + 1)
        except BrokerUnavailable:  # dramatiq makes it a dead letter
            self.world.note(f"{self.name} cannot send a result")
        else:
            self.world.properties.on_task_end(end)
        while not (self.is_stopping or self.publisher.is_ready):
            sleep(1.0)
        self.tasks.ack(delivery.token)

    def _on_control_message(self, delivery: Delivery) -> None:
        self._worker.handle_control_message(delivery.body)
        self._kills.ack(delivery.token)

    def _report_store(self, has_store: bool) -> None:
        self._worker.send_heartbeat(has_probed_store=has_store)

    def list_needed_links(self) -> list[Link]:
        return [self.publisher, self._kills]
