"""Runs a job's last step: the winner's pool adds the job's facts to the module, and signs it.

Jobs share builds, so a build cannot hold facts that belong to one job, such as its limits. On a
farm this step also makes the device image, which only the winner needs. The step is skipped if the
build has signed its module and the job has no facts to add.

A stream's *hop* is the step from one window of samples to the next. Its *pace* is the time between
two hops, kept as a limit on the time of an inference.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from functools import partial

from tinymlaas.contract.compiler_names import has_weights_block
from tinymlaas.contract.job.client_messages import JobState
from tinymlaas.contract.job.jobs import Outcome
from tinymlaas.contract.job.pool_messages import FinishTask, TaskEnd, TaskStatus
from tinymlaas.contract.module.manifest import Level
from tinymlaas.contract.module.module_record import (
    COMPRESSED,
    DISTILLED,
    QUANTISED,
    JobFacts,
    ModuleLimits,
    Origin,
    OriginStep,
    TimeLimit,
)
from tinymlaas.contract.prepared import Prepared
from tinymlaas.contract.results.history import RaceRecord
from tinymlaas.contract.results.report import CandidateReport, CompileResult, find_task
from tinymlaas.scheduler.effects import ReadOutcomes, StoreRaceRecord
from tinymlaas.scheduler.jobs.requests import retries_failure
from tinymlaas.scheduler.phases.base import JobPhase
from tinymlaas.scheduler.phases.job_end import module_key
from tinymlaas.scheduler.phases.waking import check_sleeping_pools
from tinymlaas.scheduler.rules.plan import CandidateRow, Plan
from tinymlaas.scheduler.rules.race_history import make_record
from tinymlaas.scheduler.work_items import (
    WorkItem,
    candidate_of,
    make_quantise_task,
)


class SignWinner(JobPhase):
    """The last phase: chooses the winner, has its record completed and signed, and ends the job."""

    state = JobState.COMPILING

    result: CompileResult
    item: WorkItem  # the task that finishes the winner

    def start(self) -> None:
        """Choose the winner and request its finishing task. End the job if it needs none."""
        self._record_race()
        state, self.result = self.shared.ending.choose_result(self.job)
        has_winner = self.result.chosen is not None
        used = (
            report.compiler for report in self.result.candidates if report.cached or not has_winner
        )
        check_sleeping_pools(used, self.plan, self.shared)
        always = self.shared.policy.signs_winners_only
        if (item := finishing_work_item(self.plan, self.result, always=always)) is None:
            self.end_job(state, self.result.reasons, self.result)
            return
        self.item = item
        if self.job.state is JobState.PLANNING:  # all else was in the store, so this may be too
            outdated = partial(retries_failure, self.job)
            self.read_store(ReadOutcomes(self.job.key, {item.digest: item.pool}, outdated=outdated))
        else:  # it has waited its turn, and must not wait again behind its tenant's other builds
            self.wait_for(item, self._on_finished)
            self.shared.actions.send_next(self.job, item.digest)

    def _record_race(self) -> None:
        uncompressed_rows = (row for row in self.plan.table if row.compression is None)
        raced = [
            (row.summary, row.report) for row in uncompressed_rows if row.summary and row.report
        ]
        # `core` is empty if no worker was asked for a build, so this race shows nothing new.
        if self.plan.core and (record := make_record(raced)) is not None:
            self.shared.effects.append(StoreRaceRecord(self.job.key, self.plan.core, record))

    def on_stored_outcomes_read(
        self, outcomes: Mapping[str, Outcome], races: Sequence[RaceRecord]
    ) -> None:
        """End the job if the store has its finished module, or else ask the pool for it."""
        outcome = outcomes.get(self.item.digest)
        if outcome is not None and outcome.archive_digest is not None:
            self._end_with_module(outcome.archive_digest, outcome.report.reasons)
        else:
            self.wait_for(self.item, self._on_finished)

    def _on_finished(self, _: WorkItem, end: TaskEnd) -> None:
        """End the job with its finished module, or fail it if the finishing task has failed."""
        if end.outcome is not None and end.outcome.archive_digest is not None:
            self._end_with_module(end.outcome.archive_digest, end.outcome.report.reasons)
            return
        self.plan.failures.log = end.log or self.plan.failures.log
        state = JobState.QUARANTINED if end.status is TaskStatus.QUARANTINED else JobState.FAILED
        reasons = end.reasons or ("its worker returned no module",)
        self.end_job(state, ("the winner could not be packed", *reasons))

    def _end_with_module(self, digest: str, notes: tuple[str, ...]) -> None:
        self.plan.notes += notes
        digest_fields = {"module_digest": digest, "finish_digest": self.item.digest}
        candidates = tuple(
            report.model_copy(update=digest_fields) if index == self.result.chosen else report
            for index, report in enumerate(self.result.candidates)
        )
        changes = {"module": module_key(self.job.tenant, digest), "candidates": candidates}
        self.end_job(JobState.DONE, self.result.reasons, self.result.model_copy(update=changes))


def finishing_work_item(plan: Plan, result: CompileResult, *, always: bool) -> WorkItem | None:
    """Return the task that adds the job's facts to the winning module and signs it.

    The result is None in three cases:

    - There is no winner.
    - There are no facts to add, and `always` is false.
    - The winner's report names no `built_digest`.
    """
    if result.chosen is None:
        return None
    report = result.candidates[result.chosen]
    row = [table_row for table_row in plan.table if table_row.report is not None][result.chosen]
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
        _make_work_item(build, module, JobFacts())
        for module in modules
        if (build := built.get(module))
    ]


def may_record_time(plan: Plan) -> bool:
    """Return whether the winner's measured time may become part of its signed record."""
    return any(
        (plan.model.trained or has_weights_block(report.options))
        and (plan.order.race.limits.seconds or report.real_time)
        for report in plan.reports()
    )


