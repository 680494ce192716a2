"""The scheduler's main loop: one thread makes all decisions, others wait for the store.

Every input (a message, an answer of the store, a confirmation of the broker) becomes a call in the
inbox. The loop makes these calls one after the other, then carries out the core's effects. If the
store or the broker does not answer, the loop tries again until it does. Meanwhile no message is
acknowledged, so nothing is lost.
"""

from __future__ import annotations

import contextlib
import contextvars
import heapq
import itertools
import logging
import queue
import threading
import time
from collections import deque
from collections.abc import Callable, Hashable, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass, replace
from enum import Enum
from functools import partial
from typing import Any, TypeVar

from tinymlaas.contract.digest import digest_of
from tinymlaas.contract.errors import TinymlaasError
from tinymlaas.contract.job.client_messages import JobEnded, JobState, routing_key
from tinymlaas.contract.job.delivery import AckToken, Delivery, Reply
from tinymlaas.contract.job.faults import Fault, find_causing_fault
from tinymlaas.contract.job.pool_messages import PREPARE_POOL, PoolDescription
from tinymlaas.contract.module.board_times import BoardTime
from tinymlaas.observability.log_context import bind
from tinymlaas.scheduler import effects as do
from tinymlaas.scheduler.core import Core
from tinymlaas.scheduler.ports import (
    Clock,
    Confirmed,
    EventPublisher,
    MessageSource,
    ModuleLost,
    OrderFacts,
    PoolSender,
    SchedulerStore,
    Unreachable,
)
from tinymlaas.scheduler.runtime.busy_time import BusyTime
from tinymlaas.scheduler.runtime.fair_threads import FairThreads
from tinymlaas.scheduler.runtime.inbox import MessageDispatcher, MessageMemoryBudget
from tinymlaas.system.recent_values import RecentValues

_log = logging.getLogger("tinymlaas.scheduler.service")  # operators filter logs by this name
_TICK_SECONDS = 1.0
_BATCH = 256
_PLANNED_JOBS_BYTES = 4 << 20
_REFUSAL_CHECKS_AT_ONCE = 4  # the other threads are left to the jobs that were accepted
_UPLOAD_THREADS = 8  # at 75 ms a request, they store 50 models a second
_LETTER_SECONDS = 1.0
_RECORD_SECONDS = 10.0
_FIRST_RETRY_SECONDS = 0.1
_MAX_RETRY_SECONDS = 5.0
_FAULT_TRIES = 2  # earlier refusals may pass, as when a damaged record is being replaced
_REPLY_TRIES = 15  # about a minute: a client's queue may refuse for ever

T = TypeVar("T")
_Submit = Callable[[Callable[[], None]], object]


class QueueRole(Enum):
    """The kind of messages in a queue: clients' requests, their questions and cancellations, or
    workers' reports.
    """

    REQUESTS = "requests"
    CONTROL = "control"
    WORKERS = "workers"


@dataclass(frozen=True)
class Ports:
    """Everything outside the scheduler.

    `roles` maps the names of queues to their roles. Messages are trusted by their queue, so no
    client can pass for a worker. `memory` is a store that answers only from memory: see
    `CacheMiss`. `away` tells which services are away. `read_usage` makes a tenant's usage known to
    the core's quota; it may wait for the store.
    """

    source: MessageSource
    roles: Mapping[str, QueueRole]
    pools: PoolSender
    events: EventPublisher
    store: SchedulerStore
    clock: Clock
    memory: SchedulerStore | None = None
    away: Callable[[], Unreachable] = Unreachable
    read_usage: Callable[[str], None] = lambda _: None


