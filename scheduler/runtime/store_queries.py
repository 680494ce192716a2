"""Waits for the store on other threads, and hands its answers to the scheduler's main loop."""

from __future__ import annotations

import contextlib
import contextvars
from collections.abc import Callable, Hashable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import TypeVar

from tinymlaas.contract.errors import TinymlaasError
from tinymlaas.contract.job.faults import Fault, find_causing_fault
from tinymlaas.scheduler import effects as do
from tinymlaas.scheduler.dispatch.faults import Faults
from tinymlaas.scheduler.ports import (
    Clock,
    SchedulerStore,
)
from tinymlaas.scheduler.runtime.busy_time import BusyTime
from tinymlaas.scheduler.runtime.error_log import internal_error_message, log, reason_field
from tinymlaas.scheduler.runtime.pending_calls import PendingCalls

_FAULT_TRIES = 2  # earlier refusals may pass, as when a damaged record is being replaced

T = TypeVar("T")
_Submit = Callable[[Callable[[], None]], object]


class StoreQueries:
    """Runs requests to `store` on `threads`, whose busy time is `load`."""

    def __init__(
        self,
        store: SchedulerStore,
        memory: SchedulerStore | None,
        calls: PendingCalls,
        faults: Faults,
        clock: Clock,
        threads: int,
    ) -> None:
        """Start no thread yet. `memory` answers only from memory; `faults` gets refusals."""
        self.store = store
        self.threads = ThreadPoolExecutor(max_workers=threads, thread_name_prefix="store")
        self.load = BusyTime(threads, clock.seconds)
        self._memory = memory
        self._calls = calls
        self._faults = faults

    def query_cached(
        self,
        ask: Callable[[SchedulerStore], T],
        answer: Callable[[T], None],
        broken: Callable[[str], None],
        job: do.JobKey,
        submit: _Submit | None = None,
    ) -> None:
        """Answer a store query from the in-memory cache if possible, or else like `query`.

        A cached answer avoids a thread switch, which takes longer than the work itself.
        """
        if self._memory is not None:
            with contextlib.suppress(Exception):  # `CacheMiss`, or one that `query` will report
                found = partial(contextvars.copy_context().run, answer, ask(self._memory))
                self._calls.inbox.put(partial(self._calls.call_in_term, self._calls.term, found))
                return
        self.query(lambda: ask(self.store), answer, broken, job, submit=submit)

    def query(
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
        # Both keep the job's log fields. A context can be entered by only one thread at a time.
        loop_context = contextvars.copy_context()
        thread_context = contextvars.copy_context()
        in_term = partial(self._calls.call_in_term, None if job is None else self._calls.term)

        def hand_to_loop(call: Callable[[], None], fault: Fault | None = None) -> None:
            if tries >= _FAULT_TRIES:
                self._calls.inbox.put(partial(in_term, partial(self._set_fault, job or ask, fault)))
            self._calls.inbox.put(partial(loop_context.run, in_term, call))

        def ask_in_thread() -> None:
            try:
                with self.load:
                    found = ask()
            except TinymlaasError as error:
                fault = find_causing_fault(error)
                problem = "the store does not answer" if fault is None else fault.summary
                log.warning(problem, extra=reason_field(error))
                again = partial(self.query, ask, answer, broken, job, tries + 1, submit)
                hand_to_loop(
                    partial(self._calls.retry_later, tries, partial(in_term, again)), fault
                )
            except Exception as error:
                log.exception("internal error in the scheduler")
                hand_to_loop(partial(broken, internal_error_message(error)))
            else:
                hand_to_loop(partial(answer, found))

        (submit or self.threads.submit)(partial(thread_context.run, in_term, ask_in_thread))

    def _set_fault(self, request: Hashable, fault: Fault | None) -> None:
        if fault is None:
            self._faults.requests.pop(request, None)
        else:
            self._faults.requests[request] = fault

    def write_best_effort(self, what: Callable[[], None]) -> None:
        """Run an optional write to the store once on another thread. A failure is only logged."""

        def tried() -> None:
            try:
                what()
            except Exception as error:
                log.warning("a hint for later jobs was not stored", extra=reason_field(error))

        self.threads.submit(contextvars.copy_context().run, tried)
