"""Ends jobs: chooses the result, has it stored and published, and lists recently finished jobs."""

from __future__ import annotations

import json
from collections.abc import Iterator
from datetime import datetime
from itertools import islice

from pydantic_core import to_json

from tinymlaas.contract.base import Model
from tinymlaas.contract.coded_model import entries_of
from tinymlaas.contract.codes import Code, with_default_code
from tinymlaas.contract.digest import digest_of, sha256
from tinymlaas.contract.errors import Failure, FarmBusy, Rejection
from tinymlaas.contract.job.client_messages import JobEnd, JobEnded, JobState
from tinymlaas.contract.job.job_filter import JobFilter
from tinymlaas.contract.job.pool_messages import TaskEnd, TaskStatus
from tinymlaas.contract.job.queue_messages import MAX_LISTED, EndLine, summarise
from tinymlaas.contract.job.task_kinds import is_outcome_of
from tinymlaas.contract.results.defects import has_own_defect, own_defect_notes
from tinymlaas.contract.results.report import (
    CandidateReport,
    CandidateStatus,
    CompileResult,
    ResultStatus,
)
from tinymlaas.data.evaluate.limits import warnings_beside_verdict
from tinymlaas.data.evaluate.mistakes import warn_of_chance
from tinymlaas.scheduler.dispatch.actions import Actions
from tinymlaas.scheduler.dispatch.messages import SOURCE
from tinymlaas.scheduler.dispatch.telemetry import JobObserver, Meter
from tinymlaas.scheduler.effects import Ack, Effect, JobKey, SaveFinalRecord
from tinymlaas.scheduler.jobs.admission import Admission
from tinymlaas.scheduler.jobs.fair_queue import PlanningQueue
from tinymlaas.scheduler.jobs.job import FarmJob, read_order
from tinymlaas.scheduler.jobs.requests import retries_failure
from tinymlaas.scheduler.phases.skipped_compilers import skipped_compilers_note
from tinymlaas.scheduler.ports import Clock
from tinymlaas.scheduler.rules.faster_modules import faster_module_notes
from tinymlaas.scheduler.rules.header_notes import header_notes
from tinymlaas.scheduler.rules.memory_misses import explain_memory_miss
from tinymlaas.scheduler.rules.missed_candidates import missed_candidate_notes
from tinymlaas.scheduler.rules.nearest_miss import (
    needs_smaller_model,
    report_loss_or_nearest_miss,
    suggest_higher_limits,
    suggest_int8_weights,
    suggest_max_loss,
)
from tinymlaas.scheduler.rules.plan import Phase, Plan
from tinymlaas.scheduler.rules.race_rules import make_compile_result
from tinymlaas.scheduler.rules.slow_flash import slow_flash_notes
from tinymlaas.scheduler.rules.smaller_modules import smaller_module_notes
from tinymlaas.scheduler.rules.time_margin import time_limit_notes
from tinymlaas.scheduler.rules.training import list_shortfalls
from tinymlaas.scheduler.rules.unrun_wrapper import unrun_wrapper_notes
from tinymlaas.system.recent_values import RecentValues

# The size and the lifetime of the cache of results, which jobs with the same order share.
_RESULT_BYTES = 8 << 20
_RESULT_SECONDS = 60.0
_MEMORY_PER_JSON_BYTE = 8  # roughly, once a result is parsed
_STATES = {
    ResultStatus.DONE: JobState.DONE,
    ResultStatus.FAILED: JobState.FAILED,
    ResultStatus.REJECTED: JobState.REJECTED,
}


