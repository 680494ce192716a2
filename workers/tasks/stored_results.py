"""Caches a task's result in the store, with the key and type that its `TaskKind` declares."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from typing import Any

from pydantic import create_model

from tinymlaas.contract.base import Model
from tinymlaas.contract.job.pool_messages import (
    PREPARE_POOL,
    BuildTask,
    FinishTask,
    InspectTask,
    ModelFile,
    PoolTask,
)
from tinymlaas.contract.job.task_adapter import decode_task
from tinymlaas.contract.job.task_kinds import kind_of
from tinymlaas.storage import keys
from tinymlaas.storage.finished_work import load_or_compute
from tinymlaas.storage.overlapping import OverlappingStore
from tinymlaas.workers.build.build_tools import BuildTools
from tinymlaas.workers.build.task_keys import make_result_key


def load_or_handle(
    handler: Callable[[Any, PoolTask, BuildTools], Any],
    work: Model,
    task: PoolTask,
    bench: BuildTools,
) -> Any:
    """Return the stored result of `work`, or else call `handler` and store what it returns."""
    kind = kind_of(work)
    # Each pool may write only its own folders.
    if task.pool == PREPARE_POOL:
        key = make_result_key(work, task.service)
    else:
        key = keys.accuracy(bench.pool, kind.key(work, task.service))
    inputs = list(_find_file_digests(work))  # by which an erasure finds the result

    def compute() -> Any:
        return handler(work, task, bench)

    if issubclass(kind.result, Model):
        return load_or_compute(bench.store, key, kind.result, compute, inputs=inputs)
    holder = _make_holder(kind.result)
    found = load_or_compute(
        bench.store, key, holder, lambda: holder(value=compute()), inputs=inputs
    )
    return found.value


@contextlib.contextmanager
def overlap_requests(task: PoolTask, bench: BuildTools) -> Iterator[BuildTools]:
    """Yield `bench` with an `OverlappingStore` that has begun to read what `task` needs.

    Raises:
        StoreError: a write in the background has failed.
    """
    kind, work = decode_task(task.work)
    job = kind.candidate(work)
    steps = () if job is None else (keys.references_prefix(bench.pool, job.static_digest),)
    store = OverlappingStore(
        bench.store, lambda key: key.path.startswith(steps), has_steps=not task.is_new_model
    )
    with contextlib.closing(store):
        store.prefetch(_list_first_reads(work, task))
        yield replace(bench, store=store)
        store.flush()


def _list_first_reads(work: Model, task: PoolTask) -> Iterator[keys.Key]:
    """Yield what the three tasks of every new model read before they work."""
    match work:
        case InspectTask():
            yield keys.blob(work.model.digest)
        case BuildTask(job=job):
            yield keys.action_outcome(job.compiler, task.action)
            yield keys.blob(job.static_digest)
            yield keys.blob(job.source_digest)
        case FinishTask(job=job):
            yield keys.action_outcome(job.compiler, task.action)
            yield keys.action_outcome(job.compiler, job.action_digest)
            yield keys.module_archive(work.module)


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
        for each in value:
            yield from _find_file_digests(each)
