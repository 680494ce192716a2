"""Plans jobs: has the model inspected and quantised, then lists the candidates to build.

The model is inspected and quantised at the same time, and then its quantised form is inspected. If
the model cannot be quantised, it is compiled as given, and one report says why. A model of
Keras or TensorFlow is then compared with its conversion on the user's samples. A job with
recordings first has its model trained.
"""

from __future__ import annotations

from collections.abc import Callable

from tinymlaas.contract.codes import Code
from tinymlaas.contract.compiler_names import RACES
from tinymlaas.contract.device import DeviceProfile
from tinymlaas.contract.errors import Rejection
from tinymlaas.contract.job.client_messages import JobState
from tinymlaas.contract.job.jobs import Inspection
from tinymlaas.contract.job.order import CompileOrder
from tinymlaas.contract.job.pool_messages import (
    InspectTask,
    QuantiseTask,
    TaskEnd,
    TaskStatus,
)
from tinymlaas.contract.job.task_kinds import CompareTask, TrainTask
from tinymlaas.contract.job.training import Training
from tinymlaas.contract.module.compiler import CompilerDescription
from tinymlaas.contract.results.quantisation import FloatFormat
from tinymlaas.contract.results.report import CandidateReport
from tinymlaas.scheduler.dispatch.pools import Action
from tinymlaas.scheduler.effects import JobKey, ReadOrderFacts
from tinymlaas.scheduler.jobs.job import (
    CandidateRow,
    FarmJob,
    LossProgress,
    Phase,
    Plan,
    plan_of,
    quantisation_failure_report,
    read_order,
)
from tinymlaas.scheduler.jobs.requests import has_same_order, retries_failure
from tinymlaas.scheduler.phases.compression import (
    failure_reasons,
    make_compress_task,
    reject_oversized,
)
from tinymlaas.scheduler.phases.state import SharedState
from tinymlaas.scheduler.phases.stored_builds import read_stored_builds
from tinymlaas.scheduler.phases.training import (
    make_training_goal,
    to_compile_order,
)
from tinymlaas.scheduler.ports import OrderFacts
from tinymlaas.scheduler.race.fallback_candidates import (
    activate_reserve_compilers,
    hold_back_fallbacks,
)
from tinymlaas.scheduler.race.skipped_compilers import drop_skipped_compilers
from tinymlaas.scheduler.race.waiting_variants import hold_back_variants
from tinymlaas.scheduler.rules.candidates import Boards, make_build_work_items, unknown_pool_report
from tinymlaas.scheduler.rules.former_names import (
    former_name_note,
    is_integer_only_choice,
    means_native,
)
from tinymlaas.scheduler.rules.quality import QualityChecks
from tinymlaas.scheduler.rules.real_time import hops_per_second, rate_notes
from tinymlaas.scheduler.work_items import (
    WorkItem,
    generic_file,
    make_compare_task,
    make_inspect_task,
    make_quantise_task,
)
from tinymlaas.system.recent_values import RecentValues

_CACHE_BYTES, _CACHE_SECONDS = 8 << 20, 60.0  # of candidates, for jobs with the same order
_LISTED_BYTES = 2000  # of a candidate or a kind of operator, about

_Listed = tuple[
    tuple[Inspection, DeviceProfile, tuple[CompilerDescription, ...]],
    list[WorkItem | CandidateReport],
]
"""A cache entry: the inspection, board and compilers, and the candidates listed for them."""


