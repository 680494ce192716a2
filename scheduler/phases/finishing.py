"""Runs a job's last step: the winner's pool adds the job's facts to the module, and signs it.

Builds are shared by all jobs that need them, so what only one job knows cannot be in a build. A
farm also makes the image for devices here, which no loser needs. Where builds sign their modules,
the step is left out if the job knows no more than the build.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from tinymlaas.contract.compiler_names import WEIGHTS_BLOCK
from tinymlaas.contract.job.client_messages import JobState
from tinymlaas.contract.job.jobs import Outcome
from tinymlaas.contract.job.pool_messages import FinishTask, TaskEnd, TaskStatus
from tinymlaas.contract.module.module_record import (
    COMPRESSED,
    DISTILLED,
    QUANTISED,
    JobFacts,
    Origin,
    OriginStep,
    TimeLimit,
)
from tinymlaas.contract.prepared import Prepared
from tinymlaas.contract.results.report import CandidateReport, CompileResult, find_task
from tinymlaas.scheduler.effects import ReadOutcomes
from tinymlaas.scheduler.jobs.job import CandidateRow, FarmJob, Finishing, Phase, Plan, plan_of
from tinymlaas.scheduler.jobs.requests import retries_failure
from tinymlaas.scheduler.phases.job_end import module_key
from tinymlaas.scheduler.phases.state import SharedState
from tinymlaas.scheduler.work_items import (
    WorkItem,
    candidate_of,
    make_quantise_task,
)


class LastStep:
    """Ends jobs whose race is decided, once their module has its whole record."""

    def __init__(self, shared: SharedState) -> None:
        """Share the scheduler's state."""
        self._shared = shared

    def start(self, job: FarmJob) -> None:
        """Choose the winner of `job`, and have it finished or else end the job now."""
        shared, plan = self._shared, plan_of(job)
        state, result = shared.ending.choose_result(job)
        need = finishing_work_item(plan, result, always=shared.policy.signs_winners_only)
        if need is None:
            shared.ending.end_with_state(job, state, result.reasons, result)
            return
        shared.actions.detach(job, sorted(plan.wants))  # the builds of a race that has ended early
        plan.wants.clear()
        plan.finishing = Finishing(result, need)
        if job.step is Phase.READING_CACHED_BUILDS:  # so far the job has needed no worker
            shared.effects.append(
                ReadOutcomes(
                    job.key,
                    {need.action: need.pool},
                    outdated=lambda record: retries_failure(job, record),
                )
            )
        else:  # it has waited its turn, and must not wait again behind its tenant's other builds
            shared.wait_for_tasks(job, Phase.BUILDING, [need])
            shared.actions.send_next(job, need.action)

    def on_stored_outcomes_read(self, job: FarmJob, outcomes: Mapping[str, Outcome]) -> None:
        """End `job` if the store has its finished module, or else ask the pool for it."""
        need = _finishing_of(job).need
        if (found := outcomes.get(need.action)) is not None and found.archive_digest is not None:
            self._end_with_module(job, found.archive_digest, found.report.reasons)
        else:
            self._shared.wait_for_tasks(job, Phase.BUILDING, [need])

    def on_task_end(self, job: FarmJob, end: TaskEnd) -> None:
        """End `job` with its finished module. One without the job's facts is never delivered."""
        if end.outcome is not None and end.outcome.archive_digest is not None:
            self._end_with_module(job, end.outcome.archive_digest, end.outcome.report.reasons)
            return
        plan_of(job).log = end.log or plan_of(job).log
        state = JobState.QUARANTINED if end.status is TaskStatus.QUARANTINED else JobState.FAILED
        why = end.reasons or ("its worker returned no module",)
        self._shared.ending.end_with_state(job, state, ("the winner could not be packed", *why))

    def _end_with_module(self, job: FarmJob, digest: str, notes: tuple[str, ...]) -> None:
        pending = _finishing_of(job)
        plan_of(job).notes += notes
        named = {"module_digest": digest, "finish_digest": pending.need.action}
        candidates = tuple(
            report.model_copy(update=named) if at == pending.result.chosen else report
            for at, report in enumerate(pending.result.candidates)
        )
        changes = {"module": module_key(job.tenant, digest), "candidates": candidates}
        result = pending.result.model_copy(update=changes)
        self._shared.ending.end_with_state(job, JobState.DONE, result.reasons, result)


