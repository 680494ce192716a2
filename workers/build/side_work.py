"""Runs a step of a build beside the others, on a processor that would otherwise be idle."""

from __future__ import annotations

import contextlib
import contextvars
from collections.abc import Callable, Iterator

from tinymlaas.system import guardian

RunIfIdle = Callable[[Callable[[], None]], None]
"""Starts a function in another thread if a processor is idle, and otherwise does nothing."""


@contextlib.contextmanager
def run_beside(step: Callable[[], object], run_if_idle: RunIfIdle) -> Iterator[None]:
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
        run_if_idle(lambda: context.run(run))
        try:
            yield
        finally:
            scope.kill_all()
