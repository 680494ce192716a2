"""Runs a farm inside one process: scheduler, workers in threads, and a folder for a store.

Only the adapters differ from a farm's: each queue is a function call. A pool is the set of workers
of one compiler; here the same threads serve all pools. A standing is the status that a worker
reports of itself or of a task.
"""

from __future__ import annotations

import functools
import logging
import math
import threading
from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from tinymlaas.client.jobs.embedded.descriptions import describe
from tinymlaas.client.jobs.embedded.display import BuildProgressReporter
from tinymlaas.client.jobs.embedded.local_store import LocalStore
from tinymlaas.client.jobs.embedded.task_logs import run_task
from tinymlaas.client.jobs.embedded.workers import SOURCE, Workers
from tinymlaas.client.jobs.events import EventDispatcher
from tinymlaas.contract.digest import digest_of
from tinymlaas.contract.envelope import Event
from tinymlaas.contract.errors import Failure, StoreError, UsageError
from tinymlaas.contract.job.delivery import Reply
from tinymlaas.contract.job.order import CompileOrder
from tinymlaas.contract.job.pool_messages import (
    PREPARE_POOL,
    JudgeTask,
    PoolTask,
    TaskEnd,
    TaskProgressed,
    TaskStanding,
    TaskStatus,
    WorkerSeen,
    WorkerStanding,
)
from tinymlaas.contract.job.task_adapter import decode_task
from tinymlaas.contract.models.evaluation import Criteria
from tinymlaas.contract.progress import Progress, Silent, report_figures_to, report_inputs_to
from tinymlaas.data.user_files.excerpts import UserFile
from tinymlaas.module.signing.result_keys import open_local_results
from tinymlaas.module.signing.signer_process import UserSigner
from tinymlaas.module.source_digest import identify_tools, service_digest
from tinymlaas.sandbox.configuration import configure_sandbox
from tinymlaas.scheduler.core import Core
from tinymlaas.scheduler.effects import Effect
from tinymlaas.scheduler.jobs.admission import Policy
from tinymlaas.scheduler.ports import Confirmed
from tinymlaas.scheduler.runtime.in_memory import JoinedSources, MemorySource, SystemClock
from tinymlaas.scheduler.runtime.service import Ports, QueueRole, Service
from tinymlaas.storage.accuracies import read_stored_accuracy, stored_check
from tinymlaas.storage.directory import DirectoryStore
from tinymlaas.system import guardian
from tinymlaas.system.broken_imports import explain_broken_import, find_broken_import
from tinymlaas.system.sandbox_choice import bind_choice
from tinymlaas.system.settings import Settings
from tinymlaas.system.side_work import lend_processors
from tinymlaas.targets import catalog
from tinymlaas.workers.build.build_tools import BuildTools
from tinymlaas.workers.compilers.built_in_table import BUILT_IN
from tinymlaas.workers.compilers.external_compiler import CommandCompiler
from tinymlaas.workers.compilers.registry import discover
from tinymlaas.workers.tasks.task_end import make_end

if TYPE_CHECKING:
    from tinymlaas.workers.boards.owned_board import OwnedBoard

_log = logging.getLogger(__name__)

REPLY = "reply.local"
"""The reply queue of all clients, which are in this process."""

_QUANTISING_SECONDS = 1800.0
# Nothing is lost between threads: workers are never silent, tasks never sent again.
_POLICY = Policy(
    per_worker=1_000_000,
    worker_seconds=math.inf,
    unseen_seconds=math.inf,
    build_seconds=_QUANTISING_SECONDS,
    retries=0,
    patient=False,
    wakes_missing_pools=False,
    settle_seconds=0.0,
    board_seconds=math.inf,  # the task itself finds out that the board is absent
    signs_winners_only=False,
)
_BOARD_POOL = "attached-board"
_SCHEDULER_STOPPED = "the scheduler has stopped after an internal error: create a new client"


