"""Builds a job's candidates: takes finished ones from the store and has pools build the others.

A job may end early: with the first good candidate, or when its time budget is spent. The budget
counts from the beginning of its first build. A scheduler that takes over counts from the start
again, but uses everything that is already finished.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence

from tinymlaas.contract.compiler_names import RACES
from tinymlaas.contract.job.client_messages import JobState
from tinymlaas.contract.job.jobs import Outcome
from tinymlaas.contract.job.pool_messages import JudgeTask, TaskEnd, TaskStatus, TimeTask
from tinymlaas.contract.module.board_times import MeasureTask
from tinymlaas.contract.results.history import RaceRecord
from tinymlaas.contract.results.report import CandidateReport, CandidateStatus
from tinymlaas.scheduler.dispatch.board_pools import BoardPools
from tinymlaas.scheduler.dispatch.pools import Action
from tinymlaas.scheduler.effects import JobKey, StoreRaceRecord
from tinymlaas.scheduler.jobs.deadlines import Deadlines
from tinymlaas.scheduler.jobs.job import CandidateRow, FarmJob, Phase, Plan, plan_of
from tinymlaas.scheduler.phases.board_timing import BoardTiming
from tinymlaas.scheduler.phases.compression import CompressionSteps
from tinymlaas.scheduler.phases.finishing import LastStep
from tinymlaas.scheduler.phases.job_end import candidate_report_of
from tinymlaas.scheduler.phases.state import SharedState
from tinymlaas.scheduler.phases.stored_builds import needs_all_outcomes, read_stored_builds
from tinymlaas.scheduler.race.early_choice import can_end_race_early, fallbacks_last_sort_key
from tinymlaas.scheduler.race.fallback_candidates import (
    activate_fallbacks,
    activate_reserve_compilers,
)
from tinymlaas.scheduler.race.measured_times import apply_measured_times, timing_work_item
from tinymlaas.scheduler.race.waiting_variants import release_stored_variants, release_variants
from tinymlaas.scheduler.rules.quality import check_own_arithmetic
from tinymlaas.scheduler.rules.race_history import core_kind_digest, make_record, rank_by_history
from tinymlaas.scheduler.work_items import (
    WorkItem,
    candidate_of,
    make_judge_task,
)


class Builds:
    """Builds a job's candidates, reusing stored results, and ends the job when they are done."""

    def __init__(self, shared: SharedState, boards: BoardPools, board_seconds: float) -> None:
        """Start with no jobs. A job that needs a real board waits up to `board_seconds` for one."""
        self.timing = BoardTiming(shared, boards, board_seconds, self._conclude_job)
        self._shared = shared
        self._times = Deadlines(shared.jobs)
        self._unbegun: dict[JobKey, None] = {}  # jobs with a budget, of which no build has begun
        self._compressions = CompressionSteps(shared)
        self.last_step = LastStep(shared)
        self.hits = 0

    def on_stored_outcomes_read(
        self, job: FarmJob, outcomes: Mapping[str, Outcome], races: Sequence[RaceRecord] = ()
    ) -> None:
        """Apply the build results found in the store, and send the remaining builds to workers.

        `races` are the records of earlier jobs, which decide what is built first.
        """
        plan, judges = plan_of(job), list[WorkItem]()
        if plan.finishing is not None:
            self.last_step.on_stored_outcomes_read(job, outcomes)
            return
        if needs_all_outcomes(plan, outcomes):
            read_stored_builds(self._shared, job, held_back=True)
            return
        release_stored_variants(plan, outcomes)
        if not plan.announced:
            plan.announced = True
            self._shared.trail.on_job_planned(job)
        places = [*plan.places.values()]
        for place in places:
            if place.need is not None and place.need.action in outcomes:
                outcome = outcomes[place.need.action]
                cached = outcome.report.model_copy(update={"cached": True})
                place.variants = outcome.variants
                self._shared.trail.on_stored_result_found(job, place.need, cached)
                judges += self._record_report(plan, place, cached)
                places += [*activate_fallbacks(plan, place), *self._release_held_variants(job)]
                self.hits += 1
                self._shared.meter.count_cache_hit()
        needs = plan.pending_builds()
        if not judges and any(need.action not in plan.looked_up for need in needs):
            read_stored_builds(self._shared, job)  # with `judges` it needs workers in any case
        elif not needs and not judges:
            self._finish_job(job)
        elif self._may_end_early(job):
            self._end_job_early(job)
        else:
            self._request(job, _order_builds(needs, plan, races), judges)

    def _record_report(
        self, plan: Plan, place: CandidateRow, report: CandidateReport
    ) -> list[WorkItem]:
        """Record a candidate's build report, or return the task that must first evaluate it on
        samples.
        """
        need = None
        if place.need is not None and plan.order.has_samples and plan.loss_limit is None:
            task = make_judge_task(plan.order, candidate_of(place.need), report)
            need = self._shared.pools.work_item(task, place.need.pool) if task else None
        if need is None:
            place.record(report)
            return []
        place.built = report
        plan.judging = plan.judging or {}
        plan.judging.setdefault(need.action, []).append(place)
        return [need]

    def _release_held_variants(self, job: FarmJob) -> list[CandidateRow]:
        """Release the held-back variants that can now be built; none if the job may end early."""
        plan = plan_of(job)
        return release_variants(plan) if plan.has_held_back and not self._may_end_early(job) else []

    def _may_end_early(self, job: FarmJob) -> bool:
        """Return whether the job may end before its remaining candidates are built."""
        if job.until is not None and self._shared.clock.seconds() >= job.until:
            return True
        plan = plan_of(job)
        return any(can_end_race_early(report, plan) for report in plan.reports())

    def _request(self, job: FarmJob, needs: Sequence[WorkItem], judges: Sequence[WorkItem]) -> None:
        plan = plan_of(job)
        if needs:  # many jobs share this string
            plan.core = sys.intern(core_kind_digest(candidate_of(needs[0]).task.target))
        self._shared.wait_for_tasks(job, Phase.BUILDING, [*judges, *needs])
        for need in needs:  # the description is large, so jobs share it
            if (wanted := self._shared.actions.get(need.action)) is not None:
                plan.places[need.action].need = wanted.need
        if plan.order.budget is not None and job.until is None:
            self._unbegun[job.key] = None
            self._detect_started_build(job)

    def on_build_started(self, job: FarmJob) -> None:
        """Record that a worker has begun one of the job's builds. The job's time budget
        starts now.
        """
        if job.step is Phase.BUILDING and job.key in self._unbegun:
            del self._unbegun[job.key]
            job.until = self._shared.clock.seconds() + (plan_of(job).order.budget or 0.0)
            self._times.add(job.until, job.key)

    def extend_time_budget(self, job: FarmJob, seconds: float) -> None:
        """Extend the job's time budget by `seconds`, during which the job was blocked."""
        if job.until is not None:
            job.until += seconds
            self._times.add(job.until, job.key)

    def _detect_started_build(self, job: FarmJob) -> None:
        found = map(self._shared.actions.get, plan_of(job).wants)
        if any(action is not None and action.begun for action in found):
            self.on_build_started(job)

    def tick(self) -> None:
        """End jobs whose time budget is spent, and find builds whose beginning was not reported."""
        jobs, current = self._shared.jobs, self._shared.current
        self.timing.tick()
        for key in current.iterate_marking_current([*self._unbegun]):
            job = jobs.get(key)
            if job is None or job.step is not Phase.BUILDING:
                del self._unbegun[key]
            else:
                self._detect_started_build(job)
        for until, key in self._times.pop_expired(self._shared.clock.seconds()):
            job = jobs.get(key)
            if job is not None and job.until == until and job.step is Phase.BUILDING:
                with current.mark_in_progress(key):
                    self._end_job_early(job)

    def on_task_end(self, job: FarmJob, action: Action, end: TaskEnd) -> None:
        """Process the end of a task that `job` waits for: a build, or a run on samples."""
        plan = plan_of(job)
        if isinstance(action.need.work, MeasureTask):
            self.timing.on_task_end(job, action.need.work, end)
            return
        if isinstance(action.need.work, TimeTask):
            apply_measured_times(plan, end)
            self._conclude_job(job)
            return
        self.on_build_started(job)
        if end.status is TaskStatus.QUARANTINED:
            plan.quarantined += end.reasons
        if end.log is not None and end.status is not TaskStatus.DONE:
            plan.log = end.log
        if plan.loss_limit is not None and plan.loss_limit.raced:
            if self._compressions.on_task_end(job, action, end):
                self._conclude_job(job)
            return
        if isinstance(action.need.work, JudgeTask):
            if end.refused:  # the samples are unusable, which is the user's mistake
                self._shared.ending.end_with_state(job, JobState.REJECTED, end.reasons)
                return
            _apply_sample_results(plan, action.need.work, end)
            needs = []
        else:
            place = plan.places[end.action]
            place.variants = end.outcome.variants if end.outcome else ()
            needs = self._record_report(plan, place, candidate_report_of(action, end))
            needs += [spare.need for spare in activate_fallbacks(plan, place) if spare.need]
        needs += [row.need for row in self._release_held_variants(job) if row.need]
        if needs:
            self._shared.wait_for_tasks(job, Phase.BUILDING, needs)
        if not plan.wants:
            self._finish_job(job)
        elif self._may_end_early(job):
            self._end_job_early(job)

    def _finish_job(self, job: FarmJob) -> None:
        """End a job whose candidates are all built, after timing them if that can be done."""
        plan = plan_of(job)
        if plan.has_held_back:  # the job may end early, so its held-back variants were not released
            self._end_job_early(job)
            return
        if not self._may_end_early(job) and activate_reserve_compilers(plan):
            self._request(job, plan.pending_builds(), ())
            return
        need = timing_work_item(plan, self._shared.pools)
        if need is None or self._may_end_early(job):
            self._conclude_job(job)
        else:
            self._shared.wait_for_tasks(job, Phase.BUILDING, [need])

    def _end_job_early(self, job: FarmJob) -> None:
        """End a job with the candidates that are finished. Builds that no other job needs are
        stopped.
        """
        plan = plan_of(job)
        done = plan.reports()
        for place in plan.table:
            if (need := place.need) is None:
                continue
            action = self._shared.actions.get(need.action)
            begun = place.built is not None or (action is not None and bool(action.begun))
            place.record(plan.early_end_rules.skipped_report(candidate_of(need), begun, done))
        self._conclude_job(job)

    def _conclude_job(self, job: FarmJob) -> None:
        plan = plan_of(job)
        if plan.finishing or (plan.board_wait is not None and plan.board_wait.need is not None):
            return  # the budget has run out, but it limits only the builds
        if plan.loss_limit is not None and self._compressions.start_next_step(job):
            if plan.order.budget is not None and job.until is None:  # nothing had to be built
                self._unbegun[job.key] = None
            return
        if self.timing.start_if_needed(job):
            return
        self.timing.record_outcome(plan)
        plain = (place for place in plan.table if place.compression is None)
        raced = [(p.summary, p.report) for p in plain if p.summary and p.report]
        if plan.core and (record := make_record(raced)) is not None:  # otherwise nothing was built
            self._shared.effects.append(StoreRaceRecord(plan.core, record))
        self.last_step.start(job)


