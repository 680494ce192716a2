"""Fields that all log lines within a context get, such as the ids of job and task.

It uses the standard library only, because every process that forks loads it: structlog would cost
0.2 s.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Mapping
from contextvars import ContextVar
from types import MappingProxyType

_bound: ContextVar[Mapping[str, object]] = ContextVar("log_fields", default=MappingProxyType({}))


def current_fields() -> Mapping[str, object]:
    """Return the fields that are added to every log line in the current context."""
    return _bound.get()


@contextlib.contextmanager
def bind(fields: Mapping[str, object]) -> Iterator[None]:
    """Add `fields` to every log line written within this context.

    A new thread has none; run it in a copy of the context to keep them.
    """
    token = _bound.set({**_bound.get(), **fields})
    try:
        yield
    finally:
        _bound.reset(token)
