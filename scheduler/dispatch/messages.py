"""Encodes the messages that the scheduler sends to workers."""

from __future__ import annotations

from tinymlaas.contract.digest import sha256
from tinymlaas.contract.job.pool_messages import (
    InspectTask,
    ModelFile,
    PoolTask,
    RollCall,
    RollCalled,
    TaskKill,
    TaskKilled,
    TaskSent,
)
from tinymlaas.contract.job.task_adapter import encode_task
from tinymlaas.scheduler.dispatch.task_state import Action
from tinymlaas.scheduler.dispatch.telemetry import TraceContexts
from tinymlaas.scheduler.jobs.admission import Policy

SOURCE = "tinymlaas/scheduler"
WAKE_ACTION = sha256(b"wake up")


def task_message(
    action: Action, policy: Policy, sent: TraceContexts | None, *, is_new_model: bool = False
) -> bytes:
    """Return the message that sends a task to its worker pool.

    `sent` holds the trace contexts.
    """
    item = action.item
    first_job = next(iter(action.waiters.values()))
    task = PoolTask(
        task_id=action.task_id,
        action=item.digest,
        pool=item.pool,
        service=item.service,
        seconds=policy.build_seconds,
        suspect=action.is_crash_suspect,
        work=encode_task(item.work),
        links=sent.others if sent else (),
        signs_winners_only=policy.signs_winners_only and item.runs_compiler,
        is_new_model=is_new_model,
    )
    event = TaskSent(
        id=action.task_id,
        source=SOURCE,
        data=task,
        traceparent=sent.traceparent if sent else first_job.request.traceparent,
        tracestate=None if sent else first_job.request.tracestate,
    )
    return event.to_json()


def make_wake_call_id(cause: str) -> str:
    """Return the task id of the `wake_message` that is sent for `cause`."""
    return sha256(f"wake {cause}".encode())[:32]


def wake_message(pool: str, cause: str) -> bytes:
    """Return a task without work: it makes an autoscaler start a worker, or tests a queue.

    No worker has its version, so those of any release return it untried.
    """
    task = PoolTask(
        task_id=make_wake_call_id(cause),
        action=WAKE_ACTION,
        pool=pool,
        service="wake-up call",
        seconds=1.0,
        work=InspectTask(model=ModelFile(digest=WAKE_ACTION)),
    )
    return TaskSent(id=task.task_id, source=SOURCE, data=task).to_json()


def kill_message(task_id: str, action: str) -> bytes:
    """Return the message that tells workers to abort a task."""
    kill = TaskKill(task_id=task_id, action=action)
    return TaskKilled(id=f"kill-{task_id}", source=SOURCE, data=kill).to_json()


def heartbeat_request_message(
    pool: str, now: float, cached_digests: tuple[str, ...] = (), peer_has_store: bool | None = None
) -> bytes:
    """Return the message that asks every worker of `pool` for a heartbeat; see `RollCall`."""
    roll_call = RollCall(pool=pool, known=cached_digests, peer_has_store=peer_has_store)
    return RollCalled(id=f"roll-call-{now!r}", source=SOURCE, data=roll_call).to_json()
