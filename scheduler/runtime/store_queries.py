"""Waits for the store on other threads, and hands its answers to the scheduler's main loop."""

from __future__ import annotations

import contextlib
import contextvars
from collections.abc import Callable, Hashable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from typing import Any, TypeVar

from tinymlaas.contract.errors import TinymlaasError
from tinymlaas.contract.job.faults import Fault, find_causing_fault
from tinymlaas.scheduler import effects as do
from tinymlaas.scheduler.core import Core
from tinymlaas.scheduler.ports import (
    Clock,
    SchedulerStore,
)
from tinymlaas.scheduler.runtime.busy_time import BusyTime
from tinymlaas.scheduler.runtime.error_log import internal_error_message, log, reason_field
from tinymlaas.scheduler.runtime.pending_calls import PendingCalls

_FAULT_TRIES = 2  # earlier refusals may pass, as when a damaged record is being replaced
_LOG_EVERY_TRIES = 6  # after its first failures, a query logs only one in so many
_STUCK_THREADS = 8  # for repeating the queries that fail while the store works

T = TypeVar("T")
_Submit = Callable[[Callable[[], None]], object]
_MakeRoom = Callable[[], bool | None]  # returns True to give the query up


@dataclass
class _Query:
    """The arguments of `StoreQueries.query`, and what has become of it."""

    ask: Callable[[], Any]
    answer: Callable[[Any], None]
    broken: Callable[[str], None]
    job: do.JobKey | None
    term: int | None  # in which it may run; None for any
    submit: _Submit | None
    make_room: _MakeRoom | None
    is_wanted: Callable[[], bool]
    failures: int = 0
    is_stuck: bool = False