class ModelPreparer:
    """Sends the tasks that inspect and quantise a job's model, then calls `ready` with the job."""

    def __init__(
        self, shared: SharedState, boards: Boards, ready: Callable[[FarmJob], None]
    ) -> None:
        """Start with no job."""
        self._shared = shared
        self._boards = boards
        self._ready = ready

    def begin(self, job: FarmJob, inspection: Inspection | None) -> None:
        """Prepare a job's model. `inspection` is that of the model as given, if the store has
        it.
        """
        plan = plan_of(job)
        pools = self._shared.pools
        if plan.order.training is not None:
            self._train(job, plan.order.training)
            return
        needs = []
        if plan.order.float_races and inspection is None:
            needs.append(pools.work_item(make_inspect_task(plan.order)))
        if plan.order.float_races:
            plan.given = inspection
        if plan.order.calibration is not None:
            needs.append(pools.work_item(make_quantise_task(plan.order)))
        if plan.order.race.limits.loss is not None:
            plan.loss_limit = LossProgress()
            needs.append(pools.work_item(make_compress_task(plan.order)))
        if needs:
            self._shared.wait_for_tasks(job, Phase.PREPARING_MODEL, needs)
        else:
            self._compare_with_framework(job)

    def _train(self, job: FarmJob, asked: Training) -> None:
        order = plan_of(job).order
        try:
            board = order.device or self._boards(order.board or "")
            goal = make_training_goal(asked, order.race.limits, board)
        except Rejection as error:
            self._shared.ending.end_with_state(job, JobState.REJECTED, error.reasons)
            return
        task = TrainTask(recordings=generic_file(order.model, "recordings"), goal=goal)
        need = self._shared.pools.work_item(task)
        self._shared.wait_for_tasks(job, Phase.PREPARING_MODEL, [need])

    def _on_training_ended(self, job: FarmJob, end: TaskEnd) -> None:
        plan = plan_of(job)
        if end.training is not None and end.training.trained is not None:
            plan.trained = end.training.trained
            plan.order = to_compile_order(plan.order, plan.trained)
            self.begin(job, None)
        elif end.training is None and end.refused:  # it has taken the recordings for a model
            reasons = (Code.CANNOT_TRAIN(part="workers are"),)
            self._fail_job(job, end.model_copy(update={"refused": False, "reasons": reasons}))
        else:
            self._fail_job(job, end)

    def on_task_end(self, job: FarmJob, action: Action, end: TaskEnd) -> None:
        """Process the end of a task that trains, inspects or quantises the job's model."""
        plan, work = plan_of(job), action.need.work
        if isinstance(work, TrainTask):
            self._on_training_ended(job, end)
            return
        if isinstance(work, QuantiseTask) and work.compressing and plan.loss_limit:
            plan.loss_limit.checking = end.compression
            if end.compression is None:
                self._fail_job(job, end.model_copy(update={"reasons": failure_reasons(end)}))
        elif isinstance(work, QuantiseTask):
            self._on_quantisation_ended(job, end)
        elif isinstance(work, CompareTask):
            plan.compared_samples = end.compared_samples or 0
            if end.compared_samples is None and end.inspection is None:
                self._fail_job(job, end)
        elif isinstance(work, InspectTask) and work.model.digest == plan.order.model.digest:
            plan.given = end.inspection
            if end.inspection is None:
                self._fail_job(job, end)
        else:
            plan.quantised = end.inspection
            if end.inspection is None:
                self._continue_unquantised(job, end)
        if job.step is Phase.PREPARING_MODEL and not plan.wants:
            self._compare_with_framework(job)

    def _compare_with_framework(self, job: FarmJob) -> None:
        """Have a model that a worker has converted compared on the samples, or else go on."""
        plan, need = plan_of(job), None
        converted = (plan.given is not None and plan.given.converted) or (
            plan.quantisation is not None and plan.quantisation.source is FloatFormat.KERAS
        )
        if converted and plan.compared_samples is None:
            task = make_compare_task(plan.order)
            need = self._shared.pools.work_item(task) if task else None
        if need is None:
            self._ready(job)
        else:
            self._shared.wait_for_tasks(job, Phase.PREPARING_MODEL, [need])

    def _on_quantisation_ended(self, job: FarmJob, end: TaskEnd) -> None:
        plan = plan_of(job)
        if end.quantisation is not None:
            about = {"model": plan.order.model.filename, "cached": end.cached}
            plan.quantisation = end.quantisation.report.model_copy(update=about)
            digest = end.quantisation.model_digest
            need = self._shared.pools.work_item(make_inspect_task(plan.order, digest))
            self._shared.wait_for_tasks(job, Phase.PREPARING_MODEL, [need])
        elif end.refused and not (end.unsupported or plan.loss_limit or plan.order.anomaly_score):
            # The samples are unusable. If they serve to compress the model or to find a threshold,
            # it may be quantised already, and that later step refuses samples that it cannot use.
            self._fail_job(job, end)
        else:
            self._continue_unquantised(job, end)

    def _continue_unquantised(self, job: FarmJob, end: TaskEnd) -> None:
        """Continue a job with only the original model, and record why quantisation failed."""
        plan = plan_of(job)
        if not plan.order.float_races:
            self._fail_job(job, end)
            return
        plan.log = end.log
        if end.status is TaskStatus.QUARANTINED:
            plan.quarantined += end.reasons
        plan.quantisation = None
        plan.not_quantised = quantisation_failure_report(
            end.refused, end.reasons or ("the worker returned no outcome",)
        )

    def _fail_job(self, job: FarmJob, end: TaskEnd) -> None:
        plan_of(job).log = end.log
        if end.status is TaskStatus.QUARANTINED:
            state = JobState.QUARANTINED
        else:
            state = JobState.REJECTED if end.refused else JobState.FAILED
        reasons = end.reasons or ("the model could not be prepared",)
        self._shared.ending.end_with_state(job, state, reasons)


