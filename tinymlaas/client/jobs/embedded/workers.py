"""Runs the tasks of the in-process farm in threads, which wait for sandboxed subprocesses."""

from __future__ import annotations

import itertools
import os
import threading
from collections.abc import Callable

from tinymlaas.contract.job.pool_messages import (
    PoolTask,
    RollCalled,
    TaskEnd,
    TaskEnded,
    TaskKilled,
    TaskSent,
    TaskStatus,
)
from tinymlaas.contract.job.task_adapter import decode_task
from tinymlaas.contract.module.variants import has_large_weights
from tinymlaas.contract.wire import MAX_TRUSTED_BYTES, parse
from tinymlaas.scheduler.ports import Confirmed
from tinymlaas.system import guardian
from tinymlaas.workers.tasks.task_end import make_end

SOURCE = "tinymlaas/client/embedded"
_THREADS = 2
# Side work may use further processors. Each of its jobs holds a copy of the module in memory.
_MAX_PROCESSORS = 4
# The pause between two kills of a task, which may start another subprocess after the first.
_KILL_SECONDS = 0.2


def _count_processors() -> int:
    if hasattr(os, "sched_getaffinity"):  # only Linux has it
        return len(os.sched_getaffinity(0))
    return os.cpu_count() or 1


def _is_large_build(task: PoolTask) -> bool:
    kind, work = decode_task(task.work)
    job = kind.candidate(work)
    return job is not None and has_large_weights(job.task.summary)