class Service:
    """Runs one scheduler. It may be killed at any moment, and loses nothing."""

    def __init__(self, core: Core, ports: Ports, threads: int = 32, name: str = "") -> None:
        """Prepare to run. Up to `threads` calls wait for the store at a time, besides uploads.

        `name` is the scheduler's name on status pages.
        """
        self._core = core
        self._ports = ports
        self._inbox: queue.SimpleQueue[Callable[[], None]] = queue.SimpleQueue()
        self._store_threads = ThreadPoolExecutor(max_workers=threads, thread_name_prefix="store")
        self._upload_threads = FairThreads(_UPLOAD_THREADS, "upload", core.tenant_weight)
        self._later: list[tuple[float, int, Callable[[], None]]] = []
        self._order = itertools.count()
        self._stopping = threading.Event()
        self.budget = MessageMemoryBudget()
        self._other_budget = (
            MessageMemoryBudget()
        )  # cancellations and workers' messages never wait for the store
        self._taken = self._reading = 0
        self._upload_bytes = 0
        self._unstored_pools: dict[str, PoolDescription] = {}
        self._pending_refusals: deque[do.ReadBeforeRefusing] = deque()
        self._record_was_read = RecentValues[do.JobKey, bool](_PLANNED_JOBS_BYTES)
        self._model_is_new = RecentValues[do.JobKey, bool](_PLANNED_JOBS_BYTES)
        intake = MessageDispatcher(core, name)
        self._takers: dict[QueueRole, Callable[[Delivery], None]] = {
            QueueRole.REQUESTS: core.on_compile_request,
            QueueRole.CONTROL: intake.handle_control_message,
            QueueRole.WORKERS: intake.handle_worker_message,
        }
        self.last_turn = self._tick_at = ports.clock.seconds()
        self.failed = False
        self._is_deactivated = False
        self._term = 0  # grows whenever the lock is lost
        self._loop_load = BusyTime(1, ports.clock.seconds)
        self._store_load = BusyTime(threads, ports.clock.seconds)

    def busy_seconds(self) -> dict[str, float]:
        """Return for how long the loop, and the average thread for the store, have been busy."""
        return {"loop": self._loop_load.seconds(), "store": self._store_load.seconds()}

    def stop(self) -> None:
        """Make `run` return soon. May be called by any thread or signal handler."""
        self._stopping.set()
        self._close_budgets()
        self._inbox.put(lambda: None)

    def deactivate(self) -> None:
        """Stop all work on jobs until the source is active again. Any thread may call this."""
        self._inbox.put(self._on_deactivated)

    def _on_deactivated(self) -> None:
        self._is_deactivated = True
        self._term += 1
        self.budget.release(self._upload_bytes)
        self._upload_bytes = 0
        self._core.on_deactivated()

    def _on_activated(self) -> None:
        self._is_deactivated = False
        self._core.on_activated()

    def _close_budgets(self) -> None:
        self.budget.close()
        self._other_budget.close()

    def run(self) -> None:
        """Run the scheduler's loop until `stop`. Unfinished jobs stay queued for the next one.

        An unexpected exception also ends the loop and sets `failed`, as the core's state may be
        inconsistent. The next scheduler starts from the broker and the store, which are consistent.
        The messages that caused the exception go to the dead letters, so that it does not happen
        again.
        """
        ports = self._ports
        ports.source.start(self._deliver, lambda: self._inbox.put(self._on_activated))
        while not self._stopping.is_set():
            try:
                self._run_once()
            except Exception as error:
                self._stop_on_internal_error(error)
        self._close_budgets()
        ports.source.stop()
        for roll_call in self._core.descriptions.closing_roll_calls(ports.clock.seconds()):
            self._perform_pool_effect(roll_call)
        self._upload_threads.shutdown()
        self._store_threads.shutdown(wait=True, cancel_futures=True)

    def _run_once(self) -> None:
        with self._loop_load:
            seconds = self._do_due_work()
        self._drain_inbox(seconds)

    def _do_due_work(self) -> float:
        """Run timers and the core's effects; return the seconds until the next timer."""
        now = self.last_turn = self._ports.clock.seconds()
        if now >= self._tick_at:
            self._core.away = self._ports.away()
            self._core.tick()
            self._tick_at = now + _TICK_SECONDS
        while self._later and self._later[0][0] <= now:
            heapq.heappop(self._later)[2]()
        self._perform_effects()
        next_retry = self._later[0][0] if self._later else self._tick_at
        return min(self._tick_at, next_retry) - now

    def _drain_inbox(self, seconds: float) -> None:
        """Wait up to `seconds` for callbacks in the main loop's inbox, then run a batch of them."""
        try:
            first = self._inbox.get(timeout=max(seconds, 0.001))
            with self._loop_load:
                first()
                for _ in range(_BATCH):
                    self._inbox.get_nowait()()
        except queue.Empty:
            pass

    def _perform_effects(self) -> None:
        while effects := self._core.drain_effects():
            for effect in effects:
                key = getattr(effect, "key", None)
                with bind(self._core.job_log_fields(key) if key else {}):
                    self._perform_effect(effect)
        if self._taken:  # only now, as files of requests count until they are stored
            self.budget.release(self._taken)
            self._taken = 0

    def _deliver(self, delivery: Delivery) -> None:
        """Accept a message in the source's thread, which waits while too much is in memory."""
        role = self._ports.roles[delivery.token.source]
        budget = self.budget if role is QueueRole.REQUESTS else self._other_budget
        if budget.admit(len(delivery.body)):
            self._inbox.put(partial(self._pass_to_core, delivery, role))

    def _pass_to_core(self, delivery: Delivery, role: QueueRole) -> None:
        """Pass a broker message to the scheduler's state machine."""
        if role is QueueRole.REQUESTS:
            self._taken += len(delivery.body)
        else:
            self._other_budget.release(len(delivery.body))
        if self.failed or self._is_deactivated:  # the broker delivers it again
            return
        try:
            self._takers[role](delivery)
        except Exception as error:
            self._stop_on_internal_error(error, delivery.token)

    def _stop_on_internal_error(self, error: Exception, *tokens: AckToken) -> None:
        """Stop the scheduler after an unexpected exception, and dead-letter the messages
        behind it.
        """
        current = [f"{tenant}/{job_id}" for tenant, job_id in self._core.jobs_at_fault]
        _log.exception(
            "internal error: the scheduler stops, and the next one continues",
            extra={"jobs": current},
        )
        self.failed = True
        self._stopping.set()
        reason = _internal_error_message(error)
        dead = dict.fromkeys(tokens, True)
        for key in self._core.jobs_at_fault:
            ended = self._fail_job_on_internal_error(key, reason)
            dead |= dict.fromkeys(self._core.take_tokens(key), ended)
        for token in filter(dead.get, dead):
            self._ports.source.dead_letter(token, reason)
        time.sleep(_LETTER_SECONDS)  # the next scheduler receives what is not sent by then

    def _fail_job_on_internal_error(self, key: do.JobKey, reason: str) -> bool:
        """Store and publish a job's failure by an internal error, so that its client stops waiting.

        Return False if the store or the broker does not answer: then the request must be delivered
        again, and the next scheduler publishes the end.
        """
        event = self._core.make_failure_record(key, reason)
        if event is None:
            return True
        ports = self._ports
        try:
            kept = self._store_threads.submit(ports.store.save_final, event).result(_RECORD_SECONDS)
        except TimeoutError:  # the store may hang, or all threads wait for it
            _log.warning(
                "a job's result was not stored", extra={"reason": "the store does not answer"}
            )
            return False
        except TinymlaasError as error:
            _log.warning("a job's result was not stored", extra=_reason_field(error))
            if error.retryable:
                return False
            kept = event
        except Exception:  # the fault may lie in the very data to be stored
            _log.exception("a job's result cannot be stored")
            kept = event
        end, body = kept.data, kept.to_json()
        answer: Future[Exception | None] = Future()
        topic, job = routing_key(end.tenant, end.job_id, end.state), self._core.unfinished.get(key)
        ports.events.publish(topic, body, answer.set_result, job.correlation_id if job else None)
        try:
            problem = answer.result(_RECORD_SECONDS)
        except TimeoutError:
            problem = TimeoutError("the broker does not answer")
        if problem is not None:
            _log.warning("a job's result was not published", extra=_reason_field(problem))
            return False
        for reply in self._core.reply_queues_of(key):
            ports.events.reply(reply, body)
        return True

    # Effects

    def _perform_effect(self, effect: do.Effect) -> None:
        ports = self._ports
        match effect:
            case do.Ack(token):
                ports.source.ack(token)
            case do.DeadLetter(token, reason):
                ports.source.dead_letter(token, reason)
            case do.Refuse() | do.ReplyBusy() | do.ReadBeforeRefusing():
                self._perform_refusal(effect)
            case do.StoreFiles():
                self._store_request_files(effect)
            case do.ReadOrderFacts(key, order, repair):
                # Inspections are stored under their worker's version, which may not be ours.
                version = self._core.known.service_version(PREPARE_POOL)
                self._query_cached(
                    lambda store: store.read_facts(key[0], key[1], order, version, repair),
                    partial(self._on_order_facts_read, key),
                    partial(self._core.fail_job, key),
                    key,
                )
            case do.ReadOutcomes():
                failed = partial(self._core.fail_job, effect.key)
                self._query_cached(
                    partial(self._read_outcomes, effect),
                    lambda answer: answer(),
                    failed,
                    effect.key,
                )
            case do.ReadBoardTimes(key, action):
                read = partial(self._read_board_times, effect)
                answer = partial(self._core.on_times_read, key, action)
                self._query(read, answer, partial(self._core.fail_job, key), key)
            case do.StoreRaceRecord(key, core, record):
                is_new = bool(self._model_is_new.get(key))
                self._write_best_effort(lambda: ports.store.store_race_record(core, record, is_new))
            case do.SendTask() | do.KillTask() | do.PollWorkers() | do.StorePool() | do.ReadPools():
                self._perform_pool_effect(effect)
            case do.PublishStatus():
                self._publish_status(effect)
            case do.SendAnswer(reply, body):
                ports.events.reply(reply, body)
            case do.SaveFinalRecord():
                self._query(
                    _FinalRecordWriter(ports.store, effect),
                    partial(self._on_final_record_stored, effect),
                    lambda reason: self._on_final_record_not_stored(effect, reason),
                    effect.key,
                )

    def _perform_refusal(self, effect: do.Refuse | do.ReplyBusy | do.ReadBeforeRefusing) -> None:
        match effect:
            case do.Refuse():
                confirmed = self._loop_callback(self._after_refusal, effect)
                self._ports.events.reply(effect.reply, effect.event.to_json(), confirmed)
            case do.ReplyBusy():
                self._reject_as_busy(effect)
            case do.ReadBeforeRefusing():
                self.budget.add(effect.size)
                self._pending_refusals.append(effect)
                self._check_next_refusal()

    def _check_next_refusal(self) -> None:
        if not self._pending_refusals or self._reading >= _REFUSAL_CHECKS_AT_ONCE:
            return
        effect = self._pending_refusals.popleft()
        self._reading += 1

        def read() -> JobEnded | None:
            self._ports.read_usage(effect.key[0])
            return self._ports.store.read_job_record(*effect.key)

        def found(record: JobEnded | None) -> None:
            self._reading -= 1
            self.budget.release(effect.size)
            self._check_next_refusal()
            try:
                self._core.reconsider_request(effect.token, record)
            except Exception as error:
                self._stop_on_internal_error(error, effect.token)

        with bind({"tenant": effect.key[0], "job_id": effect.key[1]}):
            self._query(read, found, lambda _: found(None))

    def _store_request_files(self, effect: do.StoreFiles) -> None:
        key, size = effect.key, sum(map(len, effect.files))
        self.budget.add(size)
        self._upload_bytes += size

        def release() -> None:
            self._upload_bytes -= size
            self.budget.release(size)

        def kept(_: None) -> None:
            release()
            self._core.on_files_stored(key)

        def broken(reason: str) -> None:
            release()
            self._core.fail_job(key, reason)

        self._query_cached(
            lambda store: store.store_files(key[0], effect.files),
            kept,
            broken,
            key,
            submit=partial(self._upload_threads.submit, key[0], effect.priority),
        )

    def _perform_pool_effect(
        self, effect: do.SendTask | do.KillTask | do.PollWorkers | do.StorePool | do.ReadPools
    ) -> None:
        ports = self._ports
        match effect:
            case do.SendTask():
                self._send_task(effect)
            case do.KillTask(pool, body) | do.PollWorkers(pool, body):
                ports.pools.kill(pool, body)
            case do.StorePool(description):
                is_storing = description.pool in self._unstored_pools
                self._unstored_pools[description.pool] = description
                if not is_storing:
                    self._store_description(description)
            case do.ReadPools(pools):
                self._query(lambda: ports.store.read_pools(pools), self._core.on_stored_pools_read)

    def _store_description(self, description: PoolDescription) -> None:
        """Store a pool's description, and only then a later one, which must not be overtaken."""

        def store_next(_: object) -> None:
            latest = self._unstored_pools[description.pool]
            if latest is description:
                del self._unstored_pools[description.pool]
            else:
                self._store_description(latest)

        write = partial(self._ports.store.store_pool_description, description)
        self._query(partial(self._call_in_term, self._term, write), store_next, store_next)

    def _read_board_times(self, wanted: do.ReadBoardTimes) -> Mapping[str, BoardTime]:
        read = partial(self._ports.store.read_board_times, wanted.pool, wanted.modules)
        return max(map(read, wanted.conditions), key=len)

    def _on_order_facts_read(self, key: do.JobKey, facts: OrderFacts) -> None:
        self._record_was_read.put(key, facts.record_was_read)
        self._model_is_new.put(key, facts.model_is_new)
        self._core.on_order_facts_read(key, facts)

    def _read_outcomes(self, wanted: do.ReadOutcomes, store: SchedulerStore) -> Callable[[], None]:
        """Read outcomes, and return the call that passes them to the core.

        If a worker would be needed, look first whether the job has already ended. If not, storing
        its record will show that, which saves a request to the store.
        """
        key = wanted.key
        outcomes = {} if self._model_is_new.get(key) else store.read_outcomes(wanted.actions)
        whole = len(outcomes) == len(wanted.actions)
        if (wanted.judged or not whole) and not self._record_was_read.get(key):
            record = store.read_job_record(*key)
            if record is not None and not wanted.outdated(record):
                return partial(self._core.on_job_record_read, key, record)
            self._record_was_read.put(key, True)
        races = () if whole or wanted.core is None else store.read_race_records(wanted.core)
        return partial(self._core.on_stored_outcomes_read, key, outcomes, races)

    def _publish_status(self, effect: do.PublishStatus) -> None:
        standing, body = effect.event.data, effect.event.to_json()
        if effect.reply is not None:
            self._ports.events.reply(effect.reply, body)
        elif standing.state is not None:
            key = routing_key(standing.tenant, standing.job_id, standing.state)
            self._ports.events.publish(key, body)

    def _after_refusal(self, effect: do.Refuse | do.ReplyBusy, error: Exception | None) -> None:
        source = self._ports.source
        if error is None:
            source.ack(effect.token)
        else:
            source.dead_letter(effect.token, "; ".join(effect.event.data.reasons))

    def _reject_as_busy(self, effect: do.ReplyBusy) -> None:
        """Send "farm busy" to a request's sender and all listeners; if that fails,
        dead-letter it.
        """
        events, end, body = self._ports.events, effect.event.data, effect.event.to_json()
        if effect.reply is not None:
            events.reply(effect.reply, body)
        key = routing_key(end.tenant, end.job_id, end.state)
        events.publish(
            key, body, self._loop_callback(self._after_refusal, effect), effect.correlation_id
        )

    def _send_task(self, effect: do.SendTask, tries: int = 0) -> None:
        def confirmed(error: Exception | None) -> None:
            if error is not None:
                _log.warning("task not sent", extra={"to": effect.pool, **_reason_field(error)})
                self._retry_later(tries, lambda: self._send_task(effect, tries + 1))

        self._ports.pools.send(effect.pool, effect.body, self._loop_callback(confirmed))

    def _on_final_record_stored(
        self, effect: do.SaveFinalRecord, answer: tuple[JobEnded, bytes] | ModuleLost
    ) -> None:
        if isinstance(answer, ModuleLost):
            self._core.on_module_lost(effect.key, str(answer))
            return
        kept, body = answer
        if self._core.on_job_record_saved(effect.key, kept):
            self._publish_end(effect, kept, body)

    def _on_final_record_not_stored(self, effect: do.SaveFinalRecord, reason: str) -> None:
        """Store a failure, as the job's real end cannot be stored. If even that is impossible,
        publish the end and move the request to the dead letters.
        """
        failure = self._core.make_failure_record(effect.key, reason)
        if failure is not None and effect.event.data.reasons != failure.data.reasons:
            self._perform_effect(replace(effect, event=failure, log=None))
            return
        for token in self._core.take_tokens(effect.key):
            self._ports.source.dead_letter(token, reason)
        self._publish_end(effect, effect.event, effect.event.to_json())

    def _publish_end(
        self, effect: do.SaveFinalRecord, kept: JobEnded, body: bytes, tries: int = 0
    ) -> None:
        """Publish the stored record until the broker has it, then send it to the reply queues."""

        def confirmed(error: Exception | None) -> None:
            if error is not None:
                _log.warning("a job's result was not published", extra=_reason_field(error))
                self._retry_later(tries, lambda: self._publish_end(effect, kept, body, tries + 1))
                return
            self._reply_with_final_record(effect, kept.data.state, body, ())

        end = kept.data
        key = routing_key(end.tenant, end.job_id, end.state)
        self._ports.events.publish(key, body, self._loop_callback(confirmed), effect.correlation_id)

    def _reply_with_final_record(
        self,
        effect: do.SaveFinalRecord,
        state: JobState,
        body: bytes,
        replied_to: tuple[Reply, ...],
        refused_by: tuple[Reply, ...] = (),
        tries: int = 0,
    ) -> None:
        """Send the record, `body`, to the next reply queue, until the broker has it or says that
        there is no such queue. Those that refuse it are tried again after the others. When all have
        it, the job is over.

        A client whose queue is gone finds the record in the store. If the same request has come
        from another client meanwhile, that one gets the record too, as its request is not delivered
        again.
        """
        later = self._core.reply_queues_of(effect.key, effect.received)
        left = [r for r in (*effect.replies, *later) if r not in replied_to]
        if not left:
            self._core.on_finished(effect.key, state, effect.received)
            return
        send = partial(self._reply_with_final_record, effect, state, body)
        reply = next((each for each in left if each not in refused_by), None)
        if reply is None:
            self._retry_later(tries, partial(send, replied_to, (), tries + 1))
            return

        def answered(error: Exception | None) -> None:
            passing = isinstance(error, TinymlaasError) and error.retryable
            if not passing or tries >= _REPLY_TRIES:
                send((*replied_to, reply), refused_by, tries)
                return
            _log.warning("a job's result was not sent to its client", extra=_reason_field(error))
            send(replied_to, (*refused_by, reply), tries)

        self._ports.events.reply(reply, body, self._loop_callback(answered))

    # Waiting for the store and the broker

    def _loop_callback(self, function: Callable[..., None], *arguments: Any) -> Confirmed:
        """Return a thread-safe callback that runs `function` in the scheduler's main loop."""
        here = contextvars.copy_context()  # keeps the log fields of the job
        return lambda error: self._inbox.put(partial(here.run, function, *arguments, error))

    def _call_in_term(self, term: int | None, call: Callable[[], None]) -> None:
        """Make `call`, unless the lock was lost since `term`. None stands for any term."""
        if term in (None, self._term):
            call()

    def _query_cached(
        self,
        ask: Callable[[SchedulerStore], T],
        answer: Callable[[T], None],
        broken: Callable[[str], None],
        job: do.JobKey,
        submit: _Submit | None = None,
    ) -> None:
        """Answer a store query from the in-memory cache if possible, or else like `_query`.

        A cached answer avoids a thread switch, which takes longer than the work itself.
        """
        memory, store = self._ports.memory, self._ports.store
        if memory is not None:
            with contextlib.suppress(
                Exception
            ):  # `CacheMiss`, or an error that `_query` will report
                found = partial(contextvars.copy_context().run, answer, ask(memory))
                self._inbox.put(partial(self._call_in_term, self._term, found))
                return
        self._query(lambda: ask(store), answer, broken, job, submit=submit)

    def _query(
        self,
        ask: Callable[[], T],
        answer: Callable[[T], None],
        broken: Callable[[str], None] = lambda _: None,
        job: do.JobKey | None = None,
        tries: int = 0,
        submit: _Submit | None = None,
    ) -> None:
        """Call `ask` in another thread, and then `answer` with its result in the loop.

        If the store does not answer or refuses access, it is asked again until it answers: nothing
        is lost meanwhile. A refusal that lasts is a fault, which the status of the `job` names. For
        any other exception `broken` is called with a reason. If the lock is lost, a `job`'s query
        is dropped, or its result would be published by two schedulers. `submit` replaces the usual
        threads.
        """
        here, there = contextvars.copy_context(), contextvars.copy_context()
        in_term = partial(self._call_in_term, None if job is None else self._term)

        def then(call: Callable[[], None], fault: Fault | None = None) -> None:
            if tries >= _FAULT_TRIES:
                self._inbox.put(partial(in_term, partial(self._set_fault, job or ask, fault)))
            self._inbox.put(partial(here.run, in_term, call))

        def asked() -> None:
            try:
                with self._store_load:
                    found = ask()
            except TinymlaasError as error:
                fault = find_causing_fault(error)
                problem = "the store does not answer" if fault is None else fault.summary
                _log.warning(problem, extra=_reason_field(error))
                again = partial(self._query, ask, answer, broken, job, tries + 1, submit)
                then(partial(self._retry_later, tries, partial(in_term, again)), fault)
            except Exception as error:
                _log.exception("internal error in the scheduler")
                then(partial(broken, _internal_error_message(error)))
            else:
                then(partial(answer, found))

        (submit or self._store_threads.submit)(partial(there.run, in_term, asked))

    def _set_fault(self, request: Hashable, fault: Fault | None) -> None:
        if fault is None:
            self._core.faults.requests.pop(request, None)
        else:
            self._core.faults.requests[request] = fault

    def _write_best_effort(self, what: Callable[[], None]) -> None:
        """Run an optional write to the store once on another thread. A failure is only logged."""

        def tried() -> None:
            try:
                what()
            except Exception as error:
                _log.warning("a hint for later jobs was not stored", extra=_reason_field(error))

        self._store_threads.submit(contextvars.copy_context().run, tried)

    def _retry_later(self, tries: int, what: Callable[[], None]) -> None:
        wait = min(_FIRST_RETRY_SECONDS * 2 ** min(tries, 16), _MAX_RETRY_SECONDS)
        at = self._ports.clock.seconds() + wait
        here: Callable[[], None] = partial(contextvars.copy_context().run, what)
        heapq.heappush(self._later, (at, next(self._order), here))