def final_state_and_result(plan: Plan) -> tuple[JobState, CompileResult]:
    """Return the final state and the result of a job whose candidates are all finished.

    A quarantined candidate makes the job quarantined only if no other candidate can be used.
    """
    reports = plan.reports()
    result = make_compile_result(
        reports, plan.order.objective, plan.order.race, plan.unsampled_indices()
    )
    rows = [row for row in plan.table if row.report is not None]
    winner_quantisation = None if result.chosen is None else rows[result.chosen].quantisation
    if quantisation := winner_quantisation or plan.model.quantisation:
        allows_loss = plan.has_loss_limit or plan.order.race.limits.accept_loss
        warnings = warnings_beside_verdict(quantisation.warnings, allows_loss=allows_loss)
        quantisation = quantisation.model_copy(update={"warnings": warnings})
    result = result.model_copy(update={"quantisation": quantisation})
    result = result.with_compared_samples(plan.model.compared_samples)
    if plan.has_loss_limit:
        result = report_loss_or_nearest_miss(plan, result)
    elif result.chosen is None:
        result = explain_memory_miss(plan, result).model_copy(update={"ways": plan.ways})
        plan.notes += suggest_higher_limits(plan)
        if not plan.model.trained:  # a training has no such limit
            plan.notes += suggest_int8_weights(plan, result) + suggest_max_loss(plan, result)
    if result.chosen is not None:
        module = reports[result.chosen].module_digest
        path = module_key(plan.order.tenant, module) if module else None
        candidates = _with_evaluation(plan, result.candidates, result.chosen)
        changes: dict[str, object] = {"module": path, "candidates": candidates}
        if trained := plan.model.trained:
            min_accuracy = plan.order.prepared.min_accuracy if plan.order.prepared else None
            changes["training"] = trained.report
            changes["reasons"] = (*result.reasons, *list_shortfalls(trained.report, min_accuracy))
        return JobState.DONE, result.model_copy(update=changes)
    return JobState.QUARANTINED if plan.failures.quarantined else _STATES[result.status], result


def module_key(tenant: str, digest: str) -> str:
    """Return where in the store `tenant` finds the module with this `digest`."""
    return f"tenants/{tenant}/modules/{digest}/module.zip"


def _with_evaluation(
    plan: Plan, reports: tuple[CandidateReport, ...], winner_index: int
) -> tuple[CandidateReport, ...]:
    """Attach the evaluation to the winning candidate's report only, to keep the result small."""
    evaluation = [row for row in plan.table if row.report is not None][winner_index].evaluation
    winner = reports[winner_index].model_copy(update={"evaluation": evaluation})
    return (*reports[:winner_index], winner, *reports[winner_index + 1 :])


def end_event(
    job: FarmJob,
    state: JobState,
    reasons: tuple[str, ...],
    result: CompileResult | None,
    time: datetime,
    last_words: bytes | None = None,
    seconds: float = 0.0,
) -> JobEnded:
    """Return the final event of `job`. Its id depends only on the job, so a repetition is
    recognised.

    It refers to the log of the job's build, or else to `last_words`: the end of the logs of
    workers that died.
    """
    log = job.plan.failures.log if job.plan else None
    order = job.plan.order if job.plan and job.plan.has_given_order else read_order(job.order)
    device = order.device.name if order.device else None
    # Collect the notes for the user: the plan's, the winner's, and those on other candidates.
    notes = job.plan.notes if job.plan else ()
    if job.plan and job.plan.model.compared_samples:  # the conversion had only generated inputs
        notes = tuple(note for note in notes if not Code.WEAK_CHECK.matches(note))
    winner = result.candidates[result.chosen] if result and result.chosen is not None else None
    notes += winner.coverage.notes if winner and winner.coverage else ()
    notes += tuple(header_notes(winner)) if winner else ()
    notes += winner.doubts if winner and winner.doubts else ()
    if result and winner:
        quantised = result.quantisation.evaluation if result.quantisation else None
        notes += tuple(
            warn_of_chance(quantised if quantised and quantised.labelled else winner.evaluation)
        )
        board = order.board or device or "the board"
        notes += tuple(time_limit_notes(winner, order.race.limits.seconds, board))
    notes += tuple(missed_candidate_notes(job.plan, result)) if job.plan and result else ()
    if job.plan and result:
        notes = (*unrun_wrapper_notes(job.plan, result), *notes)
        estimated = job.plan.left_out.estimated
        notes += tuple(smaller_module_notes(result, job.plan.order.race.limits, estimated))
        notes += tuple(faster_module_notes(job.plan, result))
        notes += tuple(slow_flash_notes(job.plan, result))
    notes = with_default_code((*own_defect_notes(result), *notes), "job-note")
    end = JobEnd(
        tenant=job.tenant,
        job_id=job.job_id,
        state=state,
        reasons=with_default_code(reasons, _error_code(state)),
        result=result,
        board=order.board or device,
        log=log or (sha256(last_words) if last_words else None),
        order=order,
        data_set=job.plan.data_set if job.plan else None,
        unpacked=job.plan.unpacked if job.plan else {},
    )
    return JobEnded(
        id=digest_of([job.tenant, job.job_id, "end"])[:32],
        source=SOURCE,
        time=time,
        traceparent=job.request.traceparent,
        tracestate=job.request.tracestate,
        data=end,
        notes=json.dumps(notes) if notes else None,
        notecodes=to_json(entries_of(notes)).decode() if notes else None,
        sendings=" ".join(job.request.submission_ids) if state.repeatable else None,
        milliseconds=round(1000 * seconds) or None,
        buildmilliseconds=round(1000 * job.times.build_seconds) or None,
    )


