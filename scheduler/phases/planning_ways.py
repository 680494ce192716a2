"""The phase that finds the ways in which a model would fit, if it is too large or too slow."""

from __future__ import annotations

from dataclasses import dataclass

from tinymlaas.contract.job.client_messages import JobState
from tinymlaas.contract.job.pool_messages import TaskEnd
from tinymlaas.contract.job.task_adapter import decode_result
from tinymlaas.contract.job.task_kinds import PLAN_WAYS
from tinymlaas.contract.results.report import ResultStatus
from tinymlaas.scheduler.phases.base import JobPhase
from tinymlaas.scheduler.rules.race_rules import make_compile_result
from tinymlaas.scheduler.rules.ways_to_fit import find_own_miss, make_ways_task
from tinymlaas.scheduler.work_items import WorkItem
from tinymlaas.targets.known_boards import load_shipped_profile, shipped_names

_MAX_QUEUE_SECONDS = 60.0  # the pool's workers may be training other models for hours
_DEADLINE_MARGIN_SECONDS = 5.0  # a job that misses its deadline would lose its reasons


@dataclass(eq=False)
class PlanWays(JobPhase):
    """Has a worker plan each way. They are only advice, so the job ends without them if need be."""

    state = JobState.COMPILING

    requested_at: float = 0.0

    def start(self) -> None:
        """Request the plans if the job is going to be rejected for its size or time."""
        plan = self.plan
        order = plan.order
        if self._is_out_of_time() or (miss := find_own_miss(plan)) is None:
            return
        unsampled = plan.unsampled_indices()
        result = make_compile_result(plan.reports(), order.objective, order.race, unsampled)
        if result.status is not ResultStatus.REJECTED:
            return
        names = (x for x in shipped_names() if load_shipped_profile(x).vendor == miss.board.vendor)
        boards = map(self.shared.boards, names)
        if (task := make_ways_task(order, miss, boards)) is not None:
            self.requested_at = self.shared.clock.seconds()
            self.wait_for(self.shared.pools.work_item(task), self._on_planned)

    def tick(self) -> None:
        """Do without the plans if no worker begins them soon, or the job has no time left."""
        actions = self.shared.actions
        is_stalled = any(map(actions.is_stalled, self.plan.awaited_tasks))
        is_queued = not any(action.begun for action in actions.wanted_by(self.job))
        is_overdue = self.shared.clock.seconds() > self.requested_at + _MAX_QUEUE_SECONDS
        if is_stalled or (is_queued and is_overdue) or self._is_out_of_time():
            self.abandon_tasks()

    def _is_out_of_time(self) -> bool:
        deadline = self.job.times.deadline
        now = self.shared.clock.seconds()
        is_deadline_near = deadline is not None and now + _DEADLINE_MARGIN_SECONDS >= deadline
        return is_deadline_near or self.is_budget_spent

    def _on_planned(self, _: WorkItem, end: TaskEnd) -> None:
        self.plan.ways = decode_result(PLAN_WAYS, end) or ()
