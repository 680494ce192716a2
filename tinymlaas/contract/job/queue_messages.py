"""Defines the query for a farm's queue, and its answer."""

from __future__ import annotations

from datetime import datetime
from typing import Annotated, ClassVar, Literal

from pydantic import AwareDatetime, ConfigDict, Field

from tinymlaas.contract.base import Model, omittable
from tinymlaas.contract.envelope import Event
from tinymlaas.contract.job.client_messages import JobEnded, JobId, JobState
from tinymlaas.contract.job.order import ReplyQueue, TenantName
from tinymlaas.contract.job.pool_messages import PoolName
from tinymlaas.contract.module.compiler import CompilerDescription
from tinymlaas.contract.module.manifest import Level
from tinymlaas.contract.module.training_report import TrainingReport
from tinymlaas.contract.results.report import CandidateReport, name_of

MAX_LISTED = 200  # jobs in one answer, and as many that have ended
_MAX_REASON_CHARS = 200
Count = Annotated[int, Field(ge=0)]


class QueueQuestion(Model):
    """A query for a farm's queue: where to reply, how many jobs to list, and which `tenant`'s.

    Without `reply`, the answer goes to the message's `reply_to`.
    """

    reply: ReplyQueue | None = None
    jobs: Annotated[int, Field(ge=0, le=MAX_LISTED)] = 0
    tenant: TenantName | None = None


class QueueAsked(Event):
    """A client's question about the queue. The answer comes on its reply queue.

    `jobfilter` is JSON with any of `states`, `board`, `labels` and `search`: only such jobs are
    listed.
    """

    TYPE: ClassVar[str] = "tinymlaas.queue.query.v1"
    type: Literal["tinymlaas.queue.query.v1"] = "tinymlaas.queue.query.v1"
    data: QueueQuestion
    jobfilter: str | None = omittable(None)


class TenantQueue(Model):
    """One tenant's unfinished jobs by state."""

    tenant: TenantName
    jobs: dict[JobState, Count]


class PoolQueue(Model):
    """The load of one worker pool: its live and `busy` workers, and its tasks and jobs.

    `sent` counts tasks that run or are on their way to a worker, and `waiting` the jobs that wait
    for the pool. `seconds` is the average time of a task, and `oldest_seconds` the age of the
    oldest waiting job. `missing_kernels` maps the kernel libraries that the pool cannot build with
    to the reason, such as a source tree that it lacks. `paused` counts, for each reason, the
    workers that take no tasks because of a fault of their machine; they are not among `workers`.
    """

    pool: PoolName
    # Its live workers, without the paused ones.
    workers: Count = 0
    # Those that run a task.
    busy: Count = 0
    # The tasks that run or are on their way to a worker.
    sent: Count = 0
    # The jobs that wait for the pool.
    waiting: Count = 0
    # The average time of a task.
    seconds: float | None = None
    # The age of the oldest waiting job.
    oldest_seconds: float | None = None
    # The reason for each kernel library that the pool cannot build with.
    missing_kernels: dict[str, str] = omittable({})
    # The number of paused workers for each reason.
    paused: dict[str, Count] = omittable({})

    def describe_pauses(self) -> list[str]:
        """Return a sentence for each reason for which workers of the pool are paused."""
        return [
            f"Pool {self.pool} has {count} paused worker{'s' * (count != 1)}, because {reason}"
            for reason, count in self.paused.items()
        ]


class QueueOverview(Model):
    """The active scheduler's counts of jobs, updated once a second."""

    tenants: tuple[TenantQueue, ...] = ()
    pools: tuple[PoolQueue, ...] = ()
    # Set if the farm has several tenants, and a RabbitMQ that cannot keep them apart.
    unsafe_broker: bool = omittable(False)


class JobLine(Model):
    """A summary of an unfinished job that is `seconds` old; other fields as in `JobStanding`.

    A job that `is_training` trains its model while its state is `planning`.
    """

    # Who has sent the job.
    tenant: TenantName
    # Identifies it among the tenant's jobs.
    job_id: JobId
    # How far it has come.
    state: JobState
    name: str
    board: str | None = None
    # The job's age.
    seconds: float
    # What it waits for, in words.
    waits_for: str = ""
    # The candidate that the latest progress is for.
    candidate: str | None = None
    # What that work is doing.
    stage: str | None = None
    # How far it has come, if that is known.
    percent: int | None = None
    candidates_done: int | None = None
    candidates_total: int | None = None
    labels: dict[str, str] = omittable({})
    # Whether the job trains its model.
    is_training: bool = omittable(False)
    # The name of the model's file, if the module is not named after it.
    model_file: str = omittable("")


class ModuleFigures(Model):
    """The main figures of a job's module.

    `milliseconds` is the time of one inference, and `cycle_level` says how that is known.
    `accuracy` is that on the job's test samples, or on the recordings that a training held out.
    `verdict` says how well the module was checked, as in a job's status.
    """

    milliseconds: float | None = omittable(None)
    cycle_level: Level | None = omittable(None)
    flash_bytes: int | None = omittable(None)
    ram_bytes: int | None = omittable(None)
    accuracy: float | None = omittable(None)
    verdict: str | None = omittable(None)


