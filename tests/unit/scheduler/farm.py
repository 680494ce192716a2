"""A farm in memory: queues and a store that outlive schedulers, and workers that answer at once."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import pytest

from tests.support.scheduler.facts import compiler
from tests.support.scheduler.memory_ports import MemoryPools, MemoryPublisher
from tests.support.scheduler.world import MODEL, SERVICE, board, built
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import StoreError
from tinymlaas.contract.job.client_messages import JobEnded, JobState
from tinymlaas.contract.job.jobs import Outcome
from tinymlaas.contract.job.pool_messages import (
    PREPARE_POOL,
    BuildTask,
    JudgeTask,
    TaskEnd,
    TaskEnded,
    TaskSent,
    TaskStatus,
    WorkerSeen,
    WorkerStanding,
)
from tinymlaas.contract.wire import MAX_TRUSTED_BYTES, parse
from tinymlaas.scheduler.core import Core
from tinymlaas.scheduler.jobs.admission import Policy
from tinymlaas.scheduler.runtime.in_memory import JoinedSources, MemorySource, SystemClock
from tinymlaas.scheduler.runtime.service import Ports, QueueRole, Service
from tinymlaas.scheduler.runtime.store import FarmStore
from tinymlaas.storage import keys
from tinymlaas.storage.keys import Key
from tinymlaas.storage.memory import MemoryStore

ROLES = {"requests": QueueRole.REQUESTS, "pool": QueueRole.WORKERS, "control": QueueRole.CONTROL}


class FlakyStore(MemoryStore):
    """A store that a test can make unavailable."""

    def __init__(self) -> None:
        super().__init__()
        self.away = False

    def get(self, key: Key) -> bytes:
        if self.away:
            raise StoreError("away")
        return super().get(key)

    def put_if_absent(self, key: Key, data: bytes) -> bool:
        if self.away:
            raise StoreError("away")
        return super().put_if_absent(key, data)


MODULE = b"zip"


def of_module(outcome: Outcome) -> Outcome:
    """Return `outcome` for the module that is in the store."""
    report = outcome.report.model_copy(update={"module_digest": sha256(MODULE)})
    return Outcome(report=report, archive_digest=sha256(MODULE))


class Farm:
    """The queues, the store and the workers. Schedulers come and go."""

    def __init__(self) -> None:
        self.store = FlakyStore()
        self.requests, self.pool = MemorySource("requests"), MemorySource("pool")
        self.control = MemorySource("control")
        self.pools, self.events = MemoryPools(), MemoryPublisher(("reply.me",))
        self.built: list[str] = []
        self.judged: list[str] = []

    def ports(self) -> Ports:
        library = FarmStore(self.store, now=lambda: 0.0)
        return Ports(
            JoinedSources(self.requests, self.pool, self.control),
            ROLES,
            self.pools,
            self.events,
            library,
            SystemClock(),
            library.cache_only_view(),
        )

    def hello(self) -> None:
        for pool in ("cc", PREPARE_POOL):
            described = compiler(pool) if pool == "cc" else None
            standing = WorkerStanding(
                pool=pool, worker=f"{pool}-0", service=SERVICE, description=described
            )
            self.pool.put(WorkerSeen(id="h", source="w", data=standing).to_json())

    def work(self) -> None:
        """Do all tasks that wait, as workers would."""
        for tasks in list(self.pools.tasks.values()):
            while tasks:
                task = parse(tasks.popleft(), TaskSent, MAX_TRUSTED_BYTES).data
                end = {"status": TaskStatus.DONE, "worker": f"{task.pool}-0"}
                if isinstance(task.work, JudgeTask):
                    self.judged.append(task.action)
                    end["accuracy"] = 0.95
                elif isinstance(task.work, BuildTask):
                    outcome = of_module(built(task))
                    self.store.put(keys.module_archive(sha256(MODULE)), MODULE)
                    self.store.overwrite(keys.module_envelope(sha256(MODULE), "1" * 64), b"signed")
                    key = keys.action_outcome(task.pool, task.action)
                    assert self.store.put_if_absent(key, outcome.model_dump_json().encode())
                    self.built.append(task.action)
                    end["outcome"] = outcome
                else:
                    digest = task.work.model.digest
                    end["inspection"] = MODEL.model_copy(update={"source_digest": digest})
                data = TaskEnd(task_id=task.task_id, action=task.action, pool=task.pool, **end)
                self.pool.put(TaskEnded(id=task.task_id, source="w", data=data).to_json())

    def ends(self) -> dict[str, JobState]:
        published = [body for _, body in self.events.published if b"job.result.v1" in body]
        found = [parse(body, JobEnded) for body in published]
        assert len({e.id for e in found}) == len({e.data.job_id for e in found})
        return {event.data.job_id: event.data.state for event in found}

    def until(self, true: Callable[[], bool], work: bool = True) -> None:
        for _ in range(6000):
            if true():
                return
            if work:
                self.work()
            time.sleep(0.01)
        pytest.fail("it did not come about")


@contextmanager
def scheduler(farm: Farm, **limits: int) -> Iterator[Core]:
    clock = SystemClock()
    core = Core(Policy(settle_seconds=0.1, **limits), clock, board, ["cc", PREPARE_POOL], SERVICE)
    service = Service(core, farm.ports())
    thread = threading.Thread(target=service.run)
    thread.start()
    try:
        yield core
    finally:
        service.stop()
        thread.join(20)
        assert not thread.is_alive()