class Planner:
    """Plans queued jobs in fair order: prepares each model and lists the candidates to build."""

    def __init__(
        self,
        shared: SharedState,
        boards: Boards,
        pool_seconds: float,
        refuse_reused_id: Callable[[FarmJob, str], None],
    ) -> None:
        """Start with no job. Missing pools are waited for `pool_seconds`.

        `refuse_reused_id` is called with a job whose id belongs to another, finished order.
        """
        self._shared = shared
        self._boards = boards
        self._pool_seconds = pool_seconds
        self._refuse_reused_id = refuse_reused_id
        self._held: dict[JobKey, None] = {}
        self._listed = RecentValues[tuple[bytes, str], _Listed](_CACHE_BYTES, _CACHE_SECONDS)
        self.preparing = ModelPreparer(shared, boards, self._on_model_prepared)

    def plan_waiting_jobs(self) -> None:
        """Plan as many jobs as the limits allow, and continue those whose pools are known now."""
        shared = self._shared
        for held in shared.current.iterate_marking_current([*self._held]):
            waiting = shared.jobs.get(held)
            if waiting is None or waiting.step is not Phase.WAITING_FOR_POOL:
                del self._held[held]
            elif not self._must_wait_for_pool(waiting):
                del self._held[held]
                self._plan_candidates(waiting)
        while (key := shared.turns.pop_next_job()) is not None:
            with shared.current.mark_in_progress(key):
                self._start_planning(shared.jobs[key])

    def _start_planning(self, job: FarmJob) -> None:
        shared = self._shared
        job.step = Phase.CHECKING
        job.since = shared.clock.seconds()
        if not job.replans:
            job.waited_seconds = job.since - job.received
            shared.meter.record_queue_time(job.tenant, job.waited_seconds)
        job.plan = Plan(read_order(job.order))
        shared.turns.mark_planned(job)
        shared.turns.on_store_read_started(job.key)
        if (own := shared.trail.on_planning_started(job)) is not None:
            job.traceparent, job.tracestate = own, None
        shared.effects.append(ReadOrderFacts(job.key, job.plan.order))

    def park_jobs_without_workers(self) -> None:
        """Check all planned jobs for those that wait only for pools without workers."""
        for job in self._shared.turns.planned_jobs():
            self._shared.park_if_no_workers(job)

    def on_order_facts_read(self, job: FarmJob, facts: OrderFacts) -> None:
        """Continue a job after the store lookup: reuse its record, reject it, or prepare
        its model.
        """
        ending = self._shared.ending
        if facts.record is not None and not has_same_order(job, facts.record):
            self._refuse_reused_id(
                job, f"job id {job.job_id} was used by a different request: choose another id"
            )
        elif facts.record is not None and not retries_failure(job, facts.record):
            ending.save_and_publish_end(job, facts.record)
        elif facts.missing:
            reason = f"not in the store: {', '.join(facts.missing)}; upload it first"
            ending.end_with_state(job, JobState.REJECTED, (reason,))
        else:
            self.preparing.begin(job, facts.inspection)

    def _on_model_prepared(self, job: FarmJob) -> None:
        """List the candidates of a job whose model is prepared, once its pools are known."""
        self._shared.move_to_phase(job, Phase.WAITING_FOR_POOL)
        if self._must_wait_for_pool(job):
            self._held[job.key] = None
            self._shared.park_if_no_workers(job)
            self._shared.status.publish_change(job)
        else:
            self._plan_candidates(job)

    def _must_wait_for_pool(self, job: FarmJob) -> bool:
        """Return whether the job must wait for a missing pool.

        A pool that the order names is waited for without limit. For an order for any compiler there
        is a limit, as a pool may be gone for good.
        """
        compiler, pools = plan_of(job).order.compiler, self._shared.pools
        missing = pools.missing_pools_for(compiler)
        if not missing:
            return False
        if compiler not in RACES:
            return True
        return pools.seconds_waited_for_pools(self._shared.clock.seconds()) < self._pool_seconds

    def _plan_candidates(self, job: FarmJob) -> None:
        shared, plan = self._shared, plan_of(job)
        away = shared.pools.missing_pools_for(plan.order.compiler)
        try:
            plan.table = hold_back_fallbacks(self._make_candidate_table(job.mark, plan, away))
        except Rejection as error:
            state = JobState.FAILED if away else JobState.REJECTED
            shared.ending.end_with_state(job, state, error.reasons)
            return
        drop_skipped_compilers(plan, shared.pools)
        activate_reserve_compilers(plan)
        if plan.loss_limit is not None:
            reject_oversized(plan)
        hold_back_variants(plan, shared.pools.all_compilers())
        plan.places = {row.need.action: row for row in plan.table if row.need and not row.after}
        if plan.places or plan.loss_limit:
            shared.move_to_phase(job, Phase.READING_CACHED_BUILDS)
            # With --first, stored variants race although they are held back.
            read_stored_builds(shared, job, held_back=plan.order.first)
        else:
            shared.ending.end_with_best_candidate(job)

    def _make_candidate_table(self, mark: bytes, plan: Plan, away: list[str]) -> list[CandidateRow]:
        """Return a job's table: the candidates for the original and quantised model, and
        rejections.
        """
        pools = self._shared.pools
        described = pools.all_compilers()
        if away and not described:
            raise Rejection(*(unknown_pool_report(name).reasons[0] for name in away))
        table = []
        device = plan.order.device or self._boards(plan.order.board or "")
        forms, choice = plan.pop_model_variants(device), plan.order.compiler
        if plan.loss_limit is not None and plan.loss_limit.checking is not None:
            plan.loss_limit.device = device
            plan.notes += plan.loss_limit.checking.notes
        if means_native(choice, described):
            plan.notes += (former_name_note(choice, described),)
            if is_integer_only_choice(choice):
                forms = forms[-1:]
        for form in forms[:1]:
            plan.notes += rate_notes(plan.order, form.inspection.summary)
        for form in forms:
            of = (form.inspection.summary, form.quantisation)
            pace = hops_per_second(plan.order, form.inspection.summary)
            quality = QualityChecks.from_limits(
                plan.order.race.limits, plan.quantisation, quantised=form.quantisation is not None
            )
            for step in self._steps(mark, plan.order, device, form.inspection, described):
                if isinstance(step, WorkItem):
                    table.append(
                        CandidateRow(*of, step, board=device, hops_per_second=pace, quality=quality)
                    )
                else:
                    table.append(CandidateRow(*of))
                    table[-1].record(step)
        if plan.not_quantised is not None:
            table.append(CandidateRow(report=plan.not_quantised))
        return table + [CandidateRow(report=unknown_pool_report(name)) for name in away]

    def _steps(
        self,
        mark: bytes,
        order: CompileOrder,
        device: DeviceProfile,
        inspection: Inspection,
        described: tuple[CompilerDescription, ...],
    ) -> list[WorkItem | CandidateReport]:
        """Return the builds and rejections of all candidates for one version of the model.

        Jobs with the same order (`mark`) share them, unless anything they depend on has changed.
        """
        key = mark, inspection.source_digest
        listed = self._listed.get(key)
        if listed is not None:
            known, steps = listed
            if known[0] is inspection and known[1] is device and known[2] is described:
                return steps
        pools = self._shared.pools
        steps = make_build_work_items(order, inspection, described, device, pools.service_version)
        uses = inspection.summary.operators
        size = _LISTED_BYTES * (len(steps) + len(uses)) + 50 * sum(len(u.indices) for u in uses)
        self._listed.put(key, ((inspection, device, described), steps), size)
        return steps

    def replan(self, job: FarmJob, most: int) -> None:
        """Plan a job again, at most `most` times, after its task met a worker of
        another version.
        """
        job.replans += 1
        if job.replans > most:
            reason = "workers of several versions are running: try again when the farm is updated"
            self._shared.ending.end_with_state(job, JobState.FAILED, (reason,))
            return
        self._shared.ending.drop_plan(job)
        job.step = Phase.QUEUED
        self._shared.turns.enqueue(job)
