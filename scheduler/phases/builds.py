"""Builds a job's candidates: takes finished ones from the store and has pools build the others.

A job may end early: with the first good candidate, or when its time budget is spent. The budget
counts from the beginning of its first build. A scheduler that takes over counts from the start
again, but uses everything that is already finished.

The *race* is the competition of a job's candidates. A *held-back* candidate is not built until
another one's result shows that it may win. To *judge* a candidate is to run its module on the
user's samples.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial

from tinymlaas.contract.codes import Code
from tinymlaas.contract.compiler_names import RACES
from tinymlaas.contract.job.client_messages import JobState
from tinymlaas.contract.job.jobs import Outcome
from tinymlaas.contract.job.pool_messages import JudgeTask, TaskEnd, TaskStatus
from tinymlaas.contract.module.timing import NATIVE_MACHINES
from tinymlaas.contract.results.history import RaceRecord
from tinymlaas.contract.results.report import CandidateReport, CandidateStatus
from tinymlaas.scheduler.effects import ReadOutcomes
from tinymlaas.scheduler.jobs.requests import retries_failure
from tinymlaas.scheduler.phases.base import AwaitedTask, JobPhase
from tinymlaas.scheduler.phases.measured_times import apply_measured_times, timing_work_item
from tinymlaas.scheduler.rules.early_choice import can_end_race_early, fallbacks_last_sort_key
from tinymlaas.scheduler.rules.fallback_candidates import (
    activate_fallbacks,
    activate_reserve_compilers,
)
from tinymlaas.scheduler.rules.limited_builds import (
    map_outcome_digests_to_pools,
    match_stored_outcomes,
)
from tinymlaas.scheduler.rules.plan import CandidateRow, Plan
from tinymlaas.scheduler.rules.quality import check_own_arithmetic
from tinymlaas.scheduler.rules.race_history import core_kind_digest, rank_by_history
from tinymlaas.scheduler.rules.waiting_rivals import (
    drop_held_back,
    release_against_rivals,
    release_against_winner,
)
from tinymlaas.scheduler.rules.waiting_samples import (
    can_rank_without_samples,
    choose_rows_to_sample,
    find_winner,
)
from tinymlaas.scheduler.rules.waiting_variants import release_stored_variants, release_variants
from tinymlaas.scheduler.work_items import (
    WorkItem,
    candidate_of,
    make_judge_task,
)


class BudgetedPhase(JobPhase):
    """A phase that builds candidates, and whose tasks start the clock of ``--budget``."""

    state = JobState.COMPILING

    def on_task_begun(self) -> None:
        """Start the clock of ``--budget``, unless it is running already."""
        if (budget := self.plan.order.budget) is not None and self.job.times.budget_ends_at is None:
            self.job.times.budget_ends_at = self.shared.clock.seconds() + budget

    def tick(self) -> None:
        """Skip the unfinished candidates if the time that ``--budget`` allows is over."""
        self.detect_begun_task()
        if self.plan.awaited_tasks and self.is_budget_spent:
            self.end_early()

    def detect_begun_task(self) -> None:
        """Start the budget's clock if a worker is already running one of the job's tasks.

        The task may have begun for another job, or the worker's report may have been lost.
        """
        if self.plan.order.budget is None:
            return
        if any(action.begun for action in self.shared.actions.wanted_by(self.job)):
            self.on_task_begun()

    def record_task_end(self, end: TaskEnd) -> None:
        """Record a failed task's reasons and log, and start the budget's clock if necessary."""
        self.on_task_begun()
        if end.status is TaskStatus.QUARANTINED:
            self.plan.failures.quarantined += end.reasons
        if end.log is not None and end.status is not TaskStatus.DONE:
            self.plan.failures.log = end.log

    def end_early(self) -> None:
        """Mark the unfinished candidates as skipped, and stop waiting for them."""
        done = self.plan.reports()
        for row in self.plan.table:
            if (item := row.item) is None:
                continue
            action = self.shared.actions.get(item.digest)
            has_begun = row.built is not None or (action is not None and bool(action.begun))
            row.record(
                self.plan.early_end_rules.skipped_report(candidate_of(item), has_begun, done)
            )
        self.abandon_tasks()


@dataclass(eq=False)
class BuildCandidates(BudgetedPhase):
    """Builds the candidates that the store lacks, and has the best run on the user's samples."""

    looked_up: tuple[str, ...] = ()  # the builds that the store was asked for
    announced: bool = False  # whether the job's observer has heard of the candidates

    def start(self) -> None:
        """Ask the store for cached builds before any build is requested."""
        # With --first, a held-back variant competes too if its build is already stored.
        self._read_stored_builds(held_back=self.plan.order.first)

    def _read_stored_builds(self, *, held_back: bool = False) -> None:
        """Ask the store for cached results of the builds that are needed now.

        `held_back` also asks for the held-back variants. That is not the default, because most of
        them are never built and the scheduler does not cache misses. Every job would repeat the
        lookups.
        """
        plan = self.plan
        pending = plan.pending_builds()
        actions = map_outcome_digests_to_pools(_all_builds(plan) if held_back else pending)
        self.looked_up += tuple(actions)
        if self.job.repairs:  # only a worker reads the module that a stored result names
            actions = {}
        # Past races order the builds, which matters only if the job may end early.
        needs_history = pending and plan.early_end_rules.may_end_early
        core = core_kind_digest(candidate_of(pending[0]).task.target) if needs_history else None
        outdated = partial(retries_failure, self.job)
        self.shared.planning_queue.on_store_read_started(self.job.key)
        self.read_store(ReadOutcomes(self.job.key, actions, core, plan.order.has_samples, outdated))

    def _has_looked_up(self, builds: Sequence[WorkItem]) -> bool:
        return all(item.digest in self.looked_up for item in builds)

    def on_stored_outcomes_read(
        self, outcomes: Mapping[str, Outcome], races: Sequence[RaceRecord]
    ) -> None:
        """Use the cached builds, and request the others, ordered by past rankings (`races`)."""
        plan = self.plan
        # Modules that run on the worker's own processor are timed later, in `TimeOnWorker`.
        needs_worker_timing = any(
            outcome.report.machine in NATIVE_MACHINES for outcome in outcomes.values()
        )
        if needs_worker_timing and not self._has_looked_up(_all_builds(plan)):
            self._read_stored_builds(held_back=True)  # times are stored for a whole set of modules
            return
        outcomes = match_stored_outcomes(_all_builds(plan), outcomes)
        release_stored_variants(plan, outcomes)
        if not self.announced:
            self.announced = True
            self.shared.observer.on_job_planned(self.job)
        sample_tasks = self._apply_stored_outcomes(outcomes)
        self.shared.observer.on_candidates_recorded(self.job)
        items = plan.pending_builds()
        if not sample_tasks and not self._has_looked_up(items):
            self._read_stored_builds()  # with sample tasks it needs workers in any case
        elif not items and not sample_tasks:
            self._on_all_built()
        elif _may_end_early(self):
            self.end_early()
        else:
            self._request_builds(_order_builds(items, plan, races), sample_tasks)

    def _apply_stored_outcomes(self, outcomes: Mapping[str, Outcome]) -> list[AwaitedTask]:
        """Record the stored builds, and return the tasks that run them on samples."""
        sample_tasks = []
        rows = [*self.plan.rows_by_build.values()]
        for row in rows:
            if row.item is not None and (outcome := outcomes.get(row.item.digest)) is not None:
                cached = outcome.report.model_copy(update={"cached": True})
                row.variants = outcome.variants
                self.shared.observer.on_stored_result_found(self.job, row.item, cached)
                sample_tasks += self._record_report(row, cached)
                # The loop goes on to these new rows, whose builds may be stored too.
                rows += [*activate_fallbacks(self.plan, row), *self._release_held_variants()]
                self.shared.meter.count_cache_hit()
        return sample_tasks

    def _record_report(self, row: CandidateRow, report: CandidateReport) -> list[AwaitedTask]:
        """Record a build's report, or return the task that must first run it on samples."""
        plan = self.plan
        if _make_sample_task(plan, row, report) is not None:
            if not can_rank_without_samples(plan, row, report):
                return [self._run_on_samples(row, report)]
            row.unsampled = report
        row.record(report)
        return []

    def _run_on_samples(self, row: CandidateRow, report: CandidateReport) -> AwaitedTask:
        """Return the task that runs a candidate on the samples; its build has given `report`."""
        task = _make_sample_task(self.plan, row, report)
        assert task and row.item  # noqa: S101, PT018 - for the type checker: the caller has asked
        item = self.shared.pools.work_item(task, row.item.pool)
        row.built = report
        self.plan.rows_by_judge.setdefault(item.digest, []).append(row)
        return item, partial(self._on_judged, task)

    def _release_held_variants(self) -> list[CandidateRow]:
        """Return the postponed candidates that can now be built, and stop postponing them.

        The list is empty if the job may end without building more.
        """
        plan = self.plan
        if not plan.has_held_back or _may_end_early(self):
            return []
        return [*release_against_rivals(plan), *release_variants(plan)]

    def _request_builds(
        self, items: Sequence[WorkItem], sample_tasks: Sequence[AwaitedTask]
    ) -> None:
        if items:  # many jobs share this string
            self.plan.core = sys.intern(core_kind_digest(candidate_of(items[0]).task.target))
        self.wait_for_all([*sample_tasks, *((item, self._on_built) for item in items)])
        for item in items:  # the description is large, so jobs share it
            if (action := self.shared.actions.get(item.digest)) is not None:
                self.plan.rows_by_build[item.digest].item = action.item
        self.detect_begun_task()

    def _on_built(self, item: WorkItem, end: TaskEnd) -> None:
        self.record_task_end(end)
        row = self.plan.rows_by_build[end.action]
        row.variants = end.outcome.variants if end.outcome else ()
        sample_tasks = self._record_report(row, candidate_report_of(item, end))
        self._continue_race(sample_tasks, activate_fallbacks(self.plan, row))

    def _on_judged(self, task: JudgeTask, _: WorkItem, end: TaskEnd) -> None:
        self.record_task_end(end)
        if end.refused:  # the samples are unusable, which is the user's mistake
            self.end_job(JobState.REJECTED, end.reasons)
        else:
            _apply_sample_results(self.plan, task, end)
            self._continue_race([], [])

    def _continue_race(
        self, sample_tasks: list[AwaitedTask], fallbacks: list[CandidateRow]
    ) -> None:
        """Request the tasks that a finished one has made necessary, or end the race."""
        self.shared.observer.on_candidates_recorded(self.job)
        rows = fallbacks + self._release_held_variants()
        self.wait_for_all(
            [*sample_tasks, *((row.item, self._on_built) for row in rows if row.item)]
        )
        if not self.plan.awaited_tasks:
            self._on_all_built()
        elif _may_end_early(self):
            self.end_early()

    def _on_all_built(self) -> None:
        """Take the next step once no task is pending. If there is none, the phase is over.

        First the best candidates are run on the samples. Then those that waited for a rival are
        built if they may still win, or else the reserve compilers if no module will do. Last, the
        candidates that are still held back are dropped.
        """
        plan = self.plan
        if _may_end_early(self):
            if plan.has_held_back:
                self.end_early()
            return
        if rows := choose_rows_to_sample(plan):
            self.wait_for_all([self._run_on_samples(row, row.reopen_for_samples()) for row in rows])
            return
        winner = find_winner(plan) if plan.has_held_back else None
        if release_against_winner(plan, winner):
            release_variants(plan)
            self._read_stored_builds()
        elif activate_reserve_compilers(plan):
            self._read_stored_builds()
        elif winner is not None:
            drop_held_back(plan, winner)
            release_variants(plan, has_winner=True)


