"""Holds the state of one job, which stays small until the job is planned."""

from __future__ import annotations

import functools
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from enum import IntEnum

from tinymlaas.contract.device import DeviceProfile
from tinymlaas.contract.job.client_messages import JobEnded, JobState
from tinymlaas.contract.job.delivery import AckToken, Reply
from tinymlaas.contract.job.jobs import Inspection, VariantEstimate
from tinymlaas.contract.job.order import CompileOrder
from tinymlaas.contract.job.pool_messages import (
    CompressedForm,
    CompressionOutcome,
    QuantiseTask,
    TaskStanding,
)
from tinymlaas.contract.job.training import TrainedModel
from tinymlaas.contract.models.evaluation import Evaluation
from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.contract.module.board_times import BoardTime, TimingOutcome
from tinymlaas.contract.module.compressed_modules import Compression, VariantFigures
from tinymlaas.contract.module.coverage import SampleCheck
from tinymlaas.contract.module.timing import Work
from tinymlaas.contract.results.quantisation import QuantisationReport
from tinymlaas.contract.results.report import CandidateReport, CandidateStatus, CompileResult
from tinymlaas.scheduler.effects import JobKey
from tinymlaas.scheduler.rules.quality import QualityChecks
from tinymlaas.scheduler.rules.race_rules import EarlyEndRules, tag_quantised
from tinymlaas.scheduler.work_items import WorkItem
from tinymlaas.targets.speed import wait_cycles, with_cpu_load, with_estimated_time

QUANTISE, COMPRESS = "quantise", "compress"  # in place of a compiler, if these steps fail
_USABLE = (CandidateStatus.VERIFIED, CandidateStatus.BUILT)


@dataclass(frozen=True, slots=True)
class Variant:
    """A version of the model to build candidates from: the original or the quantised one.

    `quantisation` is None for the original.
    """

    inspection: Inspection
    quantisation: QuantisationReport | None = None


def quantisation_failure_report(refused: bool, reasons: Iterable[str]) -> CandidateReport:
    """Return the report that stands for the quantised candidates if the model could not be
    quantised.

    Its status is "rejected" if the model was `refused`, and "failed" if the fault is ours. The
    model as given is compiled in either case.
    """
    status = CandidateStatus.REJECTED if refused else CandidateStatus.FAILED
    return CandidateReport(
        compiler=QUANTISE, kernels="", status=status, reasons=tuple(reasons), quantised=True
    )


def collect_inspection_notes(inspections: Iterable[Inspection]) -> tuple[str, ...]:
    """Return the notes for the user from all the model inspections, without duplicates."""
    return tuple(dict.fromkeys(note for found in inspections for note in found.notes))


class Phase(IntEnum):
    """What a job is doing or waiting for."""

    STORING_FILES = 0
    QUEUED = 1
    CHECKING = 2
    PREPARING_MODEL = 3
    WAITING_FOR_POOL = 4  # until a worker of a pool that it needs has started
    READING_CACHED_BUILDS = 5
    BUILDING = 6
    ENDING = 7


_ORDERS = 128  # parsed orders; each has up to `Policy.order_bytes`, and its class names
_REPLIES = 8  # queues that get one job's result; a client that reconnects has a new one
_STATES = {
    Phase.STORING_FILES: JobState.QUEUED,
    Phase.QUEUED: JobState.QUEUED,
    Phase.CHECKING: JobState.PLANNING,
    Phase.PREPARING_MODEL: JobState.PLANNING,
    Phase.WAITING_FOR_POOL: JobState.PLANNING,
    Phase.READING_CACHED_BUILDS: JobState.PLANNING,
    Phase.BUILDING: JobState.COMPILING,
}