def _error_code(state: JobState) -> str:
    return Rejection.code if state is JobState.REJECTED else Failure.code


def refused_event(job: FarmJob, reasons: tuple[str, ...]) -> JobEnded:
    """Return the answer to a request that does not become a job. It is not stored."""
    end = JobEnd(tenant=job.tenant, job_id=job.job_id, state=JobState.REJECTED, reasons=reasons)
    return JobEnded(id=f"refusal-{job.job_id}", source=SOURCE, data=end)


def busy_event(job: FarmJob, busy: FarmBusy) -> JobEnded:
    """Return the "farm busy, try later" answer to a request. It is not stored.

    Clients that do not know `retryafter` read a failure, which may be tried again.
    """
    end = JobEnd(tenant=job.tenant, job_id=job.job_id, state=JobState.FAILED, reasons=busy.reasons)
    # Receivers drop events whose id they know.
    name = f"refusal-{job.job_id}-{job.times.received_at:.6f}"
    return JobEnded(id=name, source=SOURCE, data=end, retryafter=busy.retry_after)


def check_outcome_matches_task(end: TaskEnd, work: Model | None) -> TaskEnd:
    """Return a task's result, or a failure if the worker sent the outcome of different work.

    `work` is what the task was asked to do; None if no job waits for it.
    """
    if end.outcome is None or is_outcome_of(end.outcome, end.pool, end.action, work):
        return end
    reason = f"worker {end.worker} returned the outcome of a different build"
    return end.model_copy(
        update={"status": TaskStatus.FAILED, "reasons": (reason,), "outcome": None}
    )


