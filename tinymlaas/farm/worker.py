"""Composition root of ``python -m tinymlaas.workers``: runs one worker on RabbitMQ and S3.

SIGTERM drains it: it takes no more tasks, finishes the current one and ends. A second signal, or
the end of --drain-seconds, kills it with its task, which the broker then gives to another worker.

A worker serves one "pool": that of a compiler, that of real boards, or ``prepare``, which inspects
and quantises models. Its "signer" is a separate process that holds the pool's signing key. Each
task runs in a process that a "fork server" forks.
"""

from __future__ import annotations

import argparse
import os
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from dataclasses import replace
from functools import partial
from importlib.util import find_spec
from pathlib import Path

from tinymlaas import sandbox
from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import MachineFault, NotInstalled, TinymlaasError, UsageError
from tinymlaas.contract.job.faults import Cause, Fault, StoreFault
from tinymlaas.contract.job.pool_messages import (
    PREPARE_POOL,
    describe_missing_kernels,
    missing_kernels,
)
from tinymlaas.contract.quantities import parse_seconds
from tinymlaas.farm import board_worker
from tinymlaas.farm.connections import Services, StartupInterrupted
from tinymlaas.farm.environment import Environment, from_environment, parse_pools
from tinymlaas.farm.failed_start import report_failed_start
from tinymlaas.farm.roles import bucket_rights
from tinymlaas.farm.self_checks import check_store_writable
from tinymlaas.farm.signals import Stop, kill_own_process, run_for_exit_status
from tinymlaas.farm.web.status.application import Health
from tinymlaas.farm.workbench import WorkbenchConfig, open_workbench
from tinymlaas.farm.worker_process import LIMITS, WorkerProcess, worker_name
from tinymlaas.module.signing.remote_signer import RemoteSigner
from tinymlaas.module.signing.result_keys import WorkerResultSigner
from tinymlaas.module.signing.signer_process import SignerProcess
from tinymlaas.sandbox.configuration import ignore_user_choice
from tinymlaas.storage.s3 import S3Store
from tinymlaas.system import fork_server
from tinymlaas.system.observability.logs import WORKER_SERVICE, configure, get_logger
from tinymlaas.system.sandbox_choice import FARM_NO_SANDBOX_HINT, UNSAFE_FLAG, UNSAFE_VARIABLE
from tinymlaas.system.secret_variables import with_secrets
from tinymlaas.system.settings import writable_cache
from tinymlaas.workers.compilers import registry
from tinymlaas.workers.compilers.built_in_compiler import BuiltInCompiler
from tinymlaas.workers.compilers.built_in_table import BUILT_IN
from tinymlaas.workers.compilers.external_compiler import CommandCompiler
from tinymlaas.workers.compilers.interface import Compiler
from tinymlaas.workers.tasks.health import MachineHealth, resume_stopped_children
from tinymlaas.workers.tasks.observations import STAGES, EventKind, TaskEvent
from tinymlaas.workers.tasks.pool_worker import Outbox, PoolWorker, WorkerIdentity
from tinymlaas.workers.tasks.task_process import ToolsFactory

# The intervals at which the signer and the machine are checked, and stopped children are resumed.
_SIGNER_SECONDS = 10.0
_HEALTH_SECONDS = 2.0
_RESUME_SECONDS = 10.0  # well below the time limit of any step
_log = get_logger(__name__)
_TASK_MODULES = ("tinymlaas.farm.task_imports",)


def main(arguments: Sequence[str] | None = None) -> int:
    """Run a worker until SIGTERM; return the exit status."""
    parser = argparse.ArgumentParser(
        prog="python -m tinymlaas.workers", description="one worker of a pool"
    )
    parser.add_argument(
        "--pool",
        required=True,
        metavar="NAME",
        help="a compiler, prepare (inspects, quantises), or a pool of boards",
    )
    parser.add_argument("--http-port", type=int, metavar="PORT", help="metrics (0: any free)")
    parser.add_argument(
        "--drain-seconds",
        type=parse_seconds,
        metavar="S",
        help="seconds that a task may keep running after SIGTERM",
    )
    parser.add_argument(
        "--unsafe-no-sandbox", action="store_true", help="run compilers without the sandbox"
    )
    board_worker.add_options(parser)
    options = parser.parse_args(arguments)
    ignore_user_choice()
    if options.unsafe_no_sandbox:
        os.environ[UNSAFE_VARIABLE] = "1"

    cleanup = ExitStack()

    def run() -> None:
        remarks = writable_cache.ensure_writable_cache(cleanup)
        environment = from_environment()
        changes = {"http_port": options.http_port, "drain_seconds": options.drain_seconds}
        overrides = {name: value for name, value in changes.items() if value is not None}
        environment = replace(environment, **overrides)
        pools = parse_pools(options.pool)
        if len(pools) != 1:
            raise UsageError("--pool: name one pool, each worker has exactly one")
        process = {"process": f"worker {pools[0]}", "pool": pools[0]}
        configure(environment.log, {"service": WORKER_SERVICE, **process}, with_secrets(os.environ))
        for remark in remarks:
            _log.warning(remark)
        # The signal handler is needed before the worker exists, and finds it in this list later.
        worker: list[WorkerProcess] = []
        stop = Stop(lambda: worker[0].announce_stop_and_die() if worker else kill_own_process())
        try:
            with stop.guard_startup():
                worker.append(_create_worker_process(environment, pools[0], stop, options))
            worker[0].run()
        except StartupInterrupted:
            _log.info("stopped during startup")

    with cleanup:
        return run_for_exit_status(run)


