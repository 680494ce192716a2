"""Runs the product's scheduler and worker, from their composition roots, as simulated processes."""

from __future__ import annotations

import re
from collections import Counter
from functools import cache
from typing import TYPE_CHECKING

from tests.support.scheduler.simulation.keys import make_keyring
from tests.support.scheduler.simulation.primitives import SimulatedEvent
from tests.support.scheduler.simulation.rabbitmq import BALANCER, NAMES
from tests.support.scheduler.simulation.s3 import BUCKET
from tests.support.scheduler.simulation.schedule import NODES, POOLS, role_of
from tests.support.scheduler.simulation.threads import GreenThread, Process, current_process, sleep
from tinymlaas.contract.errors import TinymlaasError
from tinymlaas.contract.job.pool_messages import PoolTask, TaskEnd
from tinymlaas.farm import roles
from tinymlaas.farm.connections import StartupInterrupted
from tinymlaas.farm.environment import Environment
from tinymlaas.farm.health import ProcessHealth
from tinymlaas.farm.scheduler import _Scheduler
from tinymlaas.farm.web.status.application import Pages
from tinymlaas.farm.worker import _CompilingWorker
from tinymlaas.system.settings import FarmSettings, Settings

if TYPE_CHECKING:
    from tests.support.scheduler.simulation.amqp import Session
    from tests.support.scheduler.simulation.faulty_world import FaultyWorld

_SAMPLE = re.compile(r"(?m)^(\w+).* (\S+)$")


@cache
def find_rights(role: str) -> roles.Role:
    name = roles.worker_role(role) if role in POOLS else roles.SCHEDULER
    return roles.build_roles(POOLS, (), NAMES)[name]


class SimulatedStop(SimulatedEvent):
    """Like `farm.signals.Stop`. Setting it is like SIGTERM."""

    @property
    def stop_requested(self) -> bool:
        return self.is_set()


class PageServer:
    """Takes the place of the HTTP server: the properties ask the pages directly."""

    url = "http://pages.invalid"

    def __init__(self, pages: Pages, *_: object) -> None:
        current_process().pages = pages

    def drain(self) -> None:
        pass


def exit_process() -> None:
    current_process().kill()
    sleep(0.0)


class FarmProcess(Process):
    """A scheduler or a worker.

    Attributes:
        program: The product's object, once it has reached the store and the broker.
        pages: Its ``/readyz``, ``/healthz`` and ``/metrics``.
        building: The task whose compiler runs.
        lacks_store_answer: Whether its last request to the store has timed out.
        sessions: The latest connection of each of its links to the broker.
    """

    def __init__(self, world: FaultyWorld, slot: str, release: str) -> None:
        super().__init__(world, slot)
        self.role = role_of(slot)
        self.rights = find_rights(self.role)
        self.release = release
        self.stop = SimulatedStop()
        self.program: _Scheduler | _ObservedWorker | None = None
        self.pages: Pages | None = None
        self.building: PoolTask | None = None
        self.lacks_store_answer = False
        self.sessions: dict[str, Session] = {}
        GreenThread(self, self._main)

    @property
    def health(self) -> ProcessHealth:
        return self.program._process_health if self.role in POOLS else self.program._health

    def read_readiness(self) -> tuple[bool, str]:
        answer = self.pages.ready()
        return answer.good, answer.message

    def read_metrics(self) -> Counter[str]:
        """Return the sum of each metric's series."""
        sums = Counter[str]()
        for name, value in _SAMPLE.findall(self.pages.metrics("")[1].decode()):
            sums[name] += float(value)
        return sums

    def has_clear_link(self, link: str) -> bool:
        return link in self.sessions and self.sessions[link].is_clear

    def _main(self) -> None:
        try:
            environment = self._make_environment()
            if self.role in POOLS:
                self.program = _ObservedWorker(environment, self.role, self.stop)
            else:
                self.program = _Scheduler(environment, self.stop, self.name)
            self.world.note(f"{self.name} starts with {self.release}")
            self.program.run()
        except (StartupInterrupted, TinymlaasError) as error:
            self.world.on_error_exit(self, error)
        self.world.note(f"{self.name} exits")
        assert not self.building, f"{self.name} exits in the middle of a build"
        self.kill()

    def _make_environment(self) -> Environment:
        schedule = self.world.schedule
        hosts = (BALANCER,) if schedule.has_balancer else self.world.rng.sample(NODES, len(NODES))
        url = ",".join(f"amqp://{self.role}:secret@{host}" for host in hosts)
        volume = self.world.folder / self.slot
        own = Settings(volume, volume, volume, (), keyring=volume / "keyring.json")
        farm = FarmSettings(url, BUCKET)
        return Environment(farm, own, pools=POOLS, drain_seconds=schedule.drain_seconds)


def mount_keyring(world: FaultyWorld, slot: str, *, is_broken: bool) -> None:
    """Give a process its volume with the keyring, or a file in its place."""
    keyring = world.folder / "keyring.json"
    if not keyring.exists():
        keyring.write_bytes(make_keyring())
    (world.folder / slot).unlink(missing_ok=True)
    (world.folder / slot).symlink_to(keyring if is_broken else world.folder)


class _ObservedWorker(_CompilingWorker):
    def _record_task_metrics(self, end: TaskEnd) -> None:
        super()._record_task_metrics(end)
        current_process().world.properties.on_task_handled(end)
