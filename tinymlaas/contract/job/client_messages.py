"""Defines the messages between clients and the farm: a job's request, status and end.

A class whose name ends in ``Standing`` holds the present status of a job or candidate.
"""

from __future__ import annotations

from enum import StrEnum
from typing import Annotated, ClassVar, Literal

from pydantic import ConfigDict, Field, TypeAdapter, ValidationError, model_validator

from tinymlaas.contract.base import Model, omittable
from tinymlaas.contract.coded_model import (
    CodedModel,
    CodeEntry,
    OptionalSentence,
    Sentences,
    attach_codes,
)
from tinymlaas.contract.digest import Sha256, sha256
from tinymlaas.contract.envelope import Event
from tinymlaas.contract.job.order import CompileOrder, Labels, ReplyQueue, TenantName
from tinymlaas.contract.patterns import JOB_ID
from tinymlaas.contract.results.data_set_summary import DataSetSummary
from tinymlaas.contract.results.report import CandidateReport, CandidateStatus, CompileResult

JobId = Annotated[str, Field(pattern=rf"^{JOB_ID}$")]
DeadlineSeconds = Annotated[float, Field(gt=0, le=36_500 * 86_400)]


class JobState(StrEnum):
    """The state of a job. All states from `done` on are final."""

    QUEUED = "queued"
    PLANNING = "planning"
    COMPILING = "compiling"
    DONE = "done"
    FAILED = "failed"
    REJECTED = "rejected"
    CANCELLED = "cancelled"
    QUARANTINED = "quarantined"

    @property
    def final(self) -> bool:
        """Whether the job has ended."""
        return self not in (JobState.QUEUED, JobState.PLANNING, JobState.COMPILING)

    @property
    def repeatable(self) -> bool:
        """Whether a job that ended in this state runs again if it is submitted again."""
        return self in (JobState.FAILED, JobState.QUARANTINED)


class CompileRequested(Event):
    """A client's request to compile a model. The client chooses its `id`, the job's id.

    `deadlineseconds` count from when the scheduler reads the request, whatever the client's clock
    says, and start again when another scheduler takes over. They take the place of the order's
    `deadline`, which is a moment by the client's clock.

    `promised` marks the copy of a request whose sender waits no longer for "try later". Over a
    limit it ends as a failed job, with a record.
    """

    TYPE: ClassVar[str] = "tinymlaas.compile.request.v1"
    type: Literal["tinymlaas.compile.request.v1"] = "tinymlaas.compile.request.v1"
    id: JobId
    deadlineseconds: DeadlineSeconds | None = None
    promised: bool = omittable(False)
    data: CompileOrder

    def submission_id(self) -> str:
        """Return an id for this submission of the request, derived from `source` and `time`."""
        return sha256(f"{self.source} {self.time and self.time.timestamp()}".encode())[:12]


class JobName(Model):
    """Identifies the job of a status query or cancellation, and the queue for the reply.

    With `details`, the reply includes `JobDetails`.
    """

    tenant: TenantName
    job_id: JobId
    reply: ReplyQueue | None = None
    details: bool = False


class CancelRequested(Event):
    """A client's request to cancel a job."""

    TYPE: ClassVar[str] = "tinymlaas.job.cancel.v1"
    type: Literal["tinymlaas.job.cancel.v1"] = "tinymlaas.job.cancel.v1"
    data: JobName


class StatusAsked(Event):
    """A client's query for a job's status, answered by a `JobChanged` on its reply queue."""

    TYPE: ClassVar[str] = "tinymlaas.job.query.v1"
    type: Literal["tinymlaas.job.query.v1"] = "tinymlaas.job.query.v1"
    data: JobName


class CandidateStanding(Model):
    """The status of one candidate build of an unfinished job.

    `status` is None until it is finished, and `running` is true while it is being built or
    measured. Once it is finished, `report` has its figures; why it won or lost is only known when
    the job has ended. While it runs, `stage`, `percent`, the log's last `line` and its `tail` are
    the progress of its task.
    """

    name: str
    # How it has ended; None until then.
    status: CandidateStatus | None = None
    # Whether it is being built or measured.
    running: bool = False
    # Its figures, once it is finished.
    report: CandidateReport | None = omittable(None)
    # What its task is doing.
    stage: str | None = omittable(None)
    # How far that has come, if it is known.
    percent: int | None = omittable(None)
    # The last line of the task's log.
    line: str | None = omittable(None)
    # The end of that log.
    tail: str | None = omittable(None)


class JobDetails(Model):
    """The details of an unfinished job: its order, age, candidates and latest log lines.

    The order refers to all files in the store. `seconds` is the job's age, and `tail` the end of
    the log of a running task.
    """

    order: CompileOrder
    seconds: float
    candidates: tuple[CandidateStanding, ...] = ()
    tail: str | None = None


