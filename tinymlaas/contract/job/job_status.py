"""Defines a job's status, as clients return it and `submit`, `status` and `fetch` print it."""

from __future__ import annotations

from tinymlaas.contract.base import Model, omittable
from tinymlaas.contract.coded_model import CodedModel, OptionalSentence, Sentences
from tinymlaas.contract.digest import Sha256
from tinymlaas.contract.job.client_messages import JobEnd, JobId, JobStanding, JobState
from tinymlaas.contract.job.order import TenantName
from tinymlaas.contract.module.training_report import TrainingReport
from tinymlaas.contract.results.data_set_summary import DataSetSummary
from tinymlaas.contract.results.quantisation import QuantisationReport
from tinymlaas.contract.results.report import CandidateReport
from tinymlaas.contract.results.ways import WayToFit


class Submitted(Model):
    """A submitted compile job; `replays` is the earlier job whose order it repeats, if any."""

    job_id: JobId
    tenant: TenantName
    replays: JobId | None = None


class JobStatus(CodedModel):
    """The status of a waiting, running or finished job.

    Waiting: `position` is the number of jobs before it, `waits_for` the cause, and
    `estimate_seconds` the expected wait.

    Running: `pool`, `candidate`, `stage`, `percent` and the last log `line` are the latest progress
    of any of its tasks. `candidates_done` of `candidates_total` are finished, and `reasons` name
    those that have failed.

    Finished: `reasons`, and if it was compiled, the fields of ``compile --json``. `module` is the
    archive's key in the store, `location` its address, `log` the digest of a failed task's log.
    `verdict` says how well the module was checked: ``verified``, ``near``, ``evaluated``,
    ``undecided`` or ``built``. A candidate's `status` is ``verified`` for ``near`` too.
    `training` says how well a model does that the job has trained. If such a job is `done` and has
    `reasons`, its model has learnt nothing or is below the minimum accuracy.

    `labels` are those that the job was given, in any state. `data_set` says how a worker has read
    the recordings of a training, from before the search on; its lists have up to 100 entries.
    """

    # Identifies the job among the tenant's.
    job_id: JobId
    # Who has sent it.
    tenant: TenantName
    # Its state.
    status: JobState
    # The number of jobs before it.
    position: int | None = None
    # What it waits for, in words.
    waits_for: Sentences = ()
    # The expected wait.
    estimate_seconds: float | None = None
    # The worker pool that has reported the latest progress.
    pool: str | None = None
    # The candidate that this progress is for.
    candidate: str | None = None
    # What that task is doing.
    stage: str | None = None
    # How far it has come, if that is known.
    percent: int | None = None
    # The last line of its log.
    line: OptionalSentence = None
    candidates_done: int | None = None
    candidates_total: int | None = None
    # The candidates that have failed so far; at the end, why it has ended so.
    reasons: Sentences = ()
    board: str | None = None
    # The archive's key in the store.
    module: str | None = None
    # The archive's address.
    location: str | None = None
    # The digest of all that has gone into the module's build.
    action_digest: str | None = None
    # The winner's index in `candidates`.
    chosen: int | None = None
    # How well the module was checked.
    verdict: str | None = omittable(None)
    candidates: tuple[CandidateReport, ...] = ()
    # Set if the job has quantised the model.
    quantisation: QuantisationReport | None = None
    # The digest of a failed task's log.
    log: Sha256 | None = None
    # Lines for the user, such as what was assumed.
    notes: Sentences = omittable(())
    labels: dict[str, str] = omittable({})
    # How well a model does that the job has trained.
    training: TrainingReport | None = omittable(None)
    # How a worker has read the recordings of a training.
    data_set: DataSetSummary | None = omittable(None)
    # The ways in which the model would fit, if it was too large or too slow; the best first.
    ways: tuple[WayToFit, ...] = omittable(())

    @property
    def final(self) -> bool:
        """True if the job has ended."""
        return self.status.final


class FetchedModule(Model):
    """A module that was fetched and verified: its files, and the SHA-256 of the signer's key."""

    job_id: JobId
    tenant: TenantName
    module: str
    provenance: str
    signer: Sha256


def unfinished_job_status(standing: JobStanding, state: JobState) -> JobStatus:
    """Return a status with the job's position, what it waits for, and the estimated wait."""
    return JobStatus(
        job_id=standing.job_id,
        tenant=standing.tenant,
        status=state,
        position=standing.position,
        waits_for=standing.waits_for,
        estimate_seconds=standing.estimate_seconds,
        pool=standing.pool,
        candidate=standing.candidate,
        stage=standing.stage,
        percent=standing.percent,
        line=standing.line,
        candidates_done=standing.candidates_done,
        candidates_total=standing.candidates_total,
        reasons=standing.reasons,
        labels=standing.labels or {},
        data_set=standing.data_set,
    )


def finished_job_status(end: JobEnd, store: str, notes: tuple[str, ...] = ()) -> JobStatus:
    """Return the status of a job that has ended; `store` is the base URL of its module."""
    result = end.result
    module = result.module if result else None
    return JobStatus(
        job_id=end.job_id,
        tenant=end.tenant,
        status=end.state,
        reasons=end.reasons or (result.reasons if result else ()),
        board=end.board,
        module=module,
        location=f"{store}/{module}" if module else None,
        action_digest=result.action_digest if result else None,
        chosen=result.chosen if result else None,
        verdict=result.verdict if result else None,
        candidates=result.candidates if result else (),
        quantisation=result.quantisation if result else None,
        log=end.log,
        notes=notes,
        labels=end.labels,
        data_set=end.data_set,
        training=result.training if result else None,
        ways=result.ways if result else (),
    )