def _apply_sample_results(plan: Plan, work: JudgeTask, end: TaskEnd) -> None:
    """Add the results on the user's samples to the candidates' reports.

    A module that crashes or computes a wrong output on a sample is marked as failed.
    """
    comparing = work.comparing
    # Samples without labels give no accuracy, and neither does an autoencoder.
    lacking = end.accuracy is None if comparing is None else end.check is None
    failed = {
        "status": CandidateStatus.FAILED,
        "reasons": end.reasons or ("the worker returned no accuracy",),
    }
    for place in (plan.judging or {}).pop(end.action, []):
        if (report := place.built) is not None:
            place.evaluation = end.evaluation
            report = report if end.check is None else report.with_samples(end.check)
            place.record(
                report.model_copy(update=failed if lacking else {"accuracy": end.accuracy})
            )
    if plan.quantisation is not None and not plan.quantisation.evaluated_on_data:
        _compare_with_float(plan)
    for row in plan.table:
        row.report = row.report and check_own_arithmetic(row.report, plan.order.race.limits)


def _compare_with_float(plan: Plan) -> None:
    """Rate each quantised module against the float module, by their results on the user's data.

    This is for data that only a built module can run on. In a streaming model, errors accumulate in
    the state, which the quantiser's single samples do not show.
    """
    plain = (row.evaluation for row in plan.table if row.quantisation is None)
    if (original := next(filter(None, plain), None)) is None:
        return
    for row in plan.table:
        if row.quantisation and row.quality and row.report and row.evaluation:
            row.report = row.quality.compare_with_float_module(row.report, row.evaluation, original)


def _order_builds(needs: list[WorkItem], plan: Plan, races: Sequence[RaceRecord]) -> list[WorkItem]:
    """Return the builds in the order in which to send them.

    If the job may end early, the most promising come first. Otherwise the slow compilers start
    first, and the quick ones build meanwhile.
    """
    if not plan.early_end_rules.may_end_early:
        return sorted(needs, key=lambda need: need.abilities.quick)
    weights = plan.order.race.of(plan.order.objective)
    races = races if plan.order.compiler in RACES else ()  # see `can_end_race_early`
    likely = [
        needs[i] for i in rank_by_history([candidate_of(need) for need in needs], races, weights)
    ]
    return sorted(likely, key=lambda need: fallbacks_last_sort_key(need, plan))
