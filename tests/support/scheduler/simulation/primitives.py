"""The parts of `threading`, `queue` and `concurrent.futures`, for simulated threads."""

from __future__ import annotations

import concurrent.futures
import contextlib
import heapq
import queue
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from types import GenericAlias, SimpleNamespace
from typing import Any

from greenlet import getcurrent

from tests.support.scheduler.simulation.threads import Call, GreenThread, current_process


class WaitList:
    """Threads that wait for a state to change."""

    def __init__(self) -> None:
        self._threads: list[GreenThread] = []

    def wait(self, timeout: float | None = None) -> bool:
        """Return whether `wake` was called in time."""
        thread = getcurrent()
        self._threads.append(thread)
        thread.poll(timeout)
        if thread not in self._threads:
            return True
        self._threads.remove(thread)
        return False

    def wait_for(self, predicate: Callable[[], Any], timeout: float | None = None) -> Any:
        if result := predicate():
            return result
        world = getcurrent().process.world
        deadline = None if timeout is None else world.now + timeout
        while not result and (deadline is None or world.now < deadline):
            self.wait(None if deadline is None else deadline - world.now)
            result = predicate()
        return result

    def wake(self, count: int | None = None) -> None:
        if self._threads:
            for thread in self._threads[:count]:
                thread.wake()
            del self._threads[:count]


class SimulatedSemaphore:
    """Also serves as a lock."""

    def __init__(self, value: int = 1) -> None:
        self._value = value
        self._waiting = WaitList()

    def acquire(self, blocking: bool = True, timeout: float | None = None) -> bool:
        if not self._value and not (
            blocking and self._waiting.wait_for(lambda: self._value, timeout)
        ):
            return False
        self._value -= 1
        return True

    def release(self, *_: object) -> None:
        self._value += 1
        self._waiting.wake(1)

    __enter__ = acquire
    __exit__ = release


class SimulatedRLock:
    def __init__(self) -> None:
        self._owner: object = None
        self._depth = 0
        self._unlocked = WaitList()

    def acquire(self) -> bool:
        if self._depth and self._owner is not getcurrent():
            self._unlocked.wait_for(lambda: not self._depth)
        self._owner = getcurrent()
        self._depth += 1
        return True

    def release(self, *_: object) -> None:
        self._depth -= 1
        if not self._depth:
            self._unlocked.wake(1)

    __enter__ = acquire
    __exit__ = release


class SimulatedCondition(SimulatedRLock):
    def __init__(self) -> None:
        super().__init__()
        self._waiting = WaitList()

    def wait(self, timeout: float | None = None) -> bool:
        depth = self._depth
        self._depth = 1
        self.release()
        is_notified = self._waiting.wait(timeout)
        self.acquire()
        self._depth = depth
        return is_notified

    wait_for = WaitList.wait_for

    def notify(self, count: int = 1) -> None:
        self._waiting.wake(count)

    def notify_all(self) -> None:
        self._waiting.wake()


class SimulatedEvent:
    def __init__(self) -> None:
        self._is_set = False
        self._waiting = WaitList()

    def is_set(self) -> bool:
        return self._is_set

    def set(self) -> None:
        self._is_set = True
        self._waiting.wake()

    def clear(self) -> None:
        self._is_set = False

    def wait(self, timeout: float | None = None) -> bool:
        return self._is_set or self._waiting.wait(timeout)


class SimulatedBarrier:
    """Can be passed once."""

    def __init__(self, parties: int) -> None:
        self._missing = parties
        self._complete = SimulatedEvent()

    def wait(self) -> None:
        self._missing -= 1
        if not self._missing:
            self._complete.set()
        self._complete.wait()