def _create_worker_process(
    environment: Environment, pool: str, stop: Stop, options: argparse.Namespace
) -> WorkerProcess:
    try:
        if (board := board_worker.board_from_arguments(options)) is not None:
            return board_worker.BoardWorkerProcess(environment, pool, stop, board)
        return _CompilingWorker(environment, pool, stop)
    except TinymlaasError as error:
        report_failed_start(environment.farm, pool, worker_name(pool), error)
        raise


class _CompilingWorker(WorkerProcess):
    """A worker with a compiler, or one that prepares models."""

    def __init__(self, environment: Environment, pool: str, stop: Stop) -> None:
        """Set up the sandbox, the compiler and the signer, then connect and start the checks."""
        self._health = MachineHealth(self._check_compiler, needs_tools=pool != PREPARE_POOL)
        super().__init__(environment, pool, stop)
        self._metrics.export_pause(lambda: self._health.fault)
        self._metrics.init_labels(
            STAGES, sandbox.WorkKind, sandbox.REASONS, signs=pool != PREPARE_POOL
        )
        _set_up_sandbox(environment.contained)
        self._compiler = _open_pool_compiler(pool, environment)
        self._described = self._compiler.describe() if self._compiler else None
        self._limitations = describe_missing_kernels(missing_kernels(self._described))
        for limitation in self._limitations:
            _log.warning(f"pool {pool} {limitation}")
        self._signer, self._socket = _open_signer(pool, environment)
        self._has_checked_key = False
        self._connect(bucket_rights(pool))
        with suppress(StoreFault):  # so that the first heartbeat is signed
            self._check_signer()
        self._checks.add("signer", self._check_signer, _SIGNER_SECONDS)
        self._checks.add("machine", self._health.check, _HEALTH_SECONDS)
        self._checks.add("children", resume_stopped_children, _RESUME_SECONDS)

    def _make_pool_worker(self, services: Services, outbox: Outbox) -> PoolWorker:
        pool = self._pool_name
        # The signer's socket, or None if the pool has no signer.
        socket = self._socket
        worker = PoolWorker(
            identity=WorkerIdentity(
                pool, self._name, self._version, self._described, _list_missing_extras(pool)
            ),
            opener=partial(self._make_tools_factory, services),
            store=self._store,
            outbox=outbox,
            limits=LIMITS,
            # Asked each time, since a restarted signer may have another key.
            signer=(lambda: RemoteSigner(socket).public_key) if socket and self._compiler else None,
            note=self._record_report,
            trace=self._tracer.trace_task,
            try_write=partial(check_store_writable, services.store, bucket_rights(pool)),
            health=self._health,
            authenticate=lambda store: self._make_result_signer().authenticate(store),
            store_health=self._store_health,
        )
        plugin = [BUILT_IN[pool].module] if pool in BUILT_IN else []
        fork_server.preload(*plugin, *_TASK_MODULES)
        fork_server.warm_up()
        return worker

    def _make_result_signer(self) -> WorkerResultSigner:
        signer = RemoteSigner(self._socket) if self._socket else None
        return WorkerResultSigner(self._pool_name, signer, self._environment.own)

    def _make_tools_factory(self, services: Services) -> ToolsFactory:
        """Return what opens a task's tools; before the first task, check the pool's key."""
        # Not at the start, as a farm that is coming up writes its keyring after that.
        if not self._has_checked_key:
            with suppress(TinymlaasError):  # the task meets the same fault, and reports it
                if step := self._make_result_signer().find_missing_step():
                    _log.warning(
                        f"this worker cannot share authenticated results with the rest of pool "
                        f"{self._pool_name}, so work may be repeated: {step}"
                    )
                self._has_checked_key = True
        return _create_tools_factory(
            self._pool_name, self._environment, self._socket, services.store
        )

    def _do_maintenance(self, *, heartbeat: bool) -> None:
        assert self._worker is not None  # noqa: S101 - made by __init__
        self._restart_signer_if_dead()
        # Else the scheduler would go on handing out the former compiler's modules.
        if heartbeat and isinstance(self._compiler, CommandCompiler) and self._compiler.is_edited():
            self._worker.outdated = True

    def _reason_to_pause(self) -> str | None:
        fault = self._health.fault
        return None if fault is None else fault.summary

    def _check_readiness(self) -> Health:
        if (reason := self._reason_to_pause()) is not None:
            return Health(False, f"paused: {reason}")
        return super()._check_readiness()

    def _check_compiler(self) -> None:
        """Raise a `TinymlaasError` if the compiler's folder or its vendor's tree is lost."""
        if isinstance(self._compiler, BuiltInCompiler):
            self._compiler.trees()
        elif isinstance(self._compiler, CommandCompiler) and self._compiler.is_edited():
            raise MachineFault("its folder has changed")

    def _close(self) -> None:
        if self._signer is not None:
            self._signer.close()

    def _restart_signer_if_dead(self) -> None:
        """Restart the signer if it was killed or has lost its socket; tasks wait for it."""
        if self._signer is None or self._signer.is_listening:
            return
        if self._health.fault is not None:  # on a full disk it would fail every second
            return
        _log.warning("the signer has ended; starting it again")
        try:
            self._signer.ensure_running()
        except TinymlaasError as error:
            _log.warning("the signer does not start", reasons=error.reasons)

    def _check_signer(self) -> None:
        """Raise `StoreFault` if the signer returns no key, after allowing time for its restart."""
        assert self._worker is not None  # noqa: S101 - made by __init__
        try:
            self._worker.fetch_signer_fingerprint()
            if self._socket is not None:
                self._worker.update_description_signature(RemoteSigner(self._socket))
        except TinymlaasError as error:
            fault = Fault(cause=Cause.SIGNER, summary="the signer does not answer with a key")
            raise StoreFault(*error.reasons, fault=fault) from error

    def _record_report(self, note: TaskEvent) -> None:
        """Record a report from the task's process in the trace and the metrics."""
        self._tracer.record_report(note)
        match note.what:
            case EventKind.STAGE:
                self._metrics.record_stage_duration(note.name, note.seconds)
            case EventKind.STORE:
                self._metrics.record_store_request(note.name, note.detail or None, note.seconds)
            case EventKind.SIGNATURE:
                self._metrics.count_signature(note.name == "made")
            case EventKind.STOP:
                self._metrics.count_sandbox_stop(note.name, note.detail)
            case EventKind.UNUSABLE_OBJECT:
                self._report_unusable(note.name, note.detail)


