"""Runs steps of a build beside the others, on processors that would otherwise be idle.

A laptop lends its processors with `lend_processors`. A farm's worker has none to lend.
"""

from __future__ import annotations

import contextlib
import contextvars
import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from typing import TypeVar

from tinymlaas.system import guardian

RunIfIdle = Callable[[Callable[[], None]], None]
"""Starts a function in another thread if a processor is idle, and otherwise does nothing."""

_Result = TypeVar("_Result")
_lender: contextvars.ContextVar[RunIfIdle] = contextvars.ContextVar(
    "lender", default=lambda _: None
)


@contextlib.contextmanager
def lend_processors(run_if_idle: RunIfIdle) -> Iterator[None]:
    """Within the context, this thread's side work is offered to `run_if_idle`."""
    token = _lender.set(run_if_idle)
    try:
        yield
    finally:
        _lender.reset(token)


@contextlib.contextmanager
def run_beside(step: Callable[[], object]) -> Iterator[None]:
    """Within the context, run `step` if a processor is idle. Its jobs are killed at the end.

    The step only prepares a result. Its errors are ignored: the build repeats a step that has not
    succeeded, and reports them then.
    """
    scope = guardian.TaskProcessScope()

    def run() -> None:
        with scope.track_children(), contextlib.suppress(Exception):
            if not scope.killed:
                step()

    context = contextvars.copy_context()  # the task's log, and its choice of a sandbox
    with guardian.on_task_killed(scope.kill_all):
        _lender.get()(lambda: context.run(run))
        try:
            yield
        finally:
            scope.kill_all()


def run_all(steps: Sequence[Callable[[], _Result]]) -> list[_Result]:
    """Run independent `steps`, and return their results in order.

    This thread works from the first step on, and idle processors from the last one back. So the
    error that is raised is that of the first failing step, however many processors there are.
    """
    claims = [threading.Lock() for _ in steps]
    futures = [Future[_Result]() for _ in steps]

    def run_unless_begun(index: int) -> None:
        if claims[index].acquire(blocking=False):
            try:
                futures[index].set_result(steps[index]())
            except BaseException as error:  # the caller's thread raises it, in its turn
                futures[index].set_exception(error)

    def run_from_last() -> None:
        for index in reversed(range(1, len(steps))):
            run_unless_begun(index)

    results = []
    with contextlib.ExitStack() as side_work:
        for index, future in enumerate(futures):
            # A processor may have become idle during the former step.
            for _ in steps[index + 1 :]:
                side_work.enter_context(run_beside(run_from_last))
            run_unless_begun(index)
            results.append(future.result())
    return results