class Workers:
    """A `scheduler.ports.PoolSender` that runs the tasks of all pools locally, two at a time.

    `start_queued_tasks` starts the tasks that were sent: of those sent together, the one with the
    lowest position goes first. Threads start with the first task. Builds of large models take
    turns, since each holds several copies of the weights.
    """

    def __init__(
        self,
        do: Callable[[PoolTask], TaskEnd],
        find_result: Callable[[PoolTask], TaskEnd | None],
        tell: Callable[[bytes], None],
        position_of: Callable[[str], int],
        on_crash: Callable[[BaseException], None],
    ) -> None:
        """Run tasks with `do`, unless `find_result` has their result.

        `tell` gets each encoded result.
        `position_of` returns the priority of a task's action digest; the lowest runs first.
        `on_crash` gets the error that has ended a thread, whose task is then never answered.
        """
        self._do = do
        self._known = find_result
        self._tell = tell
        self._position_of = position_of
        self._on_crash = on_crash
        self._condition = threading.Condition()
        # Both queues hold (priority, serial number, task). A task stays in `_sent` until
        # `start_queued_tasks` moves it to `_waiting`, from which the threads take it.
        self._sent: list[tuple[int, int, PoolTask]] = []
        self._waiting: list[tuple[int, int, PoolTask]] = []
        # The subprocesses of each running task, by the task's id.
        self._running: dict[str, guardian.TaskProcessScope] = {}
        # The ids of running tasks that were cancelled, and have not ended yet.
        self._killed: set[str] = set()
        self._large_build: str | None = None  # the id of the one that is running
        self._count = itertools.count()
        self._threads = 0
        self._side_threads = 0  # those of `run_if_idle`
        self._processors = max(_THREADS, min(_count_processors(), _MAX_PROCESSORS))
        self._answered_from_store = False
        self._closed = False

    def send(self, pool: str, body: bytes, confirmed: Confirmed) -> None:
        """Queue a task, or answer it at once if its result is stored; see `PoolSender.send`."""
        task = parse(body, TaskSent, MAX_TRUSTED_BYTES).data
        end = self._known(task)
        if end is None:
            with self._condition:
                self._sent.append((self._position_of(task.action), next(self._count), task))
        else:
            self._answered_from_store = True
            self._report_task_end(end)
        confirmed(None)

    def start_queued_tasks(self) -> None:
        """Start the queued tasks. The scheduler calls this when it has nothing more to send.

        If a task was just answered from the store, nothing starts yet: the scheduler may find that
        it no longer needs the others.
        """
        if self._answered_from_store:
            self._answered_from_store = False
            return
        with self._condition:
            if not self._sent or self._closed:
                return
            self._waiting = sorted(self._waiting + self._sent)
            self._sent.clear()
            thread_count = min(_THREADS, len(self._waiting) + len(self._running))
            for _ in range(self._threads, thread_count):
                self._threads += 1
                threading.Thread(target=self._run_worker_loop, name="worker", daemon=True).start()
            self._condition.notify_all()

    def run_if_idle(self, step: Callable[[], None]) -> None:
        """Start a `step` of a running task in a thread of its own, if a processor is idle."""
        with self._condition:
            tasks = len(self._sent) + len(self._list_startable()) + len(self._running)
            if self._closed or min(tasks, _THREADS) + self._side_threads >= self._processors:
                return
            self._side_threads += 1
        threading.Thread(target=self._run_step, args=(step,), name="step", daemon=True).start()

    def _run_step(self, step: Callable[[], None]) -> None:
        try:
            step()
        except BaseException as error:
            self._on_crash(error)
        finally:
            with self._condition:
                self._side_threads -= 1
                self._condition.notify_all()

    def kill(self, pool: str, body: bytes) -> None:
        """Cancel a queued or running task. Roll calls are ignored: they are for remote workers."""
        if RollCalled.TYPE.encode() in body:
            return
        task_id = parse(body, TaskKilled).data.task_id
        with self._condition:
            for queue in (self._sent, self._waiting):
                for cancelled_task in [
                    queued_task for queued_task in queue if queued_task[2].task_id == task_id
                ]:
                    queue.remove(cancelled_task)
                    self._report_task_end(
                        make_end(
                            cancelled_task[2], cancelled_task[2].pool, status=TaskStatus.KILLED
                        )
                    )
            if task_id in self._running:
                self._kill_tasks_until_ended(task_id)

    def close(self, *, wait: bool) -> None:
        """Start no more tasks and kill the running ones; with `wait`, block until they end."""
        with self._condition:
            self._closed = True
            self._waiting.clear()
            self._kill_tasks_until_ended(*self._running)
            self._condition.notify_all()
            while wait and (self._running or self._side_threads):
                self._condition.wait()

    def _kill_tasks_until_ended(self, *tasks: str) -> None:
        """Kill the subprocesses of these running tasks repeatedly, until the tasks have ended."""
        needs_killer_thread = not self._killed
        self._killed |= {*tasks}
        if needs_killer_thread and tasks:
            threading.Thread(target=self._kill_cancelled_tasks, name="killer", daemon=True).start()

    def _kill_cancelled_tasks(self) -> None:
        with self._condition:
            while self._killed:
                for task_id in self._killed:
                    self._running[task_id].kill_all()
                self._condition.wait(_KILL_SECONDS)

    def _run_worker_loop(self) -> None:
        try:
            while (task := self._wait_for_next_task()) is not None:
                self._report_task_end(self._run_task(task))
        except BaseException as error:  # a library may also call sys.exit
            self._on_crash(error)

    def _run_task(self, task: PoolTask) -> TaskEnd:
        """Run a task and return its result, which is KILLED if it was cancelled meanwhile."""
        try:
            with self._running[task.task_id].track_children():
                end = self._do(task)
        finally:
            with self._condition:
                del self._running[task.task_id]
                if self._large_build == task.task_id:
                    self._large_build = None
                killed = task.task_id in self._killed
                self._killed.discard(task.task_id)
                self._condition.notify_all()
        return make_end(task, task.pool, status=TaskStatus.KILLED) if killed else end

    def _wait_for_next_task(self) -> PoolTask | None:
        """Wait for the next queued task and return it; return None after `close`."""
        with self._condition:
            self._condition.wait_for(lambda: self._can_start_task() or self._closed)
            if not self._closed:
                _, _, task = self._waiting.pop(self._list_startable()[0])
                if _is_large_build(task):
                    self._large_build = task.task_id
                self._running[task.task_id] = guardian.TaskProcessScope()
                return task
            return None

    def _can_start_task(self) -> bool:
        has_processor = len(self._running) + self._side_threads < self._processors
        return has_processor and bool(self._list_startable())

    def _list_startable(self) -> list[int]:
        """Return the positions of the waiting tasks that no large build holds back."""
        return [
            position
            for position, (_, _, task) in enumerate(self._waiting)
            if self._large_build is None or not _is_large_build(task)
        ]

    def _report_task_end(self, end: TaskEnd) -> None:
        self._tell(TaskEnded(id=f"{end.task_id}-end", source=SOURCE, data=end).to_json())
