"""Runs the tasks of one pool: takes a message, reports progress, answers with the result.

The broker's adapter calls `PoolWorker.handle` with each message, and acknowledges it when that
returns. If the worker is killed before, the broker delivers the task to another worker. A worker
returns a task untried (``suspect``) on its third delivery. The scheduler then finds out what
happened to its workers, since a delivery count cannot tell a death from a lost connection.

A task's `action` is the digest that identifies its work and result, and its `task_id` identifies
one sending of that work. The scheduler *quarantines* a task that kills its workers: it fails the
task instead of sending it again. A *roll call* is the scheduler's request for heartbeats. A
*service* version is a version of tinymlaas.

`storage.health` probes the store, and tells three states apart:

- `needs_peer`: the probe fails. Heartbeats then have `has_store` false, which the scheduler passes
  to the pool as `peer_has_store`. A peer whose probe passes answers with `has_store` true.
- `is_cut_off`: the probe still fails after such an answer. The running task is given back.
- `lacks_store`: the store does not answer, or the worker is cut off. It takes no new task.
"""

from __future__ import annotations

import contextlib
import itertools
import logging
import threading
import time
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Protocol

from pydantic import ValidationError

from tinymlaas.contract.codes import code_of
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.envelope import Event
from tinymlaas.contract.errors import MachineFault, RetryableFailure, StoreError, TinymlaasError
from tinymlaas.contract.job.jobs import Outcome
from tinymlaas.contract.job.pool_messages import (
    SHORT_HEARTBEAT_SECONDS,
    PoolDescription,
    PoolTask,
    RollCalled,
    TaskEnd,
    TaskEnded,
    TaskKilled,
    TaskProgressed,
    TaskSent,
    TaskStanding,
    TaskStatus,
    WorkerAlive,
    WorkerSeen,
    WorkerStanding,
    make_copy_id,
)
from tinymlaas.contract.job.task_adapter import decode_task
from tinymlaas.contract.module.compiler import CompilerDescription
from tinymlaas.contract.wire import MAX_TRUSTED_BYTES, parse, parse_stored
from tinymlaas.module.signing.keys import PublicKey, SignatureRefused, Signer
from tinymlaas.module.signing.pool_descriptions import sign_description
from tinymlaas.module.signing.stored_module import find_envelope
from tinymlaas.storage import keys
from tinymlaas.storage.health import StoreHealth
from tinymlaas.storage.interruptible import InterruptibleStore, call_interruptibly
from tinymlaas.storage.observed import failure_kind
from tinymlaas.storage.port import ObjectStore, ObjectUnusable, StoreUnavailable
from tinymlaas.system import fork_server
from tinymlaas.system.recent_values import RecentValues
from tinymlaas.workers.tasks.health import MachineHealth
from tinymlaas.workers.tasks.observations import EventKind, TaskEvent, count_open_requests
from tinymlaas.workers.tasks.progress import PAUSE_SECONDS, STARTING, CoalescedProgress
from tinymlaas.workers.tasks.task_end import make_end, retry_fields, validate_task_end
from tinymlaas.workers.tasks.task_process import Monitor, ToolsFactory, run_task
from tinymlaas.workers.tasks.task_trace import TaskTrace, Tracer, no_op_trace

# The attempts per task; a suspect task has one. It also limits how often a worker that is cut off
# gives the same action back.
DELIVERIES = 2
_KILLS_REMEMBERED = 1000  # limits both the cancelled tasks and the given-back actions in memory
_RECENT_RESULTS_BYTES = 32 << 20  # one task's result may have up to 8 MiB
_NO_BROKER_SECONDS = 60.0  # longer than a restart of the broker, which must not cost every build
# The limit on the log's last line in a progress report.
_MAX_LINE_CHARS = 400
# The name under which `StoreHealth` tracks the store requests of the running task.
_TASK = "the task's process"
_TAIL_SECONDS = 1.0  # between two reads of a running task's log