def _list_missing_extras(pool: str) -> tuple[str, ...]:
    """Return the pip extras without which this worker cannot train, or read Keras files."""
    needed = {"sklearn": "sklearn", "quantize": "tensorflow"} if pool == PREPARE_POOL else {}
    return tuple(extra for extra, module in needed.items() if find_spec(module) is None)


def _set_up_sandbox(contained: sandbox.Settings) -> None:
    """Configure the sandbox, and check that it works.

    Raises:
        Failure: there is no sandbox, and nobody has allowed to run without it.
    """
    sandbox.configure(contained)
    if contained.unsafe:
        _log.warning(Code.NO_SANDBOX(flag=UNSAFE_FLAG))
    try:
        sandbox.check()
    except NotInstalled as error:  # the alternatives are for one's own models, and not for a farm
        raise NotInstalled(
            error.lack, remedy=error.remedy, alternatives=(f"or, {FARM_NO_SANDBOX_HINT}",)
        ) from None


def _open_pool_compiler(pool: str, environment: Environment) -> Compiler | None:
    """Return the pool's compiler, warmed up; None for the pool that prepares models.

    Raises:
        UsageError: there is no such compiler.
        CompilerCrashed: it gives none.
    """
    if pool == PREPARE_POOL:
        return None
    compiler = registry.load_single_compiler(pool, environment.own.compilers)
    compiler.warm_up()
    return compiler


def _open_signer(pool: str, environment: Environment) -> tuple[SignerProcess | None, Path | None]:
    """Return the signer's process, unless it runs elsewhere, and its socket.

    `prepare` goes without a signer if it cannot have one, since it signs no modules.
    """
    socket = environment.own.signer
    try:
        if socket is None:
            process = SignerProcess(environment.own.keys, pool)
            return process, process.ensure_running()
        if pool == PREPARE_POOL:
            _ = RemoteSigner(socket).public_key
    except TinymlaasError as error:
        if pool != PREPARE_POOL:
            raise
        _log.warning(f"pool {pool} has no key for its stored results", reasons=error.reasons)
        return None, None
    return None, socket


def _create_tools_factory(
    pool: str, environment: Environment, signer: Path | None, store: S3Store
) -> ToolsFactory:
    compiler = None if pool == PREPARE_POOL else pool
    farm = environment.farm
    config = WorkbenchConfig(
        compiler,
        farm.bucket,
        farm.endpoint,
        environment.own,
        signer,
        credentials=store.lend(),
        store_latency=store.attempts.latency,
    )
    return ToolsFactory(open_workbench, config)
