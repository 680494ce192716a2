"""Looks up a task's result in the store, or computes and stores it, for every kind of task.

Requests to the store are overlapped, so that a task seldom waits for one after the other.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Generic

from pydantic import create_model

from tinymlaas.contract.base import Model
from tinymlaas.contract.job.pool_messages import (
    PREPARE_POOL,
    ModelFile,
    PoolTask,
)
from tinymlaas.contract.job.task_adapter import decode_task
from tinymlaas.contract.job.task_kinds import Result, kind_of
from tinymlaas.storage import keys
from tinymlaas.storage.finished_work import CachedWork
from tinymlaas.storage.overlapping import OverlappingStore
from tinymlaas.workers.build.build_tools import BuildTools
from tinymlaas.workers.build.models.task_keys import make_result_key


@dataclass(frozen=True)
class TaskPlan(Generic[Result]):
    """The `parts` of a task that are stored, usually one. `combine` gets their results in order."""

    parts: Sequence[CachedWork[Any]]
    combine: Callable[..., Result] = lambda only: only


def run_plan(plan: TaskPlan[Result], tools: BuildTools) -> Result:
    """Return a task's result. Only the parts that the store lacks are computed, and then stored."""
    prefetch(tools, (key for part in plan.parts for key in (part.key, *part.reads)))
    return plan.combine(*(part.load_or_compute(tools.store) for part in plan.parts))


def prefetch(tools: BuildTools, object_keys: Iterable[keys.Key]) -> None:
    """Begin to read objects together, if the store is distant."""
    if isinstance(tools.store, OverlappingStore):
        tools.store.prefetch(object_keys)


def plan_by_declaration(
    handler: Callable[[Any, PoolTask, BuildTools], Any],
    work: Model,
    task: PoolTask,
    tools: BuildTools,
) -> TaskPlan[Any]:
    """Plan to store what `handler` returns, with the key and type that its `TaskKind` declares."""
    kind = kind_of(work)
    # Each pool may write only its own folders.
    # The pool `prepare` works on models; all others have a compiler, and use their `accuracy` key.
    if task.pool == PREPARE_POOL:
        key = make_result_key(work, task.service)
    else:
        key = keys.accuracy(tools.pool, kind.key(work, task.service))
    inputs = list(_find_file_digests(work))  # by which an erasure finds the result

    def compute() -> Any:
        return handler(work, task, tools)

    if issubclass(kind.result, Model):
        return TaskPlan([CachedWork(key, kind.result, compute, inputs=inputs)])
    holder = _make_holder(kind.result)
    wrapped_work = CachedWork(key, holder, lambda: holder(value=compute()), inputs=inputs)
    return TaskPlan([wrapped_work], lambda wrapper: wrapper.value)


@contextlib.contextmanager
def overlap_requests(task: PoolTask, tools: BuildTools) -> Iterator[BuildTools]:
    """Yield `tools` with an `OverlappingStore` for `task`.

    Raises:
        StoreError: a write in the background has failed.
    """
    kind, work = decode_task(task.work)
    job = kind.candidate(work)
    # The key prefix of the stored steps that builds of this model share. Other tasks have none.
    step_prefixes = () if job is None else (keys.references_prefix(tools.pool, job.static_digest),)
    store = OverlappingStore(
        tools.store, lambda key: key.path.startswith(step_prefixes), is_new_model=task.is_new_model
    )
    with contextlib.closing(store):
        yield replace(tools, store=store)
        store.flush()


def _make_holder(result: Any) -> Any:
    """Return a pydantic model that wraps the type `result` in a field `value`.

    A stored result must be a JSON object, because its signature is added as a member.
    """
    return create_model("StoredValue", __base__=Model, value=(result, ...))


def _find_file_digests(value: object) -> Iterator[str]:
    """Yield the digests of the files that a task names, in the order of its fields."""
    if isinstance(value, ModelFile):
        yield value.digest
    elif isinstance(value, Model | Mapping):
        yield from _find_file_digests(list(dict(value).values()))
    elif isinstance(value, list | tuple):
        for member in value:
            yield from _find_file_digests(member)
