"""Extends `World` by whole processes, and by links between them that fail as a schedule says."""

from __future__ import annotations

import json
import math
import random
from functools import partial

from tests.unit.scheduler.simulation.clients import Client
from tests.unit.scheduler.simulation.links import Consumer
from tests.unit.scheduler.simulation.processes import FarmProcess, SchedulerProcess, WorkerProcess
from tests.unit.scheduler.simulation.properties import Properties
from tests.unit.scheduler.simulation.rabbitmq import NAMES, Broker, Connection
from tests.unit.scheduler.simulation.schedule import (
    EVERYBODY,
    POOLS,
    Fault,
    Kind,
    Schedule,
    role_of,
)
from tests.unit.scheduler.simulation.threads import replace_system
from tests.unit.scheduler.world import SERVICE, World
from tinymlaas.broker.publisher import Message
from tinymlaas.storage.memory import MemoryStore

_NEXT_RELEASE = "service-2"
_MAX_SECONDS = 3000.0
_RESET_SECONDS = 0.2
_QUIET_SECONDS = 15  # longer than any late message or write
_STOPPING = (Kind.KILL, Kind.UPGRADE, Kind.SLEEP)
_TRACE_LINES = 40


class FaultyWorld(World):
    """Plays one schedule.

    Attributes:
        faults: The faults that are in effect.
        can_work: Whether they leave the broker a majority, and each role a healthy process.
        silenced: The processes that a fault has killed, frozen or kept from the broker.
    """

    def __init__(self, schedule: Schedule) -> None:
        self.schedule = schedule
        self.rng = random.Random(f"world {schedule.seed}")
        self.trace: list[str] = []
        self.faults: list[Fault] = []
        self.can_work = True
        self.silenced: set[str] = set()
        self.store = MemoryStore()
        self.processes: list[FarmProcess] = []
        self._releases = dict.fromkeys(schedule.processes, SERVICE)
        self._sleeping: set[str] = set()
        self._quiet_seconds = 0
        super().__init__()

    def _start_farm(self) -> None:
        self.broker = Broker(self, self._on_event)
        self.properties = Properties(self)
        self.clients = [Client(self, job) for job in self.schedule.jobs]
        for slot in self.schedule.processes:
            self.at(0.5 if slot == "scheduler-1" else 0.0, partial(self._start_process, slot))
        for fault in self.schedule.faults:
            self.at(fault.at, partial(self._begin_fault, fault))
        self.at(1.0, self.beat)

    def play(self) -> None:
        """Run until the farm is at rest. An exception gets the seed and a trace as a note."""
        with replace_system(self, Consumer):
            try:
                self.run(until=_MAX_SECONDS)
                waiting = [each.job.job_id for each in self.clients if not each.is_finished]
                assert not waiting, f"jobs never end: {waiting}"
                assert not self.unfinished(), f"no rest: {list(self.properties.find_leftovers())}"
                for client in self.clients:
                    client.check_stored_result()
            except Exception as error:
                lines = [f"seed {self.schedule.seed}, at {self.now:.2f} s"]
                lines += map(_describe, self.schedule.faults)
                error.add_note("\n".join([*lines, *self.trace[-_TRACE_LINES:]]))
                raise
            finally:
                length = len(self.trace)
                for process in self.processes:
                    process.free_threads()
                del self.trace[length:]

    def settle(self) -> None:
        """Do nothing: each scheduler's own loop carries out its effects."""

    def unfinished(self) -> bool:
        return self._quiet_seconds < _QUIET_SECONDS

    def beat(self) -> None:
        self.at(self.now + 1, self.beat)
        self.broker.tick()
        self._replace_processes()
        self.properties.check()
        is_over = all(client.is_finished for client in self.clients)
        if not is_over or any(fault.at >= self.now for fault in self.schedule.faults):
            return
        is_clean = not any(self.properties.find_leftovers())
        for fault in list(self.faults):
            if fault.seconds == math.inf or is_clean:
                self._end_fault(fault)
        self._quiet_seconds = self._quiet_seconds + 1 if is_clean else 0

    def next_number(self) -> int:
        return next(self._tag)

    def fail(self, text: str) -> None:
        """End the run from one of the product's threads, which might catch an exception."""

        def stop() -> None:
            raise AssertionError(text)

        self.at(self.now, stop)

    def note(self, text: str) -> None:
        self.trace.append(f"{self.now:8.2f} {text}")

    # Clients

    def find_client(self, model: str) -> Client:
        return next(each for each in self.clients if each.job.model == model)

    def on_delivery(self, connection: Connection, message: Message) -> None:
        if message.exchange == NAMES.requests:
            for client in self.clients:
                client.on_delivery(connection, message.body)

    def _on_event(self, message: Message) -> None:
        _, job_id, state = message.key.split(".")
        if state not in ("queued", "planning", "compiling"):
            client = next(each for each in self.clients if each.job.job_id == job_id)
            if client.on_end(json.loads(message.body)):
                self.properties.on_job_end()

    # Processes

    def list_running(self) -> list[FarmProcess]:
        return [each for each in self.processes if each.is_alive and each.has_started]

    def list_releases(self) -> set[str]:
        """Return the releases that run, or would be started."""
        return {*self._releases.values(), *(each.release for each in self.list_running())}

    def find_active_scheduler(self) -> SchedulerProcess | None:
        holders = self.broker.queues[NAMES.outcome_queue].subscribers
        process = holders[0].connection.process if holders else None
        return process if process and process.is_alive and process.source.is_ready else None

    def _start_process(self, slot: str) -> None:
        if not any(fault.kind in _STOPPING for fault in self.find_faults(slot)):
            kind = WorkerProcess if role_of(slot) in POOLS else SchedulerProcess
            self.processes.append(kind(self, slot, self._releases[slot]))

    def _replace_processes(self) -> None:
        """Start what is missing, as Kubernetes does, with an autoscaler on the pools' queues."""
        queues = self.broker.queues
        self._sleeping = {x for x in self._sleeping if not queues[NAMES.pool_queue(x)].count()}
        self._sleeping.update(
            x for x in POOLS if any(f.kind is Kind.SLEEP for f in self.find_faults(x))
        )
        taken = {each.slot for each in self.processes if each.is_alive and not each.is_stopping}
        for slot in self.schedule.processes:
            is_wanted = slot not in taken and role_of(slot) not in self._sleeping
            if is_wanted and self.rng.random() < 0.4:
                self._start_process(slot)

    # Faults

    def find_faults(self, slot: str) -> list[Fault]:
        return [fault for fault in self.faults if _affects(fault, slot)]

    def find_link_faults(self, slot: str, link: str) -> dict[Kind, float]:
        """Return the kinds of fault that a link has, each with its delay."""
        names = ("store",) if link == "store" else ("broker", link)
        return {f.kind: f.delay for f in self.faults if f.link in names and _affects(f, slot)}

    def has_only_slow_store(self, slot: str) -> bool:
        return self.find_link_faults(slot, "store").keys() == {Kind.SLOW}

    def _begin_fault(self, fault: Fault) -> None:
        self.note(f"BEGINS {_describe(fault)}")
        self.faults.append(fault)
        seconds = _RESET_SECONDS if fault.kind is Kind.RESET else fault.seconds
        self.at(self.now + seconds, partial(self._end_fault, fault))
        if fault.kind is Kind.UPGRADE:
            self._releases.update({x: _NEXT_RELEASE for x in self._releases if _affects(fault, x)})
        for process in self.processes:
            if _affects(fault, process.slot) and fault.kind in _STOPPING:
                process.is_stopping = True
                if fault.kind is Kind.KILL:
                    self.silenced.add(process.name)
                    process.kill()
        self._apply_faults()

    def _end_fault(self, fault: Fault) -> None:
        if fault in self.faults:
            self.note(f"ENDS {_describe(fault)}")
            self.faults.remove(fault)
            self._apply_faults()

    def _apply_faults(self) -> None:
        self.broker.apply_faults()
        for process in self.processes:
            faults = self.find_faults(process.slot)
            process.set_frozen(any(fault.kind is Kind.FREEZE for fault in faults))
            if process.is_frozen or any(fault.link in ("broker", "publisher") for fault in faults):
                self.silenced.add(process.name)
        healthy = (x for x in self.schedule.processes if all(map(_is_mild, self.find_faults(x))))
        has_each_role = set(map(role_of, healthy)) == {"scheduler", *POOLS}
        self.can_work = has_each_role and bool(self.broker.majority)
        self.properties.on_faults_changed()


def _affects(fault: Fault, slot: str) -> bool:
    if fault.target == EVERYBODY:
        return fault.kind is not Kind.SLEEP or role_of(slot) in POOLS
    return fault.target in (slot, role_of(slot))


def _is_mild(fault: Fault) -> bool:
    """Return whether a process with this fault must still get its work done."""
    return fault.kind is Kind.REPEAT or (fault.link == "store" and fault.delay > 0)


def _describe(fault: Fault) -> str:
    place = f"{fault.target} {fault.link} {fault.folder}".strip()
    delay = f" by {fault.delay} s" if fault.delay else ""
    return f"{place}: {fault.kind}{delay}, from {fault.at} s for {fault.seconds} s"