def _make_work_item(build: WorkItem, module: str, facts: JobFacts) -> WorkItem:
    task = FinishTask(job=candidate_of(build), module=module, facts=facts)
    return WorkItem.of(task, build.pool, build.service)


def _collect_facts(plan: Plan, row: CandidateRow, winner: CandidateReport) -> JobFacts:
    """Return what the job adds to the winning module's record, such as its origin and limits.

    The column headings of a sample file are added later, by the worker.
    """
    order = plan.order
    meanings = plan.order.criteria.meanings
    prepared = order.prepared or Prepared()
    origin = Origin(
        model=order.model.digest,
        converted_from=prepared.converted_from,
        address=prepared.address,
        user_files=prepared.user_files,
        calibration=order.calibration.samples.digest if order.calibration else None,
        data=order.data.digest if order.data else None,
        student=order.student.digest if order.student else None,
        steps=_list_steps(plan, row),
    )
    outputs = row.summary.outputs if row.summary else ()
    # The weights of an updatable module can be replaced, so it keeps what later ones must meet.
    is_updatable = has_weights_block(winner.options)
    mixed_layers = row.quantisation.layers if row.quantisation and is_updatable else None
    keeps_limits = is_updatable or plan.model.trained
    return JobFacts(
        headings=prepared.headings,
        task=find_task(winner, meanings, outputs[0].name) if outputs else None,
        meanings=meanings,
        board=order.device,
        precisions=tuple(layer.dtype for layer in mixed_layers or ()),
        origin=None if origin == Origin(model=order.model.digest) else origin,
        training=plan.model.trained.report.without_user_data() if plan.model.trained else None,
        time_limit=_find_time_limit(plan, row, winner) if is_updatable else None,
        limits=_collect_limits(plan, row, winner) if keeps_limits else _find_short_hop(row, winner),
    )


def _collect_limits(plan: Plan, row: CandidateRow, winner: CandidateReport) -> ModuleLimits:
    """Return the job's limits, to be stored in the module and applied to later weights.

    ``--accept-loss`` is not stored, because it applies only to this model.
    """
    order = plan.order
    limits = dict(order.race.limits) | {"accept_loss": False}
    if plan.model.trained and order.prepared:
        limits["accuracy"] = order.prepared.min_accuracy
    # A measured time is left out, because it would make the module differ from job to job.
    worst_milliseconds = None if winner.cycle_level is Level.MEASURED else winner.worst_milliseconds
    pace = _find_pace(row, winner)
    return ModuleLimits(
        **limits, sequence=order.sequence, milliseconds=worst_milliseconds, pace=pace
    )


def _find_short_hop(row: CandidateRow, winner: CandidateReport) -> ModuleLimits | None:
    """Return a plain stream's pace if its images must warn of it.

    Nothing else is kept, so that boards of one class and jobs with other limits share a module.
    A measured time would make it differ from job to job; see `may_record_time`.
    """
    pace = _find_pace(row, winner)
    if pace is None or pace.allows_two_inferences or winner.cycle_level is Level.MEASURED:
        return None
    return ModuleLimits(pace=pace.model_copy(update={"board": None}))


def _find_time_limit(plan: Plan, row: CandidateRow, winner: CandidateReport) -> TimeLimit | None:
    """Return the tighter of the job's limit on time and the time between a stream's hops."""
    pace = _find_pace(row, winner)
    seconds = plan.order.race.limits.seconds
    if not (seconds and (took := winner.worst_milliseconds)):
        return pace
    job_limit = TimeLimit(milliseconds=took, most_milliseconds=1e3 * seconds, board=row.board)
    return job_limit.tighter(pace)


def _find_pace(row: CandidateRow, winner: CandidateReport) -> TimeLimit | None:
    """Return the time between a stream's hops as a limit; None without a stream or a time."""
    if not (winner.real_time and winner.milliseconds):
        return None
    hop_milliseconds = 1e3 / winner.real_time.hops_per_second
    return TimeLimit(
        milliseconds=winner.milliseconds, most_milliseconds=hop_milliseconds, board=row.board
    )


def _list_steps(plan: Plan, row: CandidateRow) -> tuple[OriginStep, ...]:
    """Return provenance entries on how `row`'s model was made from the user's model.

    There is one if it was quantised, compressed or distilled, and otherwise none.
    """
    assert row.build is not None  # noqa: S101 - for the type checker: the caller has asked
    model_digest = candidate_of(row.build).source_digest
    if row.compression is not None and row.compressed_by is not None:
        kind = DISTILLED if row.compression.student else COMPRESSED
        task = row.compressed_by.model_dump(mode="json")
    elif row.quantisation is not None:
        kind = QUANTISED
        form: dict[str, object] = {}
        if row.quantisation.int8_weights:  # the job may have added this form by itself
            fitted = row.quantisation.fitted_layers
            form = {"int8_weights": True, "input_factors": fitted is not None, "data": None}
            if not fitted:  # then the model depends on no samples
                form["samples"] = None
        board = None if row.quantisation.int8_weights else row.board
        task = make_quantise_task(plan.order, board).model_copy(update=form).model_dump(mode="json")
    else:
        return ()
    return (OriginStep(kind=kind, result=model_digest, parameters=task),)