@dataclass(slots=True, eq=False)
class CandidateRow:
    """One row of a job's table of candidates: the task that builds it, then its report.

    `summary` describes the model form that the candidate is built from. It is None for a row that
    is no candidate, such as a compiler whose pool has no worker. `quantisation` says how that form
    was made. `need` is None once there is a `report`. `built` is the report of a candidate whose
    accuracy is still being measured. `spare` takes its place if this candidate refuses the model.
    `compression` names a compressed form. `build` is what `need` was; `remarks` are on its loss.
    `quality` judges its outputs, also by the `evaluation` of its module on the user's samples.
    If `after` is set, this row is held back until that row has a report. `variants` are the
    estimates that this row's build made of its compiler's other variants; see `waiting_variants`.
    """

    summary: ModelSummary | None = None
    quantisation: QuantisationReport | None = None
    need: WorkItem | None = None
    built: CandidateReport | None = None
    report: CandidateReport | None = None
    board: DeviceProfile | None = None
    spare: CandidateRow | None = None
    limited: CandidateRow | None = None  # is built too if this one needs too much RAM
    hops_per_second: float | None = None
    compression: Compression | None = None
    build: WorkItem | None = None
    remarks: tuple[str, ...] = ()
    quality: QualityChecks | None = None
    evaluation: Evaluation | None = None
    after: CandidateRow | None = None
    variants: tuple[VariantEstimate, ...] = ()
    _traced: dict[str, object] | None = None  # what a report loses when it gets its time

    @property
    def wait_cycles(self) -> int | None:
        """The cycles of this row's report that are waits for memory; None if it was not traced."""
        work = (self._traced or {}).get("work")
        return wait_cycles(work, self.board) if self.board and isinstance(work, Work) else None

    def add_samples(self, report: CandidateReport, check: SampleCheck) -> CandidateReport:
        """Return this row's `report` with a later `check`, and the time of that check's samples."""
        report = report.with_samples(check)
        if self.board is None or not check.samples or not (self._traced or {}).get("work"):
            return report
        return with_estimated_time(report.model_copy(update=self._traced), self.board)

    def record(self, report: CandidateReport) -> None:
        """Record a candidate's report, adding its time on the board and its
        quantisation results.
        """
        self.build = self.need or self.build
        self.need = self.built = None
        if self.compression is not None:
            named = self.compression.model_copy(update={"layers": (), "variants": ()})
            report = report.model_copy(update={"quantised": True, "compression": named})
        if self.board is not None:
            self._traced = {"work": report.work, "long_steps": report.long_steps}
            report = with_estimated_time(report, self.board)
        if self.hops_per_second is not None:
            report = with_cpu_load(report, self.hops_per_second)
        if self.quality is not None and report.status in _USABLE:
            report = self.quality.apply_to_report(report, self.evaluation)
        self.report = tag_quantised(report, self.quantisation)


@dataclass(slots=True, eq=False)
class LossProgress:
    """The progress of a ``--max-loss`` job; see `phases.compression`.

    `raced` is set once the uncompressed candidates have been compared. `asked` counts the
    compression rounds requested, and `compressed` says that the latest has ended. `forms` are the
    compressed models still to be built, and `last` is the one built last. `variants` are all that
    the latest round has made. The `outclassed` forms are built only if no student meets the limits.
    """

    checking: CompressionOutcome | None = None
    device: DeviceProfile | None = None
    raced: bool = False
    asked: int = 0
    compressed: bool = False
    forms: list[CompressedForm] = field(default_factory=list)
    outclassed: list[CompressedForm] = field(default_factory=list)
    last: CompressedForm | None = None
    variants: tuple[VariantFigures, ...] = ()
    made_by: dict[str, QuantiseTask] = field(default_factory=dict)  # by the compressed model


@dataclass(frozen=True, slots=True)
class Finishing:
    """A job's `result`, whose module waits for the task `need`; see `phases.finishing`."""

    result: CompileResult
    need: WorkItem