class _FinalRecordWriter:
    """Stores a job's final record, replacing a failed attempt's. It is retried on store errors."""

    def __init__(self, store: SchedulerStore, effect: do.SaveFinalRecord) -> None:
        self._store, self._effect, self._event = store, effect, effect.event

    def __call__(self) -> tuple[JobEnded, bytes] | ModuleLost:
        """Return the stored record and its encoding, or the reason why the job cannot end yet."""
        try:
            return self._save_or_replace()
        except ModuleLost as error:
            return error

    def _save_or_replace(self) -> tuple[JobEnded, bytes]:
        kept, body = self._save()
        if kept.time == self._event.time or not self._effect.outdated(kept):
            return kept, body
        # Receivers drop events whose id they know.
        self._event = self._event.model_copy(update={"id": digest_of([kept.id, "again"])[:32]})
        self._store.delete_job_record(*self._effect.key)
        return self._save()

    def _save(self) -> tuple[JobEnded, bytes]:
        body = self._event.to_json()
        kept = self._store.save_final(self._event, self._effect.log, body)
        return kept, body if kept is self._event else kept.to_json()


def _internal_error_message(error: Exception) -> str:
    return f"internal error in the scheduler: {type(error).__name__}"


def _reason_field(error: Exception | None) -> dict[str, str]:
    return {"reason": str(error)}
