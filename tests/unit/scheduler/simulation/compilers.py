"""Stands in for a task's process: it reads its input, takes its time, and stores its result."""

from __future__ import annotations

from typing import Any

from tests.unit.scheduler.simulation.threads import current_process, sleep, start_call
from tests.unit.scheduler.world import MODEL, built
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import StoreError
from tinymlaas.contract.job.jobs import Outcome
from tinymlaas.contract.job.pool_messages import BuildTask, PoolTask, TaskEnd, TaskStatus
from tinymlaas.contract.job.task_kinds import hash_inspection_options
from tinymlaas.storage import keys
from tinymlaas.storage.observed import ObservedStore
from tinymlaas.workers.tasks.observations import EventKind, TaskEvent
from tinymlaas.workers.tasks.pool_worker import BaseWorker
from tinymlaas.workers.tasks.task_end import make_end, retry_fields
from tinymlaas.workers.tasks.task_process import Monitor

CRASH = "the compiler crashed"
_MODULE_BYTES = 4000


class SimulatedCompiler(BaseWorker):
    """The product's worker, but for the process in which a task runs."""

    def _run(self, task: PoolTask, watch: Monitor) -> tuple[TaskEnd, bytes]:
        process = current_process()
        began = process.world.now
        child = _TaskProcess(task, watch)
        ended = start_call(child.run)
        try:
            while not ended.wait(0.5):
                if not watch.wanted():
                    return make_end(task, process.name, status=TaskStatus.KILLED), b""
                watch.beat()
        finally:
            child.is_killed = True
            process.building = None
        facts = ended.get().result()
        return make_end(task, process.name, seconds=process.world.now - began, **facts), b""


class _TaskProcess:
    def __init__(self, task: PoolTask, watch: Monitor) -> None:
        self.is_killed = False
        self._task = task
        self._watch = watch
        self._worker = current_process()
        self._world = self._worker.world
        self._store = ObservedStore(
            self._worker.store,
            observe=lambda name, fault, _: self._note(
                TaskEvent(EventKind.STORE, name, fault or "")
            ),
            begin=lambda: self._note(TaskEvent(EventKind.STORE_CALL, "")),
        )

    def _note(self, event: TaskEvent) -> None:
        if self.is_killed:
            raise InterruptedError
        self._watch.note(event)

    def run(self) -> dict[str, Any]:
        try:
            return self._build() if isinstance(self._task.work, BuildTask) else self._inspect()
        except StoreError as error:
            return retry_fields(error, self._task.pool)

    def _inspect(self) -> dict[str, Any]:
        work = self._task.work
        digest = work.model.digest
        self._store.get(keys.blob(digest))
        self._watch.on_stage("inspecting", None)
        sleep(0.3)
        found = MODEL.model_copy(update={"source_digest": digest, "static_digest": digest})
        options = hash_inspection_options(work.shapes, work.signature, None, self._task.service)
        key = keys.model_summary(digest, options[:40])
        self._store.put_if_absent(key, found.model_dump_json().encode())
        return {"inspection": found}

    def _build(self) -> dict[str, Any]:
        task = self._task
        model = self._store.get(keys.blob(task.work.job.static_digest)).decode()
        client = self._world.find_client(model)
        self._watch.on_stage("compiling", None)
        self._worker.building = task
        self._world.properties.on_build_begun(self._worker, client)
        sleep(client.job.seconds)
        if self.is_killed:
            raise InterruptedError
        self._worker.building = None
        if client.job.fails_once and not client.ends:
            return {"status": TaskStatus.FAILED, "reasons": (CRASH,)}
        module = f"{model} {task.service}".encode().ljust(_MODULE_BYTES)
        digest = sha256(module)
        report = built(task).report.model_copy(update={"module_digest": digest})
        outcome = Outcome(report=report, archive_digest=digest)
        self._store.put(keys.module_archive(digest), module)
        self._store.overwrite(keys.module_envelope(digest, "1" * 64), b"signed")
        key = keys.action_outcome(task.pool, task.action)
        self._store.put_if_absent(key, outcome.model_dump_json().encode())
        self._world.compiled[task.action] += 1
        return {"outcome": outcome}