class TimeOnWorker(JobPhase):
    """The phase in which a worker times the candidates that run on its own processor."""

    state = JobState.COMPILING

    def start(self) -> None:
        """Request the timing, unless the job is to end early."""
        item = timing_work_item(self.plan, self.shared.pools)
        if item is not None and not _may_end_early(self):
            self.wait_for(item, lambda _, end: apply_measured_times(self.plan, end))

    def tick(self) -> None:
        """Skip the timing if the job's ``--budget`` is spent."""
        if self.is_budget_spent:
            self.abandon_tasks()


def _may_end_early(phase: JobPhase) -> bool:
    plan = phase.plan
    return phase.is_budget_spent or any(
        can_end_race_early(report, plan) for report in plan.reports()
    )


def _make_sample_task(plan: Plan, row: CandidateRow, report: CandidateReport) -> JudgeTask | None:
    if not plan.order.has_samples or plan.has_loss_limit or row.item is None:
        return None
    return make_judge_task(plan.order, candidate_of(row.item), report)


def _all_builds(plan: Plan) -> list[WorkItem]:
    rows = (row for main_row in plan.table for row in (main_row, main_row.spare, main_row.limited))
    return [row.item for row in rows if row and row.item]


def candidate_report_of(build: WorkItem, end: TaskEnd) -> CandidateReport:
    """Return the candidate's report. If the task has no outcome, the report says that it failed."""
    if end.outcome is not None:
        return end.outcome.report.model_copy(update={"cached": end.cached})
    job = candidate_of(build)
    return CandidateReport(
        compiler=job.compiler,
        kernels=job.task.kernels,
        options=job.task.options,
        status=CandidateStatus.FAILED,
        reasons=end.reasons or ("the worker returned no outcome",),
        action_digest=job.action_digest,
    )