class EndLine(Model):
    """A job that has ended at `time`, `seconds` after its request came; `candidate` was chosen.

    In the records of earlier versions, `seconds` may be 0 and there are no `figures`.
    """

    # Who has sent the job.
    tenant: TenantName
    # Identifies it among the tenant's jobs.
    job_id: JobId
    # How it has ended.
    state: JobState
    name: str
    board: str | None = None
    # When it has ended.
    time: AwareDatetime
    # The time from its request to its end.
    seconds: float
    # The winner's name.
    candidate: str | None = None
    # The beginning of the first reason.
    reason: str = ""
    # The labels that the job was given.
    labels: dict[str, str] = omittable({})
    # The winner's time, memory and accuracy.
    figures: ModuleFigures | None = omittable(None)
    # The name of the model's file, if the module is not named after it.
    model_file: str = omittable("")


def summarise(record: JobEnded, otherwise: datetime) -> EndLine:
    """Summarise a finished job's record for a job list; `otherwise` is the default time."""
    end = record.data
    result = record.data.result
    winner = result.candidates[result.chosen] if result and result.chosen is not None else None
    reasons = end.reasons or (result.reasons if result else ())
    return EndLine(
        tenant=end.tenant,
        job_id=end.job_id,
        state=end.state,
        name=end.order.name if end.order else "",
        board=end.board,
        time=record.time or otherwise,
        seconds=(record.milliseconds or 0) / 1000,
        candidate=name_of(winner) if winner else None,
        reason=reasons[0][:_MAX_REASON_CHARS] if reasons else "",
        labels=end.labels,
        figures=_collect_figures(winner, result.training) if result and winner else None,
        model_file=name_model_file(end.order.model.filename, end.order.name) if end.order else "",
    )


def name_model_file(filename: str, name: str) -> str:
    """Return a line's `model_file`: the `filename`, unless it adds nothing to the module's name."""
    return "" if filename.rsplit(".", 1)[0] in (name, "model") else filename


def _collect_figures(winner: CandidateReport, training: TrainingReport | None) -> ModuleFigures:
    return ModuleFigures(
        milliseconds=winner.milliseconds,
        cycle_level=winner.cycle_level,
        flash_bytes=winner.flash_bytes,
        ram_bytes=winner.ram_bytes,
        accuracy=training.accuracy.value if training and training.accuracy else winner.accuracy,
        verdict=winner.verdict,
    )


class FarmView(QueueOverview):
    """The counts of jobs, with lists of unfinished and finished ones.

    `jobs` has running jobs before waiting ones. `ended` has the latest that finished under this
    `scheduler`, newest first. `without_store` names the schedulers and workers that cannot reach
    the store, and `silent` those whose heartbeats have stopped; a tenant is not told.
    `running` counts the jobs, listed or not, at one of whose tasks a live worker is.
    """

    scheduler: str = ""
    running: Count | None = omittable(None)
    jobs: tuple[JobLine, ...] = ()
    ended: tuple[EndLine, ...] = ()
    without_store: tuple[str, ...] = omittable(())
    silent: tuple[str, ...] = omittable(())


class QueueStatusReply(Event):
    """The scheduler's reply to a query for the queue; its `id` is that of the query."""

    model_config = ConfigDict(title="QueueTold")  # generated clients are named after the title
    TYPE: ClassVar[str] = "tinymlaas.queue.state.v1"
    type: Literal["tinymlaas.queue.state.v1"] = "tinymlaas.queue.state.v1"
    data: FarmView


class JobList(Model):
    """The output of ``jobs --json``: a tenant's unfinished and finished jobs.

    Running jobs come before waiting ones, and the latest finished job comes first. If there is a
    `next`, it is the cursor of a page with earlier jobs, even if this page is short. `notes` say if
    jobs are missing.
    """

    tenant: TenantName
    jobs: tuple[JobLine, ...] = ()
    ended: tuple[EndLine, ...] = ()
    next: str | None = omittable(None)
    notes: tuple[str, ...] = omittable(())


class FarmCompiler(Model):
    """A compiler's pool; `description` is None if the pool has never had a worker."""

    pool: PoolName
    workers: Count
    description: CompilerDescription | None


class FarmCompilers(Model):
    """The compilers of a farm.

    `missing_extras` has `sklearn` if the farm cannot train, and `quantize` if it cannot read Keras.
    """

    compilers: tuple[FarmCompiler, ...]
    missing_extras: tuple[str, ...] = omittable(())


class QueueReport(QueueOverview):
    """What ``queue --json`` prints: the scheduler's counts and the broker's.

    `scheduler` is False if none answered. `unread` counts requests that wait in the broker, `dead`
    the dead letters by queue.
    """

    scheduler: bool
    unread: Count
    dead: dict[str, Count]
