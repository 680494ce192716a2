"""Wakes the pools that a job will need, or whose compiler may have changed during their sleep.

A pool *sleeps* while it has no worker. To *wake* it is to send it an empty task, which makes an
autoscaler start one.
"""

from __future__ import annotations

from collections.abc import Iterable
from datetime import UTC, timedelta

from tinymlaas.contract.codes import Code
from tinymlaas.contract.compiler_names import compiler_of, predict_compiler
from tinymlaas.contract.job.pool_messages import PREPARE_POOL
from tinymlaas.scheduler.phases.base import SharedState
from tinymlaas.scheduler.rules.plan import Plan

_MAX_DESCRIPTION_AGE = timedelta(hours=1)


def wake_pools(plan: Plan, shared: SharedState) -> None:
    """Wake the pools whose descriptions are missing, or must be confirmed.

    If the job waits for `prepare` to start, its likely pool starts meanwhile.
    """
    choice = plan.order.compiler
    for name in shared.pools.unconfirmed_pools_for(choice):
        shared.pools.start_wake_timer(name, shared.clock.seconds())
        shared.actions.wake(name)
    if shared.pools.has_read_store and shared.policy.wakes_missing_pools:
        for name in shared.pools.missing_pools_for(choice):
            shared.actions.wake(name)
    # The job waits for a task but has no candidates yet, and `prepare` has no worker to do it.
    if (
        plan.awaited_tasks
        and not plan.table
        and not shared.actions.pool(PREPARE_POOL).workers.count()
    ):
        likely_pool = compiler_of(predict_compiler(choice))
        if any(compiler.name == likely_pool for compiler in shared.pools.all_compilers()):
            shared.actions.wake(likely_pool)


def check_sleeping_pools(names: Iterable[str], plan: Plan, shared: SharedState) -> None:
    """Note in the job's result which of the pools `names` have no worker; it relies on them.

    Only a worker can tell whether its compiler has changed. So a pool that has slept for long is
    also woken, for later jobs: this one does not wait. Workers that an outage keeps away are not
    asleep.
    """
    compiler_names = {compiler.name for compiler in shared.pools.all_compilers()}
    # An overdue pool is one that did not wake in time. It is left out here.
    overdue_pools = shared.pools.overdue_pools_for(plan.order.compiler)
    for name in sorted(compiler_names.intersection(names).difference(overdue_pools)):
        heard_at = shared.pools.last_heard_at(name)
        workers = shared.actions.pool(name).workers
        if heard_at is None or workers.count() or workers.any_blocked():
            continue
        is_outdated = shared.clock.utc() - heard_at > _MAX_DESCRIPTION_AGE
        if not is_outdated and shared.pools.workers_may_be_reconnecting(shared.clock.seconds()):
            continue
        time = f"{heard_at.astimezone(UTC):%Y-%m-%d %H:%M} UTC"
        plan.notes += (Code.POOL_ASLEEP(pool=name, time=time),)
        if is_outdated:
            shared.actions.wake(name)