def _apply_sample_results(plan: Plan, work: JudgeTask, end: TaskEnd) -> None:
    """Add the results on the user's samples to the candidates' reports.

    A module that crashes or computes a wrong output on a sample is marked as failed.
    """
    comparing = work.comparing
    # Samples without labels give no accuracy, and neither does an autoencoder.
    lacks_result = end.accuracy is None if comparing is None else end.check is None
    failed = {
        "status": CandidateStatus.FAILED,
        "reasons": end.reasons or ("the worker returned no accuracy",),
    }
    # A training gives windows without labels as the data, and has its own figures.
    reason = end.unlabelled if plan.model.trained is None else None
    if reason and (note := Code.NO_ACCURACY(why=reason)) not in plan.notes:
        plan.notes += (note,)
    for sampled_row in plan.rows_by_judge.pop(end.action, []):
        if (report := sampled_row.built) is not None:
            sampled_row.evaluation = end.evaluation
            report = report if end.check is None else report.with_samples(end.check)
            sampled_row.record(
                report.model_copy(update=failed if lacks_result else {"accuracy": end.accuracy})
            )
    if plan.needs_float_module:
        _compare_with_float(plan)
    for row in plan.table:
        row.report = row.report and check_own_arithmetic(row.report, plan.order.race.limits)


def _compare_with_float(plan: Plan) -> None:
    """Rate each quantised module against the float module, by their results on the user's data."""
    float_evaluations = (row.evaluation for row in plan.table if row.quantisation is None)
    if (original := next(filter(None, float_evaluations), None)) is None:
        return
    for row in plan.table:
        if row.quantisation and row.quality and row.report and row.evaluation:
            row.report = row.quality.compare_with_float_module(row.report, row.evaluation, original)


def _order_builds(items: list[WorkItem], plan: Plan, races: Sequence[RaceRecord]) -> list[WorkItem]:
    """Return the builds in the order in which to send them.

    If the job may end early, the most promising come first. Otherwise the slow compilers start
    first, and the quick ones build meanwhile.
    """
    if not plan.early_end_rules.may_end_early:
        return sorted(items, key=lambda item: item.abilities.quick)
    weights = plan.order.race.of(plan.order.objective)
    races = races if plan.order.compiler in RACES else ()  # see `can_end_race_early`
    most_promising_first = [
        items[i] for i in rank_by_history([candidate_of(item) for item in items], races, weights)
    ]
    return sorted(most_promising_first, key=lambda item: fallbacks_last_sort_key(item, plan))