# How far a build is when a stage begins, in percent of its usual time. Other stages have no value.
_PERCENT = {
    "inspecting": 10,
    "compiling": 5,
    "building the library": 40,
    "linking for the board": 60,
    "running the reference": 70,
    "running on the host": 80,
    "running in the simulator": 80,
    "comparing with the reference": 90,
    "packing": 95,
    "running samples in the reference": 70,
    "running samples in the simulator": 80,
}
_log = logging.getLogger(__name__)
# The fork server imports these once, so that each task's process starts with them loaded.
_TASK_MODULES = ("tinymlaas.workers.build.build_stages", "tinymlaas.workers.tasks.task_process")


class Outbox(Protocol):
    """Sends a worker's messages. All methods can be called from any thread."""

    def tell(self, body: bytes) -> None:
        """Send a message to the scheduler, and wait for the broker's confirmation or raise."""
        ...

    def mention(self, body: bytes) -> None:
        """Send a best-effort message to the scheduler: no waiting, no errors, may be lost."""
        ...


@dataclass(frozen=True)
class WorkerIdentity:
    """A farm worker's pool, name, tinymlaas version and compiler description.

    The description is None in the pool that prepares models, which alone has `missing_extras`.
    """

    pool: str
    worker: str
    service: str
    description: CompilerDescription | None = None
    missing_extras: tuple[str, ...] = ()


@dataclass(frozen=True)
class HeartbeatTiming:
    """The interval at which a farm worker sends heartbeats to the scheduler."""

    heartbeat_seconds: float = 5.0