class StoreQueries:
    """Runs requests to `store` on `threads`, whose busy time is `load`."""

    def __init__(
        self,
        store: SchedulerStore,
        memory: SchedulerStore | None,
        calls: PendingCalls,
        core: Core,
        clock: Clock,
        threads: int,
    ) -> None:
        """Start no thread yet. `memory` answers only from memory; `core` hears of failures."""
        self.store = store
        self.threads = ThreadPoolExecutor(max_workers=threads, thread_name_prefix="store")
        self.load = BusyTime(threads, clock.seconds)
        self._memory = memory
        self._calls = calls
        self._core = core
        self._stuck_threads = ThreadPoolExecutor(_STUCK_THREADS, thread_name_prefix="store-retry")

    def query_cached(
        self,
        ask: Callable[[SchedulerStore], T],
        answer: Callable[[T], None],
        broken: Callable[[str], None],
        job: do.JobKey,
        submit: _Submit | None = None,
        make_room: _MakeRoom | None = None,
        is_wanted: Callable[[], bool] = lambda: True,
    ) -> None:
        """Answer a store query from the in-memory cache if possible, or else like `query`.

        A cached answer avoids a thread switch, which takes longer than the work itself.
        """
        if self._memory is not None:
            with contextlib.suppress(Exception):  # `CacheMiss`, or one that `query` will report
                call = partial(_call_if, is_wanted, partial(answer, ask(self._memory)))
                deliver_answer = partial(contextvars.copy_context().run, call)
                self._calls.inbox.put(
                    partial(self._calls.call_in_term, self._calls.term, deliver_answer)
                )
                return
        self.query(lambda: ask(self.store), answer, broken, job, submit, make_room, is_wanted)

    def query(
        self,
        ask: Callable[[], T],
        answer: Callable[[T], None],
        broken: Callable[[str], None] = lambda _: None,
        job: do.JobKey | None = None,
        submit: _Submit | None = None,
        make_room: _MakeRoom | None = None,
        is_wanted: Callable[[], bool] = lambda: True,
    ) -> None:
        """Call `ask` in another thread, and then `answer` with its result in the loop.

        If the store does not answer or refuses access, it is asked again until it answers: nothing
        is lost meanwhile. A refusal that lasts is a fault, which the status of the `job` names. For
        any other exception `broken` is called with a reason. If the lock is lost, a `job`'s query
        is dropped, or its result would be published by two schedulers. `submit` replaces the usual
        threads. Once `is_wanted` is false, the query is neither repeated nor answered.

        A query that fails while the store works is *stuck*. Then its job is set aside, or
        `make_room` is called once. Unless that gives it up, it is repeated on threads that other
        queries do not need.
        """
        if make_room is None and job is not None:
            make_room = partial(self._core.set_job_aside, job)
        term = None if job is None else self._calls.term
        self._try(_Query(ask, answer, broken, job, term, submit, make_room, is_wanted))

    def _try(self, query: _Query) -> None:
        """Run `query` once on a thread, and hand its answer or its failure to the main loop."""
        # Both keep the job's log fields. A context can be entered by only one thread at a time.
        loop_context = contextvars.copy_context()
        thread_context = contextvars.copy_context()
        in_term = partial(self._calls.call_in_term, query.term)

        def hand_to_loop(call: Callable[[], None], fault: Fault | None = None) -> None:
            conclude = partial(self._conclude_try, query, call, fault)
            self._calls.inbox.put(partial(loop_context.run, in_term, conclude))

        def ask_in_thread() -> None:
            try:
                with contextlib.nullcontext() if query.is_stuck else self.load:
                    response = query.ask()
            except TinymlaasError as error:
                fault = find_causing_fault(error)
                if query.failures <= _FAULT_TRIES or query.failures % _LOG_EVERY_TRIES == 0:
                    problem = "the store does not answer" if fault is None else fault.summary
                    log.warning(problem, extra=reason_field(error))
                hand_to_loop(partial(self._retry_later, query), fault)
            except Exception as error:
                log.exception("internal error in the scheduler")
                hand_to_loop(partial(query.broken, internal_error_message(error)))
            else:
                hand_to_loop(partial(query.answer, response))

        threads = self._stuck_threads if query.is_stuck else self.threads
        (query.submit or threads.submit)(partial(thread_context.run, in_term, ask_in_thread))

    def _conclude_try(self, query: _Query, call: Callable[[], None], fault: Fault | None) -> None:
        """Note the `fault` that a try has met, if any, and go on with `call`."""
        if query.failures >= _FAULT_TRIES:
            self._set_fault(query.job or query.ask, fault if query.is_wanted() else None)
        _call_if(query.is_wanted, call)

    def _retry_later(self, query: _Query) -> None:
        # In an outage, other jobs would only take this one's place and fail too.
        if not query.is_stuck and self._core.away.store is None:
            query.is_stuck = True
            if query.make_room is not None and query.make_room():
                self._set_fault(query.job or query.ask, None)
                return
        again = partial(self._calls.call_in_term, query.term, partial(self._try, query))
        self._calls.retry_later(query.failures, again, is_paced=query.is_stuck)
        query.failures += 1

    def _set_fault(self, request: Hashable, fault: Fault | None) -> None:
        if fault is None:
            self._core.faults.requests.pop(request, None)
        else:
            self._core.faults.requests[request] = fault

    def write_best_effort(self, write: Callable[[], None]) -> None:
        """Run an optional write to the store once on another thread. A failure is only logged."""

        def tried() -> None:
            try:
                write()
            except Exception as error:
                log.warning("a hint for later jobs was not stored", extra=reason_field(error))

        self.threads.submit(contextvars.copy_context().run, tried)

    def close(self) -> None:
        """Drop the requests that have not begun, and wait for the others."""
        self._stuck_threads.shutdown(wait=False, cancel_futures=True)
        self.threads.shutdown(wait=True, cancel_futures=True)
        self._stuck_threads.shutdown(wait=True)


def _call_if(is_wanted: Callable[[], bool], call: Callable[[], None]) -> None:
    if is_wanted():
        call()