def _finishing_of(job: FarmJob) -> Finishing:
    found = plan_of(job).finishing
    assert found is not None  # noqa: S101 - for the type checker: the caller has asked
    return found


def finishing_work_item(plan: Plan, result: CompileResult, *, always: bool) -> WorkItem | None:
    """Return the task that finishes the winner; None if there is none, or it needs no such task.

    Unless it is to be finished `always`, it needs one only if there are facts to add.
    A worker that reports no `built_digest` is of a version that does not know the task.
    """
    if result.chosen is None:
        return None
    report = result.candidates[result.chosen]
    row = [each for each in plan.table if each.report is not None][result.chosen]
    if report.built_digest is None or row.build is None:
        return None
    facts = _collect_facts(plan, row, report)
    if facts == JobFacts() and not always:
        return None
    return _make_work_item(row.build, report.built_digest, facts)


def signing_work_items(plan: Plan, modules: Collection[str]) -> list[WorkItem]:
    """Return the tasks that give `modules` an image and a signature, as a real board needs them."""
    built = {row.report.built_digest: row.build for row in plan.table if row.report}
    return [
        _make_work_item(build, each, JobFacts()) for each in modules if (build := built.get(each))
    ]


def _make_work_item(build: WorkItem, module: str, facts: JobFacts) -> WorkItem:
    task = FinishTask(job=candidate_of(build), module=module, facts=facts)
    return WorkItem.of(task, build.pool, build.service)


def _collect_facts(plan: Plan, row: CandidateRow, winner: CandidateReport) -> JobFacts:
    """Return what the job knows of its winner. The worker adds the headings of its samples."""
    order, meanings = plan.order, plan.order.criteria.meanings
    prepared = order.prepared or Prepared()
    origin = Origin(
        model=order.model.digest,
        converted_from=prepared.converted_from,
        calibration=order.calibration.samples.digest if order.calibration else None,
        data=order.data.digest if order.data else None,
        student=order.student.digest if order.student else None,
        steps=_list_steps(plan, row),
    )
    outputs = row.summary.outputs if row.summary else ()
    is_updatable = winner.options.get(WEIGHTS_BLOCK) == "on"
    mixed = row.quantisation.layers if row.quantisation and is_updatable else None
    return JobFacts(
        headings=prepared.headings,
        task=find_task(winner, meanings, outputs[0].name) if outputs else None,
        meanings=meanings,
        board=order.device,
        precisions=tuple(each.dtype for each in mixed or ()),
        origin=None if origin == Origin(model=order.model.digest) else origin,
        training=plan.trained.report if plan.trained else None,
        time_limit=_find_time_limit(plan, row, winner) if is_updatable else None,
    )


def _find_time_limit(plan: Plan, row: CandidateRow, winner: CandidateReport) -> TimeLimit | None:
    """Return the tighter of the job's limit on time and the time between a stream's hops."""
    seconds, pace = plan.order.race.limits.seconds, winner.real_time
    limits = (
        (winner.worst_milliseconds, seconds and 1e3 * seconds),
        (winner.milliseconds, pace and 1e3 / pace.hops_per_second),
    )
    found = (
        TimeLimit(milliseconds=took, most_milliseconds=most, board=row.board)
        for took, most in limits
        if took and isinstance(most, float)
    )
    return min(found, key=lambda each: each.most_milliseconds / each.milliseconds, default=None)


def _list_steps(plan: Plan, row: CandidateRow) -> tuple[OriginStep, ...]:
    """Return the steps from the order's model to the one that `row` was built from."""
    assert row.build is not None  # noqa: S101 - for the type checker: the caller has asked
    made = candidate_of(row.build).source_digest
    if row.compression is not None and plan.loss_limit is not None:
        kind = DISTILLED if row.compression.student else COMPRESSED
        task = plan.loss_limit.made_by[made].model_dump(mode="json")
    elif row.quantisation is not None:
        kind = QUANTISED
        task = make_quantise_task(plan.order).model_dump(mode="json")
    else:
        return ()
    return (OriginStep(kind=kind, result=made, parameters=task),)