@dataclass(slots=True, eq=False)
class BoardTimingProgress:
    """The progress of a job's timing on a real board; see `phases.board_timing`.

    `need` is the task in `pool` that the job waits for. `seconds` is how long it has waited while
    no board worked. `stored` has the times that were already stored for some of the task's modules.
    `outcome` is set when the job gives up on the board, and says why.
    """

    pool: str = ""
    need: WorkItem | None = None
    seconds: float = 0.0
    stored: Mapping[str, BoardTime] = field(default_factory=dict)
    outcome: TimingOutcome | None = None


@dataclass(slots=True, eq=False)
class Plan:
    """What the scheduler knows of a planned job: the forms of its model, and its candidates.

    `given` is the inspection of the model as given, and `quantised` that of its quantised form. If
    there is no quantised form, `not_quantised` says why. `notes` are remarks on the models for the
    user. `table` lists the candidates in order. `places` finds a candidate by the action that
    builds it, and `judging` finds candidates by the action that measures their accuracy. `wants`
    are the actions that the job waits for. `core` identifies the kind of processor core.
    `last_words` is the end of the logs of workers that died while they built a candidate.
    `absent` says why compilers do not race; those of the `reserve` do if no other takes the model.
    `not_installed` says the same of those that this machine or farm lacks.
    `needless` maps the name of each skipped variant to the reason why it was not built.
    `compared_samples` counts the user's samples on which Keras agreed with the converted model.
    `progress` has the last report of each action that has begun, the most recent one last.
    `looked_up` are the builds that the store was asked for. `announced` is set once the job's
    observer has heard of its candidates. Once a model is `trained`, `order` is for that model.
    """

    order: CompileOrder
    given: Inspection | None = None
    quantised: Inspection | None = None
    quantisation: QuantisationReport | None = None
    not_quantised: CandidateReport | None = None
    notes: tuple[str, ...] = ()
    table: list[CandidateRow] = field(default_factory=list)
    places: dict[str, CandidateRow] = field(default_factory=dict)
    judging: dict[str, list[CandidateRow]] | None = None
    wants: set[str] = field(default_factory=set)
    quarantined: list[str] = field(default_factory=list)
    log: str | None = None
    last_words: bytes | None = None
    core: str = ""
    progress: dict[str, TaskStanding] = field(default_factory=dict)
    absent: dict[str, str] = field(default_factory=dict)
    not_installed: dict[str, str] = field(default_factory=dict)
    needless: dict[str, str] = field(default_factory=dict)
    reserve: list[CandidateRow] = field(default_factory=list)
    loss_limit: LossProgress | None = None
    board_wait: BoardTimingProgress | None = None
    compared_samples: int | None = None
    finishing: Finishing | None = None
    looked_up: set[str] = field(default_factory=set)
    announced: bool = False
    trained: TrainedModel | None = None

    def pop_model_variants(self, device: DeviceProfile) -> list[Variant]:
        """Return the original and the quantised model to compile, and drop them from the plan.

        Raises:
            UsageError: the order's features do not go with the model.
        """
        forms = [Variant(self.given)] if self.given is not None else []
        if self.quantised is not None:
            forms.append(Variant(self.quantised, self.quantisation))
        if (features := self.order.features) is not None:
            target = device.capability_class()
            forms = [
                Variant(f.inspection.with_features(features, target), f.quantisation) for f in forms
            ]
        self.notes = collect_inspection_notes(form.inspection for form in forms)
        self.notes += self.trained.notes if self.trained else ()
        self.given = self.quantised = None
        return forms

    @property
    def early_end_rules(self) -> EarlyEndRules:
        """The rules by which the job may end before all its candidates are built."""
        return EarlyEndRules(self.order.first, self.order.budget, self.order.race.limits)

    @property
    def has_held_back(self) -> bool:
        """Whether any variant is still held back until its compiler's first variant is built."""
        return any(row.after is not None and row.need is not None for row in self.table)

    def reports(self) -> list[CandidateReport]:
        """Return the reports of finished candidates, in order."""
        return [each.report for each in self.table if each.report is not None]

    def pending_builds(self) -> list[WorkItem]:
        """Return the builds that the job still needs, except those held back for another build."""
        unbuilt = (row for row in self.table if row.built is None and row.after is None)
        return [row.need for row in unbuilt if row.need is not None]


