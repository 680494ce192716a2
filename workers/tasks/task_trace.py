"""Defines how a worker traces each task, for logs and spans."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from typing import Protocol

from tinymlaas.contract.job.pool_messages import TaskEnd, TaskSent


class TaskTrace(Protocol):
    """The distributed-tracing context for one delivery of a task to a worker."""

    @property
    def traceparent(self) -> str | None:
        """W3C trace context for messages that are sent while the task runs."""
        ...

    def start_publish_span(self, end: TaskEnd) -> str | None:
        """Record a task's result in its trace; return the trace context for the result message."""
        ...


Tracer = Callable[[TaskSent, int], AbstractContextManager[TaskTrace]]
"""Traces a task, with the number of its deliveries, within the context. It may not block."""


@dataclass(frozen=True)
class _Untraced:
    traceparent: str | None

    def start_publish_span(self, end: TaskEnd) -> str | None:
        return self.traceparent


def no_op_trace(message: TaskSent, deliveries: int) -> AbstractContextManager[TaskTrace]:
    """Open no tracing span for a task; its messages keep the trace context that it came with."""
    return nullcontext(_Untraced(message.traceparent))