class _LocalCore(Core):
    """The scheduler core, changed to start workers only once all tasks are queued by priority."""

    def __init__(self, workers: Workers, **core: Any) -> None:
        super().__init__(**core)
        self._workers = workers

    def drain_effects(self) -> list[Effect]:
        """Return the scheduler's pending effects; once there are none, start the queued tasks."""
        effects = super().drain_effects()
        if not effects:
            self._workers.start_queued_tasks()
        return effects


class InProcessFarm:
    """A farm's scheduler and workers inside this process. Threads start with the first request."""

    def __init__(
        self,
        settings: Settings,
        clients: EventDispatcher,
        remark: Callable[[str], None],
        progress: Progress,
        board: OwnedBoard | None = None,
    ) -> None:
        """Open the store that `settings` name; `clients` gets all events, and any crash.

        Orders that ask to be measured are timed on `board`.

        Raises:
            UsageError: a variable or a folder of compilers is malformed.
            StoreError: the store cannot be used.
        """
        configure_sandbox()
        self.store = DirectoryStore(settings.store)
        self._results = open_local_results(settings)
        self.registry = discover(settings.compilers)
        self.signer = UserSigner(settings)
        self.files: dict[str, UserFile] = {}  # the user's files, by digest
        self._settings = settings
        self._clients = clients
        # The message for the user, once a thread has ended with an error.
        self._crash: str | None = None
        self._remark = remark
        self._display = BuildProgressReporter(progress)
        # The versions of our own sources and of the toolchain, which stored results depend on.
        self._service = service_digest()
        self._tools = identify_tools()
        # These queues in memory stand in for the scheduler's queues in RabbitMQ.
        self._sources = {role: MemorySource(role.value) for role in QueueRole}
        self._workers = Workers(
            bind_choice(self._run_task),
            self._stored_result,
            self._send_to_scheduler,
            self._display.request_position,
            self._abort_after_crash,
        )
        self._known: set[str] = set()  # the pools that are registered with the scheduler
        self._closed = False
        self._guard = threading.Lock()
        self.records = LocalStore(self._results, self.signer, remark)
        clock = SystemClock()
        pools = (*self.registry.compilers, PREPARE_POOL)
        self._board = board
        policy = replace(_POLICY, boards={_BOARD_POOL: board.offer.board} if board else {})
        core = _LocalCore(
            self._workers,
            policy=policy,
            clock=clock,
            boards=catalog.get,
            pools=pools,
            service=self._service,
            observer=self._display,
            not_installed=sorted(self.registry.unavailable.keys() & BUILT_IN.keys()),
        )
        ports = Ports(
            JoinedSources(*self._sources.values()),
            {role.value: role for role in QueueRole},
            self._workers,
            self,
            self.records,
            clock,
        )
        self._loop = Service(core, ports)
        self._thread = threading.Thread(
            target=bind_choice(self._run_scheduler), name="scheduler", daemon=True
        )

    def submit_event(self, event: Event, role: QueueRole) -> None:
        """Give the scheduler a request, or (`QueueRole.CONTROL`) a question or cancellation.

        Raises:
            UsageError: the engine was closed, or would build with other tools than its digest says.
            Failure: the scheduler or a worker has stopped because of a fault.
        """
        if self._closed:
            raise UsageError("this client is closed: create a new one")
        if role is QueueRole.REQUESTS and identify_tools() != self._tools:
            raise UsageError("the toolchain or the simulator has changed: create a new client")
        if self._crash or self._loop.failed:
            raise Failure(self._crash or _SCHEDULER_STOPPED)
        with self._guard:
            if self._thread.ident is None:
                self._thread.start()
        self._sources[role].put(event.to_json(), REPLY)

    def register_workers(self, compiler: str) -> None:
        """Register with the scheduler the workers that an order for `compiler` needs.

        Raises:
            UsageError: there is no such compiler, or it cannot be used.
        """
        compilers = self.registry.select_compilers(compiler)
        for pool in self._known & compilers.keys():
            if isinstance(plugin := compilers[pool], CommandCompiler) and plugin.is_edited():
                plugin.reload()
                self._known.remove(pool)
        for pool in (PREPARE_POOL, *compilers):
            if pool not in self._known:
                self._known.add(pool)
                description = None
                if pool in compilers:
                    description = describe(pool, compilers[pool], self._results, self._service)
                standing = WorkerStanding(
                    pool=pool, worker=pool, service=self._service, description=description
                )
                announcement = WorkerSeen(id=f"{pool}-is-here", source=SOURCE, data=standing)
                self._send_to_scheduler(announcement.to_json())

    def check_labelled_samples(self, order: CompileOrder) -> tuple[str, ...]:
        """Check an order's labelled samples against its model before any build; return notes.

        Raises:
            UsageError: they do not match the model.
        """
        from tinymlaas.client.jobs.embedded.labelled import check_labelled_samples

        assert order.data is not None  # noqa: S101 - for the type checker: the caller has asked
        model = self.files[order.model.digest]
        data = self.files[order.data.digest]
        return check_labelled_samples(order, model, data, self._results, self._display.progress)

    def close(self, *, wait: bool = True) -> None:
        """Stop the scheduler and the workers; with `wait`, block until they have ended."""
        self._closed = True
        self._loop.stop()
        self._workers.close(wait=False)
        if self._board is not None:
            self._board.close()  # also after Ctrl-C, so that its firmware goes on
        self._workers.close(wait=wait)
        if wait and self._thread.ident is not None:
            # It may still be storing how the candidates compared, which later jobs use.
            self._thread.join()

    # Ports of the scheduler

    def publish(
        self,
        routing_key: str,
        body: bytes,
        confirmed: Confirmed | None = None,
        correlation_id: str | None = None,
    ) -> None:
        """Pass a scheduler's event to the clients in this process; see `EventPublisher.publish`."""
        # The flag says whether the message is a direct reply to the client.
        self._clients.receive(body, False)
        if confirmed is not None:
            confirmed(None)

    def reply(self, to: Reply, body: bytes, confirmed: Confirmed | None = None) -> None:
        """Pass a scheduler's reply to the client in this process; see `EventPublisher.reply`."""
        self._clients.receive(body, True)
        if confirmed is not None:
            confirmed(None)

    # Work

    def _run_scheduler(self) -> None:
        try:
            self._loop.run()
        except BaseException as error:
            self._abort_after_crash(error)
        if self._loop.failed:  # it has ended the jobs at fault, but not the others
            self._clients.abort_waits(Failure(_SCHEDULER_STOPPED))

    def _abort_after_crash(self, error: BaseException) -> None:
        """End all waits with a failure, as the thread that `error` has ended will never answer."""
        _log.error("internal error in a thread", exc_info=error)
        self._crash = f"a worker has stopped, so create a new client: {_describe_bug(error)}"
        self._clients.abort_waits(Failure(self._crash))

    def _send_to_scheduler(self, body: bytes) -> None:
        self._sources[QueueRole.WORKERS].put(body)

    @functools.cached_property
    def _workbench(self) -> BuildTools:
        cache = self._settings.toolchain_cache
        return BuildTools(
            self.registry,
            self._results,
            self.signer,
            cache,
            Silent(),
            given=self.files,
        )

    def _stored_result(self, task: PoolTask) -> TaskEnd | None:
        """Return the result of a task that evaluates a module, if all of it is already stored."""
        work = task.work
        pool = self._workbench.pool
        facts = dict[str, object]()
        if not isinstance(work, JudgeTask) or work.measuring is not None:
            return None
        try:
            # `comparing` asks to compare the module with the reference on the user's samples. With
            # its `only`, no accuracy is measured besides.
            if work.comparing is not None:
                files = [file.digest for file in work.comparing.files]
                facts["check"] = stored_check(self._results, work.module, files, task.service, pool)
            if work.comparing is None or not work.comparing.only:
                criteria = work.criteria or Criteria()
                stored_accuracy = read_stored_accuracy(
                    module=work.module,
                    data=work.samples.digest,
                    store=self._results,
                    service=task.service,
                    pool=pool,
                    sequence=work.sequence,
                    meanings=criteria.meanings,
                    limits=criteria.limits,
                )
                if stored_accuracy is None:
                    return None
                facts |= {
                    "accuracy": stored_accuracy.accuracy,
                    "evaluation": stored_accuracy.evaluation,
                }
        except StoreError:  # the worker needs the store too, and reports the error
            return None
        # A check that is needed but not stored is None in `facts`; a worker must then run it.
        return None if facts.get("check", True) is None else make_end(task, task.pool, **facts)

    def _run_task(self, task: PoolTask) -> TaskEnd:
        """Run a worker task in the calling thread, and return its result."""
        if task.pool == PREPARE_POOL:  # start the signer now, before builds occupy all processors
            self.signer.warm_up()
        from tinymlaas.workers.tasks.execution import execute_task

        stage = functools.partial(self._report_task_stage, task)
        stage("starting")
        progress = self._display.task_progress(task.action, stage)
        tools = replace(self._workbench, progress=progress)
        try:
            logs = self._settings.toolchain_cache.with_name("logs")
            kind, work = decode_task(task.work)
            # Only a task that times modules on a real board names one.
            if kind.board(work) and self._board is not None:
                return self._measure_on_board(task, self._board, tools.progress)
            with (
                report_inputs_to(progress.count_inputs),
                report_figures_to(functools.partial(self._display.show_figures, task.action)),
                lend_processors(self._workers.run_if_idle),
            ):
                return run_task(
                    task, lambda: execute_task(task, task.pool, tools), logs, self._remark
                )
        except Exception as error:
            _log.exception("internal error in a worker")
            reasons = (_describe_bug(error),)
            return make_end(task, task.pool, status=TaskStatus.FAILED, reasons=reasons)

    def _measure_on_board(self, task: PoolTask, board: OwnedBoard, progress: Progress) -> TaskEnd:
        """Run a task that times modules on the `board` that is attached to this machine."""
        from tinymlaas.storage.memory import MemoryStore
        from tinymlaas.workers.boards.images import link_image_locally
        from tinymlaas.workers.boards.owned_board import TimingContext

        name = "board"  # a step of the job, which progress displays do not take for a candidate
        images = functools.partial(link_image_locally, self.store, self._settings.toolchain_cache)
        # No time outlives the task: the user may change wait states or caches between two jobs.
        timing_context = TimingContext(
            MemoryStore(), self._workbench.pool, images, functools.partial(progress.stage, name)
        )
        # A scope of its own, so that the probe's server is not killed before the board is restored.
        with guardian.TaskProcessScope().track_children():
            end = board.run_timing_task(task, task.pool, timing_context)
        progress.end(name, "measured" if end.board_times and end.board_times.timed else "not used")
        return end

    def _report_task_stage(self, task: PoolTask, stage_text: str) -> None:
        """Tell the scheduler which stage a task has reached, as a remote worker would."""
        standing = TaskStanding(
            task_id=task.task_id,
            action=task.action,
            pool=task.pool,
            worker=task.pool,
            attempt=1,
            stage=stage_text,
        )
        name = digest_of([task.task_id, stage_text])[:32]
        self._send_to_scheduler(TaskProgressed(id=name, source=SOURCE, data=standing).to_json())


def _describe_bug(error: BaseException) -> str:
    if broken := find_broken_import(error):
        return explain_broken_import(broken)
    advice = "a bug in tinymlaas; TINYMLAAS_DEBUG=1 shows the traceback"
    return f"{type(error).__name__}: {error} ({advice})"