class JobEnder:
    """Ends jobs. New `effects` are appended to the list."""

    def __init__(
        self,
        jobs: dict[JobKey, FarmJob],
        effects: list[Effect],
        clock: Clock,
        planning_queue: PlanningQueue,
        actions: Actions,
        meter: Meter,
        observer: JobObserver,
        finished_jobs: FinishedJobs,
    ) -> None:
        """Share the core's state."""
        self._jobs = jobs
        self._effects = effects
        self._clock = clock
        self._planning_queue = planning_queue
        self._actions = actions
        self._meter = meter
        self._observer = observer
        self._finished_jobs = finished_jobs
        # By the order's digest: the facts that a result was made from, and that result.
        self._results = RecentValues[bytes, tuple[object, CompileResult]](
            _RESULT_BYTES, _RESULT_SECONDS, clock.seconds
        )

    def end_with_best_candidate(self, job: FarmJob) -> None:
        """End a job whose candidates are all finished."""
        state, result = self.choose_result(job)
        self.end_with_state(job, state, result.reasons, result)

    def choose_result(self, job: FarmJob) -> tuple[JobState, CompileResult]:
        """Return the final state and the result of a job whose candidates are all finished."""
        assert job.plan is not None  # noqa: S101 - for the type checker: it has candidates
        state, result = self._cached_final_result(job.order_digest, job.plan)
        # Another compiler is no remedy for a model that is too large or too slow.
        misses_limits = needs_smaller_model(result, job.plan.order.race.limits)
        lacks_compiler = result.chosen is None and not misses_limits
        job.plan.notes += skipped_compilers_note(job.plan, lacks_compiler=lacks_compiler)
        return state, result

    def _cached_final_result(
        self, order_digest: bytes, plan: Plan
    ) -> tuple[JobState, CompileResult]:
        """Return a job's final state and result, cached for jobs with the same order
        and reports.
        """
        if plan.has_loss_limit:  # the result then depends on more than `facts`, and adds notes
            return final_state_and_result(plan)
        # A result is reused while these are equal. It is cached only if no module was newly built.
        facts = (plan.reports(), plan.model.quantisation)
        cached = self._results.get(order_digest)
        if cached is not None and cached[0] == facts:
            return JobState.DONE, cached[1]
        state, result = final_state_and_result(plan)
        if state is JobState.DONE and all(
            report.cached for report in facts[0] if report.module_digest
        ):
            self._results.put(
                order_digest, (facts, result), _MEMORY_PER_JSON_BYTE * len(result.model_dump_json())
            )
        return state, result

    def end_with_state(
        self,
        job: FarmJob,
        state: JobState,
        reasons: tuple[str, ...],
        result: CompileResult | None = None,
    ) -> None:
        """End a job with `state`, unless the store already has its record."""
        log = job.plan.failures.last_words if job.plan and state is JobState.QUARANTINED else None
        now = self._clock.utc()
        took = max(0.0, self._clock.seconds() - job.times.received_at)
        self.save_and_publish_end(
            job,
            end_event(
                job=job,
                state=state,
                reasons=reasons,
                result=result,
                time=now,
                last_words=log,
                seconds=took,
            ),
            log,
        )

    def repeat_stored_end(self, job: FarmJob, record: JobEnded) -> None:
        """Publish the `record` that a job had before. Its client may know it, and try again."""
        self.save_and_publish_end(job, record, is_repeated=True)
        job.is_end_stored = True

    def save_and_publish_end(
        self, job: FarmJob, event: JobEnded, log: bytes | None = None, *, is_repeated: bool = False
    ) -> None:
        """Have `event` stored and published as the end of `job`."""
        stage = job.state
        if stage is not JobState.QUEUED:
            self.record_stage_duration(job, stage)
        # A job that is queued to be planned again has waited only since it was put back.
        elif job.was_planned:
            job.times.waited_seconds += self._clock.seconds() - job.times.stage_began_at
        else:
            job.times.waited_seconds = self._clock.seconds() - job.times.received_at
        job.times.stage_began_at = self._clock.seconds()
        self._planning_queue.withdraw(job)
        self.drop_plan(job)
        self._planning_queue.on_record_write_started(job.key)
        job.phase = Phase.ENDING
        job.end = event
        self._observer.on_job_ending(job, event)
        for report in event.data.result.candidates if event.data.result else ():
            if report.status is CandidateStatus.FAILED:
                self._meter.candidate_failed(report.compiler)
                if has_own_defect(report) and not is_repeated:
                    self._meter.count_own_defect()
        self._finished_jobs.add_unpublished(job.key, event, self._clock.utc())

        def outdated(stored: JobEnded) -> bool:
            # Any other record than the one that is repeated belongs to a later try.
            return not is_repeated and retries_failure(job, stored)

        self._effects.append(
            SaveFinalRecord(
                job.key,
                event,
                job.request.replies,
                log,
                outdated,
                job.times.received_at,
                job.request.correlation_id,
            )
        )

    def fail_without_record(self, key: JobKey, record: JobEnded, reason: str) -> JobEnded:
        """Return a failure in place of `record`, which cannot be stored and so not be promised.

        The store keeps the failure of the job's earlier try, so the job may be sent again.
        """
        job = self._jobs.get(key)
        sendings = " ".join(job.request.submission_ids) if job else None
        end = JobEnd(
            tenant=record.data.tenant,
            job_id=record.data.job_id,
            state=JobState.FAILED,
            reasons=with_default_code((f"its result cannot be stored: {reason}",), Failure.code),
            board=record.data.board,
            order=record.data.order,
        )
        failure = JobEnded(
            id=digest_of([record.id, "not stored", sendings])[:32],  # receivers drop known ids
            source=SOURCE,
            time=self._clock.utc(),
            traceparent=record.traceparent,
            tracestate=record.tracestate,
            data=end,
            sendings=sendings,
        )
        self._planning_queue.on_record_write_finished(key)
        if job is not None:
            job.end = failure
            job.is_end_stored = True
            self._finished_jobs.add_unpublished(key, failure, self._clock.utc())
        return failure

    def record_stage_duration(self, job: FarmJob, stage: str) -> None:
        """Record how long `job` was in `stage`, which is over."""
        now = self._clock.seconds()
        self._meter.record_stage_duration(stage, now - job.times.stage_began_at)
        job.times.stage_began_at = now

    def drop_plan(self, job: FarmJob) -> None:
        """Drop the job's plan. Work that no other job needs is stopped."""
        self._planning_queue.on_store_read_finished(job.key)
        if job.plan is not None:
            self._actions.detach(job, sorted(job.plan.awaited_tasks))
            job.plan = None
            self._planning_queue.unmark_planned(job)

    def forget_finished_job(self, key: JobKey, state: JobState, admission: Admission) -> None:
        """Forget a job whose final record is stored and published. `state` is the record's.

        If the request was delivered again meanwhile, the job has restarted: it will find its
        record.
        """
        self._planning_queue.on_record_write_finished(key)
        job = self._jobs.get(key)
        if job is None or job.phase is not Phase.ENDING:
            return
        del self._jobs[key]
        if job.is_admitted:
            admission.release(job.tenant, job.order)
        self._observer.on_finished(job, state)
        seconds = self._clock.seconds() - job.times.received_at
        self.record_stage_duration(job, "publishing")
        self._meter.record_finished_job(job.tenant, state, seconds)
        self._meter.record_total_wait(job.tenant, job.times.waited_seconds)
        self._finished_jobs.mark_published(key)
        for token in job.request.tokens:
            self._effects.append(Ack(token))


