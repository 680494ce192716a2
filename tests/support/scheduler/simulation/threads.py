"""Simulated time, processes and threads, on which blocking code runs unchanged.

A thread is a greenlet that only the agenda resumes, so a run depends on its seed alone.
"""

from __future__ import annotations

import heapq
import itertools
import math
import random
from collections.abc import Callable
from functools import partial
from typing import Any

from greenlet import GreenletExit, getcurrent, greenlet

Call = Callable[[], object]

_MAX_WAKE_SECONDS = (
    0.001  # the delay is random, so threads that are woken together run in any order
)
# A thread that polls in vain is scheduled less often, as on a busy machine. That saves most events.
_PROMPT_POLLS = 2
_IDLE_POLL_SECONDS = 1.0


class Agenda:
    """Makes calls in the order of their times."""

    def __init__(self, seed: int) -> None:
        self.now = 0.0
        self.rng = random.Random(f"world {seed}")
        self.next_number = itertools.count(1).__next__
        self._calls: list[tuple[float, int, Call]] = []

    def at(self, seconds: float, call: Call) -> None:
        heapq.heappush(self._calls, (seconds, self.next_number(), call))

    def after(self, seconds: float, call: Call) -> None:
        heapq.heappush(self._calls, (self.now + seconds, self.next_number(), call))

    def run(self, until: float) -> None:
        """Return at the time `until`, or after `stop`."""
        calls = self._calls
        while calls and self.now < until:
            self.now, _, call = heapq.heappop(calls)
            call()

    def stop(self) -> None:
        self._calls.clear()

    def fail(self, text: str) -> None:
        """End the run from one of the product's threads, which might catch an exception."""

        def raise_failure() -> None:
            raise AssertionError(text)

        self.after(0.0, raise_failure)


class Process:
    """A process that can be frozen and killed. `slot` is its name in the schedule."""

    def __init__(self, world: Any, slot: str) -> None:
        self.world = world
        self.slot = slot
        self.name = f"{slot}.{len(world.all_processes)}"
        self.is_alive = True
        self.is_frozen = False
        self.on_death: list[Call] = []
        self.threads: dict[GreenThread, None] = {}
        self.children: list[Process] = []
        self._deferred: list[Call] = []
        world.all_processes.append(self)

    def defer(self, call: Call) -> None:
        """Make a call once this process is no longer frozen."""
        self._deferred.append(call)

    def set_frozen(self, is_frozen: bool) -> None:
        self.is_frozen = is_frozen
        for child in self.children:
            child.set_frozen(is_frozen)
        while self._deferred and not is_frozen:
            self.world.after(_MAX_WAKE_SECONDS * self.world.rng.random(), self._deferred.pop())

    def kill(self) -> None:
        """End the process. Its threads never run again, not even their `finally` blocks."""
        self.is_alive = False
        while self.children:
            self.children.pop().kill()
        while self.on_death:
            self.on_death.pop()()

    def free_threads(self) -> None:
        """Unwind the threads after the run: the garbage collector cannot."""
        self.is_alive = False
        for thread in list(self.threads):
            thread.throw()


class GreenThread(greenlet):
    """A thread of `process`, which starts at once. `owner` is the object that it works for."""

    def __init__(self, process: Process, target: Call, owner: object = None) -> None:
        super().__init__(self._run, _find_root())
        self.process = process
        self.owner = owner
        self._world = process.world
        self._target = target
        self._pauses = 0  # identifies the present pause, so that it is ended only once
        self._vain_polls = 0
        process.threads[self] = None
        self.wake()

    def _run(self) -> None:
        self._target()
        del self.process.threads[self]

    def pause(self, seconds: float | None = None) -> None:
        """Let others run, until `wake` is called or `seconds` have passed."""
        if self.process.is_alive:
            if seconds is not None and seconds < math.inf:
                self._world.after(max(seconds, 0.0) + 1e-6, partial(self._resume, self._pauses))
            self.parent.switch()
        else:
            raise GreenletExit

    def poll(self, seconds: float | None) -> None:
        """Pause, but for longer if nothing has woken this thread for a while."""
        self._vain_polls += 1
        if seconds and self._vain_polls > _PROMPT_POLLS:
            seconds = max(seconds, _IDLE_POLL_SECONDS)
        self.pause(seconds)

    def wake(self) -> None:
        self._vain_polls = 0
        world = self._world
        world.after(_MAX_WAKE_SECONDS * world.rng.random(), partial(self._resume, self._pauses))

    def _resume(self, pause: int) -> None:
        if pause != self._pauses or not self.process.is_alive:
            return
        if self.process.is_frozen:
            self.process.defer(partial(self._resume, pause))
        else:
            self._pauses += 1
            self.switch()


def _find_root() -> greenlet:
    current = getcurrent()
    return current.parent if isinstance(current, GreenThread) else current


def current_thread() -> Any:
    return getcurrent()


def current_process() -> Any:
    return getcurrent().process


def sleep(seconds: float) -> None:
    """Pause for exactly `seconds`."""
    getcurrent().pause(seconds)