@dataclass(slots=True, eq=False)
class FarmJob:
    """The scheduler's state for one compile job.

    `order` is the order as JSON, with references to its files and without the reply queue, so that
    the same order from several senders is equal. `mark` is the start of its digest. `deadline` is
    in seconds of the scheduler's clock. So is `until`, the end of the build budget, which is None
    until the first build begins. `since` is the time at which the present stage began. `plan` is
    None while the job waits for its turn. `end` is the record that is being stored as the job's
    end, and `saved` says that it is. `sendings` name its requests, and `redelivered` says that the
    broker had delivered the first of them before. `held_up` is a service that is away for it.
    """

    tenant: str
    job_id: str
    order: bytes
    mark: bytes
    priority: int
    tokens: tuple[AckToken, ...]
    received: float
    deadline: float | None
    replies: tuple[Reply, ...]
    traceparent: str | None
    tracestate: str | None
    step: Phase = Phase.STORING_FILES
    before_end: JobState | None = None
    replans: int = 0
    until: float | None = None
    since: float = 0.0
    plan: Plan | None = None
    end: JobEnded | None = None
    saved: bool = False
    sendings: tuple[str, ...] = ()
    redelivered: bool = False
    promised: bool = False  # see `CompileRequested`
    held_up: str | None = None
    sent: float | None = None  # the time of its first request, by the client's clock
    correlation_id: str | None = None  # of its first request
    build_seconds: float = 0.0  # its share of the time of workers
    waited_seconds: float = 0.0  # for its turn, and for workers while none worked for it

    @property
    def key(self) -> JobKey:
        """Tenant and job id."""
        return self.tenant, self.job_id

    @property
    def state(self) -> JobState:
        """The state that clients see. While the job is ending, it is the state before: only the
        stored record says how the job ended.
        """
        return public_state(self.step, self.before_end)

    def merge_redelivery(self, other: FarmJob) -> None:
        """Merge a repeated delivery of a job's request, dropping tokens of closed connections."""
        (token,) = other.tokens
        self.replies = tuple(dict.fromkeys(self.replies + other.replies))[-_REPLIES:]
        self.sendings = tuple(dict.fromkeys(self.sendings + other.sendings))[-_REPLIES:]
        same = (t for t in self.tokens if (t.source, t.epoch) == (token.source, token.epoch))
        others = (t for t in self.tokens if t.source != token.source)
        self.tokens = (*others, *same, token)


def public_state(step: Phase, before_end: JobState | None) -> JobState:
    """Return the public state of a job at internal `step`; an ending job keeps `before_end`."""
    return before_end or _STATES[step]


@functools.lru_cache(maxsize=_ORDERS)
def read_order(order: bytes) -> CompileOrder:
    """Parse an order. The result is cached, as many jobs in a row may have the same order."""
    return CompileOrder.model_validate_json(order)


def plan_of(job: FarmJob) -> Plan:
    """Return the plan of a job whose step implies that it has one."""
    assert job.plan is not None  # noqa: S101 - for the type checker
    return job.plan


class CurrentJobs:
    """The jobs that are being processed at this moment.

    If an exception is raised, they stay listed. The scheduler can then put their requests aside:
    otherwise the next scheduler would receive them and fail in the same way.
    """

    def __init__(self) -> None:
        """Start with no job."""
        self.keys: tuple[JobKey, ...] = ()

    @contextmanager
    def mark_in_progress(self, *keys: JobKey) -> Iterator[None]:
        """Mark the jobs `keys` as being processed, so that an exception can be blamed on them."""
        before, self.keys = self.keys, keys
        yield
        self.keys = before  # not after an exception

    def iterate_marking_current(self, keys: Iterable[JobKey]) -> Iterator[JobKey]:
        """Yield the job `keys`, marking each as being processed until the next one is requested."""
        for key in keys:
            with self.mark_in_progress(key):
                yield key