class FinishedJobs:
    """The jobs that finished last, for lists. A job is listed once its record is published.

    Only its summary is kept: a whole record takes a hundred times as much memory.
    """

    def __init__(self) -> None:
        # The summaries of jobs whose record is not published yet, and of those whose record is.
        self._ending: dict[JobKey, EndLine] = {}
        self._ended: dict[JobKey, EndLine] = {}  # the oldest first

    def forget_unfinished(self) -> None:
        """Drop jobs whose record is not published yet, as their requests will be delivered
        again.
        """
        self._ending.clear()

    def add_unpublished(self, key: JobKey, record: JobEnded, now: datetime) -> None:
        """Remember a job's summary line while its final record is being stored."""
        self._ending[key] = summarise(record, now)

    def mark_published(self, key: JobKey) -> None:
        """List a job as finished. A repetition is ignored."""
        line = self._ending.pop(key, None)
        if line is not None and key in self._ended and self._ended[key].state.repeatable:
            del self._ended[key]  # it was tried again
        if line is not None and key not in self._ended:
            self._ended[key] = line
            if len(self._ended) > MAX_LISTED:
                del self._ended[next(iter(self._ended))]

    def has_ended_permanently(self, key: JobKey) -> bool:
        """Return whether a job is known to have ended in a state that resending cannot change."""
        return key in self._ended and not self._ended[key].state.repeatable

    def latest_summaries(
        self, max_jobs: int, of: str | None = None, job_filter: JobFilter | None = None
    ) -> Iterator[EndLine]:
        """Yield up to `max_jobs` finished jobs, the latest first. `of` selects one tenant."""
        lines = (line for line in reversed(self._ended.values()) if of in {None, line.tenant})
        if job_filter is not None:
            lines = (line for line in lines if job_filter.matches(line))
        return islice(lines, max_jobs)
