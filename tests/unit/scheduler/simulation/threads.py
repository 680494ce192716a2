"""Simulated processes and threads, on which the product's blocking code runs unchanged.

A thread is a greenlet that only the world's agenda resumes, so a run depends on its seed alone.
"""

from __future__ import annotations

import contextlib
import logging
import math
import queue
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future
from functools import partial
from types import GenericAlias, SimpleNamespace
from typing import TYPE_CHECKING, Any
from unittest.mock import patch

from greenlet import getcurrent, greenlet

if TYPE_CHECKING:
    from tests.unit.scheduler.simulation.faulty_world import FaultyWorld

Call = Callable[[], object]


class Process:
    """A process that can be frozen and killed. `slot` is its name in the schedule."""

    def __init__(self, world: FaultyWorld, slot: str) -> None:
        self.world = world
        self.slot = slot
        self.name = f"{slot}.{world.next_number()}"
        self.is_alive = True
        self.is_frozen = False
        self.on_death: list[Call] = []
        self._deferred: list[Call] = []
        self._threads: dict[greenlet, None] = {}

    def call(self, what: Call) -> None:
        """Make a call that does not block, as soon as this process runs."""
        if self.is_frozen:
            self._deferred.append(what)
        elif self.is_alive:
            what()

    def call_later(self, seconds: float, what: Call) -> None:
        self.world.at(self.world.now + seconds, partial(self.call, what))

    def repeat(self, seconds: float, what: Call) -> None:
        def turn() -> None:
            what()
            self.call_later(seconds, turn)

        self.call_later(seconds, turn)

    def spawn(self, what: Call) -> None:
        """Start a thread."""

        def start() -> None:
            thread = greenlet(run)
            thread.process = self
            self._threads[thread] = None
            thread.switch()

        def run() -> None:
            what()
            del self._threads[getcurrent()]

        self.call_later(0.0, start)

    def set_frozen(self, is_frozen: bool) -> None:
        self.is_frozen = is_frozen
        while self._deferred and not is_frozen:
            self.call_later(0.0, self._deferred.pop(0))

    def kill(self) -> None:
        """End the process. Its threads never run again, not even their `finally` blocks."""
        self.is_alive = False
        while self.on_death:
            self.on_death.pop()()

    def free_threads(self) -> None:
        """Unwind the threads after the run: the garbage collector cannot."""
        self.kill()
        for thread in list(self._threads):
            thread.throw()


def current_process() -> Any:
    return getcurrent().process


def sleep(seconds: float) -> None:
    thread = getcurrent()
    thread.process.call_later(seconds, thread.switch)
    thread.parent.switch()


class Queue:
    """A `queue.SimpleQueue` with one reader."""

    __class_getitem__ = classmethod(GenericAlias)

    def __init__(self) -> None:
        self._items: deque[Any] = deque()
        self._wake: Call | None = None

    def put(self, item: Any = None) -> None:
        self._items.append(item)
        if self._wake is not None and len(self._items) == 1:
            self._wake()

    def wait(self, seconds: float = math.inf) -> bool:
        """Return whether there is an item within `seconds`."""
        if not self._items:
            thread = getcurrent()

            def resume() -> None:
                if self._wake is wake:
                    self._wake = None
                    thread.switch()

            wake = self._wake = partial(thread.process.call_later, 0.0, resume)
            if seconds < math.inf:
                thread.process.call_later(seconds, resume)
            thread.parent.switch()
        return bool(self._items)

    def get(self, timeout: float = math.inf) -> Any:
        self.wait(timeout)
        return self.get_nowait()

    def get_nowait(self) -> Any:
        if not self._items:
            raise queue.Empty
        return self._items.popleft()


def capture(call: Call) -> Future[Any]:
    """Make `call`, and return its result or its exception."""
    result: Future[Any] = Future()
    try:
        result.set_result(call())
    except Exception as error:
        result.set_exception(error)
    return result


def start_call(call: Call) -> Queue:
    """Make `call` on a new thread. The queue gets its finished `Future`."""
    done = Queue()
    current_process().spawn(lambda: done.put(capture(call)))
    return done


class _Executor(contextlib.AbstractContextManager):
    """A `ThreadPoolExecutor` with a thread for each call: a schedule has few jobs."""

    def __init__(self, *_: object, **__: object) -> None:
        self._process = current_process()

    def __exit__(self, *_: object) -> None:
        pass

    def submit(self, call: Callable[..., object], *arguments: object) -> None:
        self._process.spawn(partial(call, *arguments))

    def map(self, call: Callable[..., Any], *columns: Iterable[Any]) -> list[Any]:
        started = [start_call(partial(call, *row)) for row in zip(*columns, strict=True)]
        return [each.get().result() for each in started]

    def shutdown(self, **_: object) -> None:
        pass


def _call_interruptibly(check: Call, request: Callable[..., Any], *arguments: object) -> Any:
    check()
    done = start_call(partial(request, *arguments))
    while not done.wait(0.5):
        check()
    return done.get().result()


def _raise_logged_error(*_: object, **__: object) -> None:
    raise  # noqa: PLE0704 - the product logs from its `except` block


@contextlib.contextmanager
def replace_system(world: FaultyWorld, consumer: type) -> Iterator[None]:
    """Give the product simulated time, threads, and `consumer` for its connections."""
    time = SimpleNamespace(monotonic=world.seconds, sleep=sleep)
    queues = SimpleNamespace(SimpleQueue=Queue, Empty=queue.Empty)
    replaced = {
        "broker.finisher_queue.ThreadPoolExecutor": _Executor,
        "broker.finisher_queue._log.exception": _raise_logged_error,
        "broker.finisher_queue.queue": queues,
        "broker.finisher_queue.time": time,
        "broker.scheduler_peers.Consumer": consumer,
        "broker.scheduler_peers.time": time,
        "broker.scheduler_source.Consumer": consumer,
        "farm.outbox.queue": queues,
        "farm.outbox.time": time,
        "scheduler.dispatch.actions.id": lambda _: world.next_number(),
        "scheduler.runtime.error_log.log.exception": _raise_logged_error,
        "scheduler.runtime.fair_threads.ThreadPoolExecutor": _Executor,
        "scheduler.runtime.finisher.ThreadPoolExecutor": _Executor,
        "scheduler.runtime.pending_calls.queue": queues,
        "scheduler.runtime.race_records.ThreadPoolExecutor": _Executor,
        "scheduler.runtime.store_queries.ThreadPoolExecutor": _Executor,
        "storage.interruptible.call_interruptibly": _call_interruptibly,
        "storage.outage.threading": SimpleNamespace(get_ident=getcurrent),
        "workers.tasks.pool_worker.time": time,
    }
    with contextlib.ExitStack() as stack:
        for name, value in replaced.items():
            stack.enter_context(patch(f"tinymlaas.{name}", value))
        stack.callback(logging.disable, logging.root.manager.disable)
        logging.disable(logging.ERROR)
        yield