class BaseWorker(ABC):
    """Base class of farm workers: takes one task at a time, and reports to the scheduler.

    A subclass runs the task.
    """

    _progress_pause_seconds = 0.0  # a subclass that sets it must call `Monitor.beat` often

    def __init__(
        self,
        identity: WorkerIdentity,
        store: ObjectStore,
        outbox: Outbox,
        limits: HeartbeatTiming = HeartbeatTiming(),
        signer: Callable[[], PublicKey] | None = None,
        note: Callable[[TaskEvent], None] = lambda note: None,
        trace: Tracer = no_op_trace,
        authenticate: Callable[[ObjectStore], ObjectStore] = lambda store: store,
        store_health: StoreHealth | None = None,
    ) -> None:
        """Set up a farm worker that looks in `store` for builds that are already finished.

        `signer` is a function that asks the signing process for its public key. A module signed
        by another key only is treated as unfinished: its task just signs it again.
        `note` gets the observations of the task's process.
        `authenticate` wraps a store so that it returns only authentic results.
        `store_health` says when to give a task back; it should report to `send_heartbeat`.
        """
        self._who = identity
        self._store_health = store_health or StoreHealth()
        watched = self._store_health.wrap_store(store, lambda *_: None)
        self._store: ObjectStore = InterruptibleStore(watched, self._raise_if_cut_off)
        # The action of each task that was returned because this worker was cut off from the store.
        self._given_back: deque[str] = deque(maxlen=_KILLS_REMEMBERED)
        self._outbox = outbox
        self._limits = limits
        self._signer = signer
        self._authenticate = authenticate
        self._key: str | None = None  # the fingerprint of the signing key
        # The key that was last asked to sign the compiler's description, and the signature.
        self._description_key: PublicKey | None = None
        self._description_signature: str | None = None
        self._note = note
        self._trace = trace
        self._lock = threading.Lock()
        # The ids of cancelled tasks. A cancellation may arrive before its task.
        self._killed: deque[str] = deque(maxlen=_KILLS_REMEMBERED)
        self._task: PoolTask | None = None
        self._disconnected_at: float | None = None  # during the present task
        self._drop_reason: str | None = None  # why the present task is left to a peer
        # A task comes again if its connection is lost, often to the same worker.
        self._recent_results: RecentValues[str, TaskEnd] = RecentValues(_RECENT_RESULTS_BYTES)
        self._beat_at = 0.0  # when the last heartbeat was sent
        self._open_requests = 0  # of the task's process, to the store
        self._reported: WorkerStanding | None = None  # in the last heartbeat
        about = identity.description
        # The digest of the compiler's description, by which a roll call says that it is known.
        self._digest = None if about is None else sha256(about.model_dump_json().encode())
        # Until this time, heartbeats leave out the description, since the scheduler knows it.
        self._short_heartbeats_until = 0.0
        self._leaving = False  # the process is shutting down, and takes no more tasks
        self._giving_up = False  # it does not even finish the running task
        self.module_bytes = 0  # of the module that a task has made last
        self.outdated = False  # the compiler changed: a new process has to describe it

    def handle(self, body: bytes, deliveries: int = 1) -> TaskEnd:
        """Run the task in `body`, on its `deliveries`-th delivery, and send the result.

        Raises:
            MalformedMessage: it is no task. Set the message aside, another delivery would not help.
            Exception: the result could not be sent. The message has to be delivered again.
        """
        message = parse(body, TaskSent, MAX_TRUSTED_BYTES)
        task = message.data
        with self._lock:
            self._task = task
            self._disconnected_at = None
            self._drop_reason = None
        self.send_heartbeat()
        is_done = False
        try:
            with self._trace(message, deliveries) as trace:
                end = self._recent_results.get(task.task_id) or self._add_signer_fingerprint(
                    self._get_task_result(task, deliveries, trace)
                )
                if self._drop_reason and end.status is TaskStatus.KILLED:
                    # A peer runs it under the same id, so a report would end the peer's run.
                    _log.warning("gave up a task, since %s", self._drop_reason)
                    return end
                encoded = self._encode_task_ended(end, trace.start_publish_span(end))
                if (size := len(encoded)) > MAX_TRUSTED_BYTES:  # the scheduler would not read it
                    reason = f"its result has {size:,} bytes; the limit is {MAX_TRUSTED_BYTES:,}"
                    retained_fields = {"seconds": end.seconds, "log": end.log}
                    end = self._make_end(task, TaskStatus.FAILED, reason, **retained_fields)
                    encoded = self._encode_task_ended(end, trace.start_publish_span(end))
                self._recent_results.put(task.task_id, end, len(encoded))
                if end.status is TaskStatus.RETRY and self._store_health.is_cut_off:
                    self._given_back.append(task.action)
                self._outbox.tell(encoded)
                is_done = end.status is TaskStatus.DONE
        finally:
            with self._lock:
                self._task = None
                if task.task_id in self._killed:
                    self._killed.remove(task.task_id)
            # A successful result already tells the scheduler that this worker is idle. A heartbeat
            # after it is needed only if something else has changed.
            if not is_done or self._has_news():
                self.send_heartbeat()
        return end

    def on_broker_checked(self, now: float, *, is_connected: bool) -> None:
        """Stop a task that has long run without the broker, which gives it to another worker."""
        with self._lock:
            if is_connected:
                self._disconnected_at = None
            elif self._disconnected_at is None:
                self._disconnected_at = now
            elif now - self._disconnected_at > _NO_BROKER_SECONDS:
                self._drop_reason = "RabbitMQ cannot be reached"

    def _raise_if_cut_off(self) -> None:
        """End the running task if a peer has the store that this worker lacks.

        An upload that fills a slow link can make probes fail on each worker in turn. So after two
        such ends, only the time-outs of its own requests end the same work here.
        """
        task = self._task
        if (
            task
            and self._store_health.is_cut_off
            and self._given_back.count(task.action) < DELIVERIES
        ):
            raise StoreUnavailable(
                f"worker {self._who.worker} is cut off from the store. "
                "Check its connection to the store"
            )

    def _has_news(self) -> bool:
        """Return whether more has changed since the last heartbeat than that its task is over."""
        idle = {"action": None, "task_id": None}
        return self._reported is None or self._reported.model_copy(update=idle) != self._status(
            None
        )

    def _add_signer_fingerprint(self, end: TaskEnd) -> TaskEnd:
        """Add the signing key's fingerprint to a task's result, for the scheduler to check."""
        if end.outcome is None or end.outcome.archive_digest is None:
            return end
        with contextlib.suppress(TinymlaasError):  # the signer has just ended: its last key stays
            self.fetch_signer_fingerprint()
        return end.model_copy(update={"signer": self._key})

    def fetch_signer_fingerprint(self) -> None:
        """Fetch the fingerprint of the worker's signing key, to report in its heartbeats.

        Raises:
            Failure: it does not answer with a key.
        """
        self._key = None if self._signer is None else self._signer().fingerprint

    def update_description_signature(self, signer: Signer) -> None:
        """Sign the description in the heartbeats, unless this key has been asked to before.

        Raises:
            Failure: the signer does not answer.
        """
        if signer.public_key == self._description_key:
            return
        identity = self._who
        pool_description = PoolDescription(
            pool=identity.pool, service=identity.service, description=identity.description
        )
        with contextlib.suppress(SignatureRefused):  # it was started without --pool
            self._description_signature = sign_description(pool_description, signer)
        self._description_key = signer.public_key

    def _encode_task_ended(self, end: TaskEnd, traceparent: str | None) -> bytes:
        return TaskEnded(
            id=f"{end.task_id}-end",
            source=self._event_source(),
            data=end,
            traceparent=traceparent,
        ).to_json()

    def _make_end(self, task: PoolTask, status: TaskStatus, *reasons: str, **facts: Any) -> TaskEnd:
        return make_end(task, self._who.worker, status=status, reasons=reasons, **facts)

    def handle_control_message(self, body: bytes) -> None:
        """Handle a control message: cancel a task, now or on arrival, or answer a roll call.

        Raises:
            MalformedMessage: it is neither.
        """
        if RollCalled.TYPE.encode() in body:
            call = parse(body, RollCalled, refuse_unknown=False).data
            if call.peer_has_store is not None:
                self._store_health.on_peer_report(call.peer_has_store)
                return
            is_known = self._digest in call.known
            self._short_heartbeats_until = (
                time.monotonic() + SHORT_HEARTBEAT_SECONDS if is_known else 0.0
            )
            self.send_heartbeat()
            return
        task_id = parse(body, TaskKilled).data.task_id
        with self._lock:
            # If two workers run one task, a copy id cancels only the copy of the worker it names.
            if self._task and task_id == make_copy_id(self._task.task_id, self._who.worker):
                self._drop_reason = "another worker has begun it earlier"
            elif task_id not in self._killed:
                self._killed.append(task_id)

    def send_heartbeat(self, has_probed_store: bool = False) -> None:
        """Send the scheduler a heartbeat with this worker's state; call it every few seconds.

        With `has_probed_store`, it offers to take the work of peers that lack the store.
        """
        with self._lock:
            task = self._task
            self._beat_at = time.monotonic()
        name = f"{self._who.worker}-{self._beat_at:.3f}"
        source = self._event_source()
        heartbeat = self._status(task)
        self._reported = heartbeat
        if has_probed_store and not (heartbeat.leaving or self._leaving):
            heartbeat = heartbeat.model_copy(update={"has_store": True})
        # A short heartbeat leaves out the compiler's description. One with `leaving` is always
        # full: it may be the last, so a scheduler that lacks the description could not ask again.
        if self._beat_at < self._short_heartbeats_until and not heartbeat.leaving:
            short = heartbeat.model_copy(update={"description": None})
            self._try_send(WorkerAlive(id=name, source=source, data=short))
        else:
            self._try_send(WorkerSeen(id=name, source=source, data=heartbeat))

    def forget_roll_call(self) -> None:
        """Send full heartbeats again, since another scheduler's roll call may have been missed."""
        self._short_heartbeats_until = 0.0

    def _status(self, task: PoolTask | None) -> WorkerStanding:
        """Return the content of a heartbeat while `task` runs, or while idle if it is None.

        Its `leaving` means "do not count on this worker", whether that shuts down or only lacks
        the store. Its `has_store` is None unless there is something to tell the peers.
        """
        lacks_store = self._store_health.lacks_store
        return WorkerStanding(
            pool=self._who.pool,
            worker=self._who.worker,
            service=self._who.service,
            description=self._who.description,
            description_digest=self._digest,
            missing_extras=self._who.missing_extras,
            description_signature=self._description_signature,
            action=task.action if task else None,
            task_id=task.task_id if task else None,
            leaving=(self._leaving or lacks_store) and (task is None or self._giving_up),
            has_store=False if self._store_health.needs_peer else None,
            waits_for=self.describe_store_outage(),
            signer=self._key,
        )

    def describe_store_outage(self) -> str | None:
        """Return a description of the object store outage that this worker waits on, or None."""
        return self._store_health.describe_outage()

    def announce_leaving(self) -> None:
        """Report that this worker takes no more tasks; a running task continues."""
        self._leaving = True
        self.send_heartbeat()

    def abandon_task(self) -> None:
        """Tell the scheduler that this worker is quitting mid-task, so another gets the task.

        The task is not counted as the cause.
        """
        self._leaving = self._giving_up = True
        self.send_heartbeat()

    def _get_task_result(self, task: PoolTask, deliveries: int, trace: TaskTrace) -> TaskEnd:
        """Return a task's result: cached if possible, else by running it if this worker may."""
        if not self._not_cancelled(task):
            return self._make_end(task, TaskStatus.KILLED)
        try:
            outcome = self._load_stored_outcome(task, deliveries)
        except (StoreError, RetryableFailure) as error:
            return make_end(task, self._who.worker, **retry_fields(error, task.pool))
        if outcome is not None:
            return self._make_end(task, TaskStatus.DONE, outcome=outcome, cached=True)
        if deliveries > (1 if task.suspect else DELIVERIES):
            reason = f"it was delivered {deliveries - 1} times before and never finished"
            return self._make_end(task, TaskStatus.SUSPECT, reason)
        stale = self._version_mismatch(task)
        if stale is not None:
            return self._make_end(task, TaskStatus.STALE, stale)
        return self._run_with_progress(task, deliveries, trace)

    def _not_cancelled(self, task: PoolTask) -> bool:
        with self._lock:
            return task.task_id not in self._killed and not self._drop_reason

    def _load_stored_outcome(self, task: PoolTask, deliveries: int = 1) -> Outcome | None:
        """Return the stored outcome of a build if its module is there, and signed if need be."""
        kind, work = decode_task(task.work)
        if (candidate := kind.candidate(work)) is None:
            return None
        pool = candidate.compiler
        # Asked first, because a build could not be stored while the signer is away.
        public_key = None if self._signer is None else self._signer()
        # A new model is unlikely to have an outcome, and the task's process looks for one anyway.
        if task.is_new_model and deliveries == 1:
            return None
        try:
            stored_json = self._authenticate(self._store).get(
                keys.action_outcome(pool, task.action)
            )
            outcome = parse_stored(stored_json, Outcome)
            if (archive := outcome.archive_digest) is not None:
                self._store.get(keys.module_archive(archive))
        except (ObjectUnusable, ValidationError):  # the task's process reports and replaces it
            return None
        if not outcome.is_valid_for(pool, task.action):
            return None
        # With `signs_winners_only`, a build is unsigned: a later task signs the job's best module.
        if archive is None or public_key is None or task.signs_winners_only:
            return outcome
        return outcome if find_envelope(self._store, archive, public_key) else None

    def _version_mismatch(self, task: PoolTask) -> str | None:
        """Return why this worker's tinymlaas or compiler version does not fit `task`, or None."""
        if task.service != self._who.service:
            return f"worker {self._who.worker} runs another version of tinymlaas"
        kind, work = decode_task(task.work)
        if (required_version := kind.compiler(work)) is None:
            return None
        description = self._who.description
        if (
            description is None
            or self.outdated
            or (description.version, description.build) != required_version
        ):
            return f"worker {self._who.worker} has another version of {task.pool}"
        return None

    def _run_with_progress(self, task: PoolTask, deliveries: int, trace: TaskTrace) -> TaskEnd:
        """Run a task while reporting its stages and sending heartbeats; return its checked end."""
        initial_report = TaskStanding(
            task_id=task.task_id,
            action=task.action,
            pool=task.pool,
            worker=self._who.worker,
            attempt=deliveries,
            stage=STARTING,
        )
        steps = itertools.count(1)

        def send(stage: str, tail: str | None) -> None:
            line = _last_line(tail)
            changes = {"stage": stage, "percent": _PERCENT.get(stage), "line": line, "tail": tail}
            event = TaskProgressed(
                id=f"{task.task_id}-{next(steps)}",
                source=self._event_source(),
                traceparent=trace.traceparent,
                data=initial_report.model_copy(update=changes),
            )
            self._try_send(event)

        # A task that may have killed a worker reports each stage, which its quarantine then names.
        is_suspect = deliveries > 1 or task.suspect
        progress = CoalescedProgress(send, 0.0 if is_suspect else self._progress_pause_seconds)

        def beat() -> None:
            self._raise_if_cut_off()
            progress.send_if_due()
            if time.monotonic() - self._beat_at >= self._limits.heartbeat_seconds:
                self.send_heartbeat()

        progress.report(STARTING, None)
        watch = Monitor(
            progress.report, lambda: self._not_cancelled(task), beat, _TAIL_SECONDS, self._on_event
        )
        try:
            end, log = self._run(task, watch)
        except StoreError as error:  # cut off, no credentials, or no room for the result
            self._store_health.on_request_ended(_TASK, failure_kind(error))
            return make_end(task, self._who.worker, **retry_fields(error, task.pool))
        except (OSError, TinymlaasError) as error:  # no space for its folder, or no new process
            return self._retry_result(task, error)
        finally:
            self._open_requests = 0
            self._store_health.forget_request(_TASK)
        end = validate_task_end(end, task, self._who.worker, self._store, self._on_module_read)
        self.outdated |= end.status is TaskStatus.STALE and self._who.description is not None
        return end.model_copy(update={"log": self._store_log(log)})

    def _on_module_read(self, archive: bytes) -> None:
        self.module_bytes = len(archive)

    @abstractmethod
    def _run(self, task: PoolTask, watch: Monitor) -> tuple[TaskEnd, bytes]:
        """Execute a farm task, and return its result message and its log output."""

    def _on_event(self, note: TaskEvent) -> None:
        """Pass an event of the task's process on to the store's health and to the metrics."""
        # `STORE_CALL` begins a request to the store. `STORE` ends one, with any fault as `detail`.
        if note.what is EventKind.STORE:
            self._store_health.on_request_ended(_TASK, note.detail or None)
        if note.what in (EventKind.STORE_CALL, EventKind.STORE):
            self._open_requests = count_open_requests(self._open_requests, note)
            if self._open_requests:
                self._store_health.on_request_started(_TASK)
        if note.what is not EventKind.STORE_CALL:
            self._note(note)

    def _retry_result(self, task: PoolTask, error: OSError | TinymlaasError) -> TaskEnd:
        """Return a retry result for a task that this worker could not start."""
        if isinstance(error, TinymlaasError):
            reasons = error.reasons
        else:
            reasons = (error.strerror or str(error),)
        worker = self._who.worker
        messages = (f"worker {worker} cannot run it: {reason}" for reason in reasons)
        return self._make_end(task, TaskStatus.RETRY, *messages)

    def _store_log(self, log: bytes) -> str | None:
        """Store a task's log in the object store and return its digest, or None on failure.

        The task still succeeds if its log cannot be stored.
        """
        if not log.strip():
            return None
        try:
            self._store.put(keys.blob_of(log), log)
        except StoreError as error:
            _log.warning("a job's log was not stored", extra={"reasons": error.reasons})
            return None
        return sha256(log)

    def _try_send(self, event: Event) -> None:
        self._outbox.mention(event.to_json())

    def _event_source(self) -> str:
        return f"tinymlaas/workers/{self._who.worker}"


