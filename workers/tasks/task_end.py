"""Builds the message that reports a task's result, and checks the one that its process returns."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from tinymlaas.contract.errors import StoreError, TinymlaasError
from tinymlaas.contract.job.faults import Cause, StoreFault
from tinymlaas.contract.job.pool_messages import (
    PoolTask,
    TaskEnd,
    TaskStatus,
)
from tinymlaas.contract.job.task_adapter import decode_task, has_result_of_other_kind
from tinymlaas.contract.job.task_kinds import is_outcome_of
from tinymlaas.storage import keys
from tinymlaas.storage.observed import failure_kind
from tinymlaas.storage.outage import AWAY
from tinymlaas.storage.port import ObjectDamaged, ObjectNotFound, ObjectStore


def make_end(task: PoolTask, worker: str, **facts: Any) -> TaskEnd:
    """Build the message that reports `task`'s result on `worker`; its default status is DONE."""
    return TaskEnd(
        task_id=task.task_id,
        action=task.action,
        pool=task.pool,
        worker=worker,
        **{"status": TaskStatus.DONE, **facts},
    )


def retry_fields(error: TinymlaasError, pool: str) -> dict[str, Any]:
    """Return the result fields that ask the scheduler to retry a task after `error`.

    If the error names a service outage or a fault that can be fixed, the scheduler retries until
    that is over; otherwise only a few times.
    """
    awaited = fault = None
    # Any other refusal may be of this very object, such as of its size, and cannot be fixed.
    if isinstance(error, StoreFault) and error.fault.cause is not Cause.STORE_REFUSED:
        awaited = error.fault.waiting_status_text(pool)
        fault = error.fault
    elif error.retryable:
        # `AWAY` has the texts for outages of the store. Any other service gets this general one.
        other = f"a service that its worker needs ({error.reasons[0][:200]})"
        awaited = AWAY.get(failure_kind(error) or "", other)
    return {
        "status": TaskStatus.RETRY,
        "reasons": error.reasons,
        "waits_for": awaited,
        "fault": fault,
    }


def validate_task_end(
    end: TaskEnd,
    task: PoolTask,
    worker: str,
    store: ObjectStore,
    on_module_read: Callable[[bytes], None] = lambda _: None,
) -> TaskEnd:
    """Validate the result that a task's process returned; replace a bad one with a failure.

    Reads a module's archive: it must exist and match its digest.
    """
    try:
        problem = _why_invalid(end, task, worker, lambda key: on_module_read(store.get(key)))
    except StoreError as error:  # the store is away: the result may be right
        return end.model_copy(update={**retry_fields(error, task.pool), "outcome": None})
    if problem is None:
        return end
    reasons = (f"the task's process returned {problem}",)
    return make_end(task, worker, status=TaskStatus.FAILED, reasons=reasons, seconds=end.seconds)


def _why_invalid(
    end: TaskEnd, task: PoolTask, worker: str, read_module: Callable[[keys.Key], None]
) -> str | None:
    """Return what is wrong with `end`, as a noun phrase for a message, or None if it is valid."""
    claimed = (end.task_id, end.action, end.pool, end.worker)
    if claimed != (task.task_id, task.action, task.pool, worker):
        return "the result of another task"
    kind, work = decode_task(task.work)
    if has_result_of_other_kind(kind, end):
        return "a result of the wrong kind"
    # Only the build of a candidate has more to check: its `outcome`, which names its module.
    if end.outcome is None or (candidate := kind.candidate(work)) is None:
        return None
    if not is_outcome_of(end.outcome, candidate.compiler, task.action, work):
        return "the outcome of another action, compiler or module"
    archive = end.outcome.archive_digest
    try:
        if archive is not None:
            read_module(keys.module_archive(archive))
    except (ObjectNotFound, ObjectDamaged):
        return "an outcome whose module does not match its digest"
    return None
