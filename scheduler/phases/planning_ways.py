"""The phase that finds the ways in which a model would fit, if no candidate has had the memory."""

from __future__ import annotations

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


class PlanWays(JobPhase):
    """Has a worker plan each way. They are only advice, so the job ends without them if need be."""

    state = JobState.COMPILING

    def start(self) -> None:
        """Request the plans if the job is going to be rejected for lack of memory."""
        plan = self.plan
        order = plan.order
        if self.is_budget_spent or (miss := find_own_miss(plan)) is None:
            return
        unsampled = plan.unsampled_indices()
        result = make_compile_result(plan.reports(), order.objective, order.race, unsampled)
        if result.status is not ResultStatus.REJECTED:
            return
        names = (x for x in shipped_names() if load_shipped_profile(x).vendor == miss.board.vendor)
        boards = map(self.shared.boards, names)
        if (task := make_ways_task(order, miss, boards)) is not None:
            self.wait_for(self.shared.pools.work_item(task), self._on_planned)

    def tick(self) -> None:
        """Do without the plans if no worker is there to make them."""
        if any(map(self.shared.actions.is_stalled, self.plan.awaited_tasks)):
            self.abandon_tasks()

    def _on_planned(self, _: WorkItem, end: TaskEnd) -> None:
        self.plan.ways = decode_result(PLAN_WAYS, end) or ()