class SimulatedThread:
    """Its methods also replace those of subclasses of the real `Thread`."""

    def __init__(self, target: Callable[..., object], args: Iterable[object] = (), **_: object):
        self.run = partial(target, *args)
        self.owner = getattr(target, "__self__", None)

    def start(self) -> None:
        """Return once the new thread has run to its first wait, as it usually has in CPython."""
        self.ended = SimulatedEvent()
        starter = getcurrent()

        def run() -> None:
            starter.wake()
            self.run()
            self.ended.set()

        GreenThread(current_process(), run, getattr(self, "owner", self))
        starter.pause()

    def is_alive(self) -> bool:
        return hasattr(self, "ended") and not self.ended.is_set()

    def join(self, timeout: float | None = None) -> None:
        self.ended.wait(timeout)


def make_timer(seconds: float, call: Call) -> SimulatedThread:
    def run() -> None:
        getcurrent().pause(seconds)
        call()

    return SimulatedThread(run)


class SimulatedQueue:
    __class_getitem__ = classmethod(GenericAlias)

    def __init__(self) -> None:
        self._items: Any = deque()
        self._readers = WaitList()

    def put(self, item: Any) -> None:
        self._items.append(item)
        self._readers.wake(1)

    def wait(self, timeout: float | None = None) -> bool:
        """Return whether there is an item within `timeout`."""
        return bool(self._readers.wait_for(self._items.__len__, timeout))

    def get(self, block: bool = True, timeout: float | None = None) -> Any:
        if block:
            self.wait(timeout)
        return self.get_nowait()

    def get_nowait(self) -> Any:
        if not self._items:
            raise queue.Empty
        return self._items.popleft()

    def empty(self) -> bool:
        return not self._items


class SimulatedPriorityQueue(SimulatedQueue):
    def __init__(self) -> None:
        super().__init__()
        self._items = []

    def put(self, item: Any) -> None:
        heapq.heappush(self._items, item)
        self._readers.wake(1)

    def get_nowait(self) -> Any:
        if not self._items:
            raise queue.Empty
        return heapq.heappop(self._items)

    def task_done(self) -> None:
        """Do nothing: nobody joins this queue."""


class SimulatedFuture(concurrent.futures.Future):
    def __init__(self) -> None:
        super().__init__()
        self._condition = SimulatedCondition()


def wait_for_futures(futures: Iterable[SimulatedFuture], timeout: float | None = None) -> Any:
    """Like `concurrent.futures.wait`, but `timeout` is for each future."""
    futures = list(futures)
    for future in futures:
        with future._condition:
            future._condition.wait_for(future.done, timeout)
    done = [future for future in futures if future.done()]
    return SimpleNamespace(done=done, not_done=[f for f in futures if f not in done])


class SimulatedExecutor(contextlib.AbstractContextManager):
    def __init__(self, max_workers: int, *_: object, **__: object) -> None:
        self._max_threads = max_workers
        self._threads = 0
        self._calls: deque[tuple[SimulatedFuture, Call]] = deque()
        self._idle = WaitList()
        self._is_shut_down = False

    def __exit__(self, *_: object) -> None:
        self.shutdown()

    def submit(self, call: Callable[..., object], *arguments: object) -> SimulatedFuture:
        if self._is_shut_down:
            raise RuntimeError("cannot schedule new futures after shutdown")
        future = SimulatedFuture()
        self._calls.append((future, partial(call, *arguments)))
        if self._threads < self._max_threads:
            self._threads += 1
            GreenThread(current_process(), self._work)
        return future

    def map(self, call: Callable[..., Any], *columns: Iterable[Any]) -> Iterator[Any]:
        futures = [self.submit(call, *row) for row in zip(*columns, strict=False)]
        return (future.result() for future in futures)

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        self._is_shut_down = True
        while cancel_futures and self._calls:
            future, _ = self._calls.pop()
            future.cancel()
        if wait:
            self._idle.wait_for(lambda: not self._threads)

    def _work(self) -> None:
        while self._calls:
            future, call = self._calls.popleft()
            if future.set_running_or_notify_cancel():
                try:
                    future.set_result(call())
                except Exception as error:
                    future.set_exception(error)
        self._threads -= 1
        self._idle.wake()