class PoolWorker(BaseWorker):
    """A farm worker that runs each task in a separate process."""

    _progress_pause_seconds = PAUSE_SECONDS

    def __init__(
        self,
        identity: WorkerIdentity,
        opener: ToolsFactory | Callable[[], ToolsFactory],
        store: ObjectStore,
        outbox: Outbox,
        limits: HeartbeatTiming = HeartbeatTiming(),
        signer: Callable[[], PublicKey] | None = None,
        note: Callable[[TaskEvent], None] = lambda note: None,
        trace: Tracer = no_op_trace,
        try_write: Callable[[keys.Key, int], None] = lambda *_: None,
        health: MachineHealth | None = None,
        authenticate: Callable[[ObjectStore], ObjectStore] = lambda store: store,
        store_health: StoreHealth | None = None,
    ) -> None:
        """Set up a worker that runs tasks in subprocesses; `BaseWorker` explains most arguments.

        A task's process opens its own store with `opener`. If that is a function, it is called
        before each task to get the `ToolsFactory`. `try_write` raises StoreError unless the store
        would take so many bytes under a key. `health` checks the machine before each task, and
        after one that fails.
        """
        super().__init__(
            identity, store, outbox, limits, signer, note, trace, authenticate, store_health
        )
        fork_server.preload(*_TASK_MODULES)
        self._opener = opener
        self._try_write = try_write
        self._health = health or MachineHealth()
        # The key and size in bytes of the largest write that the store failed in the last task.
        self._failed_write: tuple[keys.Key, int] | None = None

    def _status(self, task: PoolTask | None) -> WorkerStanding:
        """Return the heartbeat. An idle worker on a faulty machine pauses, and says `leaving`."""
        heartbeat = super()._status(task)
        fault = self._health.fault
        if fault is None or task is not None:
            return heartbeat
        return heartbeat.model_copy(update={"leaving": True, "fault": fault})

    def _run_with_progress(self, task: PoolTask, deliveries: int, trace: TaskTrace) -> TaskEnd:
        """Run a task. If this machine is at fault, ask for a retry instead of failing it."""
        self._health.check()
        if (fault := self._health.fault) is not None:
            # With `waits_for` the scheduler does not count this try.
            return self._make_end(task, TaskStatus.RETRY, fault.summary, waits_for="another worker")
        end = super()._run_with_progress(task, deliveries, trace)
        if end.status not in (TaskStatus.FAILED, TaskStatus.RETRY) or end.waits_for:
            return end
        # The signal that stops this worker may have reached the task's tools too.
        is_stopping = self._leaving
        fault = None if is_stopping else self._health.check(thorough=True)
        if fault is not None:
            end = end.model_copy(update={"reasons": (*end.reasons, fault.summary)})
        if fault or is_stopping or MachineFault.code in map(code_of, end.reasons):
            # This try counts, since the model may be the cause, as by using up the memory.
            return end.model_copy(update={"status": TaskStatus.RETRY, "outcome": None})
        return end

    def _run(self, task: PoolTask, watch: Monitor) -> tuple[TaskEnd, bytes]:
        """Run a task, unless the store would still fail the write that ended the last one.

        Such a task is sent again every few seconds until the store is mended, and each time its
        work would be lost.
        """
        if self._failed_write is not None:
            try:
                call_interruptibly(self._raise_if_cut_off, self._try_write, *self._failed_write)
            except StoreError as error:
                if retry_fields(error, task.pool)["waits_for"]:
                    raise
        self._failed_write = None
        opener = self._opener
        if not isinstance(opener, ToolsFactory):
            self._store_health.on_request_started(_TASK)  # it may renew the credentials
            opener = call_interruptibly(self._raise_if_cut_off, opener)
            self._store_health.forget_request(_TASK)
        end, log = run_task(task, self._who.worker, opener, watch)
        if end.waits_for is None:
            self._failed_write = None
        return end, log

    def _on_event(self, note: TaskEvent) -> None:
        if note.what is EventKind.STORE_WRITE_FAILED:
            # Keep the largest write. The event's `detail` is its size.
            if self._failed_write is None or int(note.detail) > self._failed_write[1]:
                self._failed_write = keys.Key(note.name), int(note.detail)
        else:
            super()._on_event(note)


def _last_line(tail: str | None) -> str | None:
    lines = [line.strip() for line in (tail or "").split("\n") if line.strip()]
    return lines[-1][-_MAX_LINE_CHARS:] if lines else None