class JobStanding(CodedModel):
    """The status of an unfinished job.

    `position` is the number of jobs before it. `waits_for` says in words what it waits for.
    `estimate_seconds` is a guess of when its present tasks end, from earlier ones of their kind, or
    None. `stage`, `percent` and `line` are the latest progress of any work for the job, done by
    `pool` for `candidate`. `candidate` is None if that work is for all candidates. While candidates
    are built, `candidates_done` of `candidates_total` are finished. `details` are only sent if
    asked for. `labels` are those of the job's order. `data_set` says how a worker has read the
    recordings of a training; only the answer to a query has it.
    """

    # Who has sent the job.
    tenant: TenantName
    # Identifies it among the tenant's jobs.
    job_id: JobId
    # None if the scheduler does not know the job.
    state: JobState | None
    # The number of jobs before it.
    position: int | None = None
    # What it waits for, in words.
    waits_for: Sentences = ()
    # A guess of when its present tasks end.
    estimate_seconds: float | None = None
    # The worker pool that has reported the latest progress.
    pool: str | None = None
    # The candidate that this progress is for; None if it is for all.
    candidate: str | None = None
    # What that work is doing.
    stage: str | None = None
    # How far it has come, if that is known.
    percent: int | None = None
    # The last line of its log.
    line: OptionalSentence = None
    candidates_done: int | None = None
    candidates_total: int | None = None
    # What has failed so far, or why the job was not accepted.
    reasons: Sentences = ()
    # The order and the candidates, if they were asked for.
    details: JobDetails | None = None
    labels: Labels | None = omittable(None)
    # How a worker has read the recordings of a training.
    data_set: DataSetSummary | None = omittable(None)


class JobChanged(Event):
    """The status of a job, sent after a change or as an answer. It may be lost."""

    TYPE: ClassVar[str] = "tinymlaas.job.state.v1"
    type: Literal["tinymlaas.job.state.v1"] = "tinymlaas.job.state.v1"
    data: JobStanding


class JobEnd(CodedModel):
    """The final result of a compile job. `result` is what ``compile --json`` prints.

    Its `module` is the module's key in the store. `log` is the digest of the log of a failed build.
    `order` is the order with references to all files, so that it can be sent again.
    `data_set` says how a worker has read the recordings of a training.
    `unpacked` has the digests of the files that workers have made of uploads such as ZIP files.
    """

    # Who has sent the job.
    tenant: TenantName
    # Identifies it among the tenant's jobs.
    job_id: JobId
    # How it has ended.
    state: JobState
    # Why it has ended so.
    reasons: Sentences = ()
    # What `compile --json` prints.
    result: CompileResult | None = None
    board: str | None = None
    # The digest of a failed build's log.
    log: Sha256 | None = None
    # The order, with references to all files.
    order: CompileOrder | None = None
    # How a worker has read the recordings of a training.
    data_set: DataSetSummary | None = omittable(None)
    # The digests of the files that replaced uploads, by their role, such as `data`.
    unpacked: dict[str, Sha256] = omittable({})

    @property
    def labels(self) -> dict[str, str]:
        """The labels that the job was given."""
        return (self.order and self.order.labels) or {}


class JobEnded(Event):
    """The final event of a job, which is also stored as its record. A repetition has the same `id`.

    `notes` are the notes of the result, as a JSON array in a string, since CloudEvents has no
    lists. The event may also be the refusal of a request. Then `subject` is the id in that request,
    even if it is not a valid job id. The job took `milliseconds` since its request was read, and
    workers spent `buildmilliseconds` on it.

    `notecodes` are the codes of the notes, as a JSON array like `codes` in a string.

    `verdict` says how well the module was checked, as in a job's status. It follows from `data`.

    With `retryafter` the farm is busy, or the request has expired: the state is `failed`, but no
    job was made and nothing is stored. Send the same request again after that many seconds. A job
    that is `failed` or `quarantined` runs again if its request is sent again, and its new end has
    another `id`; `sendings` names the requests that such an end answers.
    """

    TYPE: ClassVar[str] = "tinymlaas.job.result.v1"
    type: Literal["tinymlaas.job.result.v1"] = "tinymlaas.job.result.v1"
    # The job's result.
    data: JobEnd
    # The result's notes, as a JSON array in a string.
    notes: str | None = omittable(None)
    # Their codes, in the same form.
    notecodes: str | None = omittable(None)
    # In a refusal, the id in the request.
    subject: Annotated[str, Field(max_length=200)] | None = omittable(None)
    # The seconds after which to send the request again; no job was made.
    retryafter: Annotated[int, Field(ge=0)] | None = omittable(None)
    # The requests that the end of a repeatable job answers.
    sendings: str | None = omittable(None)
    # The job's time since its request was read.
    milliseconds: Annotated[int, Field(ge=0)] | None = omittable(None)
    # The time that workers spent on it.
    buildmilliseconds: Annotated[int, Field(ge=0)] | None = omittable(None)
    # How well the module was checked.
    verdict: str | None = omittable(None)

    @model_validator(mode="after")
    def _derive_verdict(self) -> JobEnded:
        # The model is frozen, so its fields are changed through its dictionary.
        vars(self)["verdict"] = self.data.result.verdict if self.data.result else None
        return self

    @property
    def user_notes(self) -> tuple[str, ...]:
        """The finished job's notes for the user, parsed from `notes`; empty if that is invalid."""
        try:
            codes = _CODES.validate_json(self.notecodes or "[]", extra="ignore")
            return attach_codes(_NOTES.validate_json(self.notes or "[]"), codes)
        except ValidationError:
            return ()


_NOTES = TypeAdapter(tuple[str, ...])
_CODES = TypeAdapter(tuple[CodeEntry, ...], config=ConfigDict(defer_build=True))


def routing_key(tenant: str, job_id: str, state: JobState) -> str:
    """Return the topic under which a job's events are published."""
    return f"{tenant}.{job_id}.{state}"
