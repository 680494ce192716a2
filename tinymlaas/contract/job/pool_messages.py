"""Defines the messages between the scheduler and worker pools.

A pool is a group of workers that take the same tasks. An `action` is the digest that identifies a
task's result. A "standing" is a report of the current state of a task or a worker.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum
from typing import Annotated, ClassVar, Literal

from pydantic import AwareDatetime, Field
from pydantic.json_schema import SkipJsonSchema

from tinymlaas.contract import patterns
from tinymlaas.contract.base import Model, omittable
from tinymlaas.contract.coded_model import CodedModel, Sentences
from tinymlaas.contract.compiler_names import NATIVE
from tinymlaas.contract.device import CapabilityClass, Timing, VectorUnit
from tinymlaas.contract.digest import Sha256, sha256
from tinymlaas.contract.envelope import Event, Traceparent
from tinymlaas.contract.front_ends.features import GivenFeatures
from tinymlaas.contract.front_ends.sensor import Sensor
from tinymlaas.contract.front_ends.stream import StreamRequest
from tinymlaas.contract.job.faults import Fault
from tinymlaas.contract.job.jobs import CandidateJob, Inspection, Outcome, SizeLimits
from tinymlaas.contract.job.order import Shape, TensorName
from tinymlaas.contract.job.training import TrainingGoal, TrainingOutcome
from tinymlaas.contract.models.evaluation import Criteria, Evaluation
from tinymlaas.contract.module.board_times import BoardOffer, BoardTimes, MeasureTask
from tinymlaas.contract.module.compiler import CompilerDescription
from tinymlaas.contract.module.compression import Form, Goal, Loss
from tinymlaas.contract.module.coverage import SampleCheck
from tinymlaas.contract.module.module_record import JobFacts
from tinymlaas.contract.module.timing import Times
from tinymlaas.contract.patterns import POOL
from tinymlaas.contract.requests.wire_options import QuantiserOptions
from tinymlaas.contract.results.quantisation import (
    Activations,
    QuantisationOutcome,
)

PoolName = Annotated[str, Field(pattern=rf"^{POOL}$")]
WorkerName = Annotated[str, Field(pattern=r"^[A-Za-z0-9][A-Za-z0-9_.@-]{0,99}$")]
TaskId = Annotated[str, Field(pattern=r"^[0-9a-f]{32}$")]

DescriptionSignature = Annotated[str, Field(max_length=200)]
ExtraNames = Annotated[tuple[Annotated[str, Field(max_length=40)], ...], Field(max_length=20)]
# Names an unavailable service that a worker waits for.
Awaited = Annotated[str, Field(max_length=2000)]

PREPARE_POOL = patterns.PREPARE_POOL

MAX_LINKS = 32  # to the traces of the jobs that share one task
MAX_TAIL = 2000  # characters of a running task's log that are reported
SHORT_HEARTBEAT_SECONDS = 90.0  # for which a roll call allows short heartbeats


class ModelFile(Model):
    """A model or sample file in the farm's store, by digest. Workers do not learn its tenant."""

    digest: Sha256
    filename: str = "model"


class InspectTask(Model):
    """A worker task that validates a model, fixes its dynamic shapes and summarises it.

    With `compare_on`, it instead compares a Keras or TensorFlow model with its conversion on these
    files of samples, whose columns `sensor` chooses. With `training`, the file holds recordings,
    and a model is trained on them.
    `compare_features` are computed from samples that are a sensor's readings.
    """

    # Tells this task from other work.
    kind: Literal["inspect"] = "inspect"
    # The file to inspect.
    model: ModelFile
    # The input shapes to fix, by name.
    shapes: dict[TensorName, Shape] = {}
    # The TFLite signature to use.
    signature: TensorName | None = omittable(None)
    # How the model is to be streamed.
    stream: StreamRequest | None = omittable(None)
    # Files of samples on which to compare a model with its conversion.
    compare_on: tuple[ModelFile, ...] | None = omittable(None)
    # Chooses the columns of these files.
    sensor: Sensor | None = omittable(None)
    # Set if the file holds recordings to train on.
    training: TrainingGoal | None = omittable(None)
    # What to compute from samples that are a sensor's readings.
    compare_features: GivenFeatures | None = omittable(None)


class Compressing(Model):
    """A request to compress a model until it meets `goal` on `target`.

    The original is also run on the evaluation samples: `data`, or else a part of the calibration
    samples. Without a goal it is only run. A `student` is trained, and compressed in its place.
    With the board's `timing`, estimated cycles include the waits for its flash.
    """

    data: ModelFile | None = None
    target: CapabilityClass | None = None
    goal: Goal | None = None
    student: ModelFile | None = omittable(None)
    timing: Timing | None = omittable(None)


class CompressedForm(Model):
    """One compressed variant of a model, which is in the store, and its inspection."""

    form: Form
    inspection: Inspection


class CompressionOutcome(CodedModel):
    """The result of compressing a model: its variants (`forms`), the most accurate first.

    The blob `checking` has the original's outputs. `played` tells schedulers of 0.7 that the task's
    features and stream were applied. `plain` is the variant that is only quantised.
    """

    checking: Sha256
    forms: tuple[CompressedForm, ...] = ()
    notes: Sentences = ()
    played: bool = omittable(False)
    plain: Form | None = omittable(None)


class Measuring(Model):
    """A request to measure a module's accuracy loss against the original's stored outputs.

    `checking` is the blob with those outputs, and `most` is the limit on the loss.
    """

    checking: Sha256
    most: float


class MeasuredLoss(CodedModel):
    """A module's loss, and its largest difference from the original as a share of the range.

    `played` tells schedulers of 0.7 that the module's features and stream were taken into account.
    """

    loss: Loss
    max_error: float
    remarks: Sentences = ()
    played: bool = omittable(False)


class _QuantiseInputs(Model):
    """The first fields of a `QuantiseTask`: they stay before its options, for stored digests."""

    kind: Literal["quantise"] = "quantise"
    model: ModelFile
    samples: ModelFile | SkipJsonSchema[None] = omittable(None)  # left out, and never null
    activations: Activations
    shapes: dict[TensorName, Shape] = {}
    signature: TensorName | None = omittable(None)
    features: GivenFeatures | None = omittable(None)
    compressing: Compressing | None = omittable(None)
    stream: StreamRequest | None = omittable(None)
    classes: tuple[str, ...] | None = omittable(None)
    criteria: Criteria | None = omittable(None)
    data: ModelFile | None = omittable(None)
    sensor: Sensor | None = omittable(None)


class QuantiseTask(QuantiserOptions, _QuantiseInputs):
    """A worker task that quantises a float model or, with `compressing`, compresses it.

    `classes` are the names that the user gave to the model's classes. Samples may be labelled with
    them.

    The result is evaluated by the `criteria`, on `data` if there is any, and otherwise on the
    `samples`.

    For an `updatable` module, the operators do not depend on the ranges of the samples.

    With `int8_weights` only the weights are quantised. Only then may the `samples` be left out.
    With `input_factors` too, layers may get a factor for each input, and ``W @ x`` is rounded.
    Earlier releases did neither, so new weights for their modules are made without it.

    With `keeps_operators`, no normalisation is folded that earlier releases kept. That is for a
    module which takes new weights by the compiler's option, and not by `updatable`.

    For a `vector_unit`, scales that it applies faster are tried too.

    For a `small_board`, a model beyond the limits of such boards is refused before it is quantised.
    """

    input_factors: bool = omittable(False)
    keeps_operators: bool = omittable(False)
    vector_unit: VectorUnit | None = omittable(None)
    small_board: bool = omittable(False)


class BuildTask(Model):
    """A worker task that builds one candidate, with exactly this compiler `version` and `build`."""

    kind: Literal["build"] = "build"
    job: CandidateJob
    version: str
    build: str
    # The build stops as soon as its plan or its link shows that the module exceeds these.
    limits: SizeLimits | None = omittable(None)


class Comparing(Model):
    """A request to compare a module's outputs with the reference's on sample `files`.

    `job` built the module. With `only`, its accuracy is not measured.
    """

    job: CandidateJob
    files: Annotated[tuple[ModelFile, ...], Field(min_length=1, max_length=2)]
    only: bool = False


class JudgeTask(Model):
    """Run a finished `module` on the user's samples, on the machine that verified it.

    A module with state is reset before each sample, unless they are a `sequence`.
    The `criteria` are for its evaluation, also when `measuring`.
    """

    kind: Literal["judge"] = "judge"
    module: Sha256
    samples: ModelFile
    sequence: bool = omittable(False)
    comparing: Comparing | None = omittable(None)
    measuring: Measuring | None = omittable(None)
    criteria: Criteria | None = omittable(None)


class TimeTask(Model):
    """A worker task that times `modules` which run on the worker's own processor, in turns."""

    kind: Literal["time"] = "time"
    modules: tuple[Sha256, ...]


class FinishTask(Model):
    """A worker task that adds a job's `facts` to the record of the `module` that `job` has built.

    Its outcome names the new archive, which the pool has signed together with its image for
    devices. If there is no image, the report's `reasons` say why.
    """

    kind: Literal["finish"] = "finish"
    job: CandidateJob
    module: Sha256
    facts: JobFacts


class NamedTask(Model):
    """A task of the kind `name`, which has no message type of its own. Its `inputs` are JSON."""

    kind: Literal["named"] = "named"
    name: Annotated[str, Field(max_length=100)]
    inputs: str


Work = Annotated[
    InspectTask
    | QuantiseTask
    | BuildTask
    | JudgeTask
    | TimeTask
    | MeasureTask
    | FinishTask
    | NamedTask,
    Field(discriminator="kind"),
]


class PoolTask(Model):
    """A task for a pool. `action` identifies the result, `task_id` this dispatch.

    `service` is the version of tinymlaas's own build steps; a worker of another version must not
    answer for this action. `seconds` is the wall-clock limit. A task is `suspect` if workers died
    while running it: it is then tried once per dispatch instead of twice. `links` are the trace
    contexts of further jobs that wait for it. With `signs_winners_only` a build leaves its module
    unsigned and without an image, since the scheduler sends a `FinishTask` for every winner.
    `is_new_model` marks the first task of its kind for a model, which looks up no stored steps.
    """

    # Identifies this dispatch.
    task_id: TaskId
    # Identifies the result.
    action: Sha256
    # The worker pool that is to do it.
    pool: PoolName
    # The version of tinymlaas's build steps that the worker must have.
    service: str
    # The wall-clock limit.
    seconds: Annotated[float, Field(gt=0)]
    # Whether workers have died while running it.
    suspect: bool = False
    # What is to be done.
    work: Work
    # The trace contexts of further jobs that wait for it.
    links: Annotated[tuple[Traceparent, ...], Field(max_length=MAX_LINKS)] = ()
    # Whether a build leaves its module unsigned, and without an image.
    signs_winners_only: bool = omittable(False)
    # Whether it is the first task of its kind for a model, so that nothing is stored.
    is_new_model: bool = omittable(False)


class TaskSent(Event):
    """The scheduler sends a task to a pool."""

    TYPE: ClassVar[str] = "tinymlaas.pool.task.v1"
    type: Literal["tinymlaas.pool.task.v1"] = "tinymlaas.pool.task.v1"
    data: PoolTask


def make_copy_id(task_id: str, worker: str) -> str:
    """Return the id by which a `TaskKill` stops only `worker`'s copy of a task that runs twice."""
    return sha256(f"{task_id} {worker}".encode())[:32]


class TaskKill(Model):
    """Identifies a worker task to cancel, because no job waits for it any more."""

    task_id: TaskId
    action: Sha256


class TaskKilled(Event):
    """The scheduler tells all workers of a pool to give up a task."""

    TYPE: ClassVar[str] = "tinymlaas.pool.kill.v1"
    type: Literal["tinymlaas.pool.kill.v1"] = "tinymlaas.pool.kill.v1"
    data: TaskKill


class TaskStatus(StrEnum):
    """How a task ended.

    done: it has an outcome, which may be a rejection. failed: an internal error. retry: an internal
    error that may be temporary. killed: no job needed it. stale: the worker has another version of
    the compiler or the service. suspect: not run, because it was delivered too often without
    finishing; the scheduler determines why. quarantined: the scheduler found that it kills workers.
    """

    DONE = "done"
    FAILED = "failed"
    RETRY = "retry"
    KILLED = "killed"
    STALE = "stale"
    SUSPECT = "suspect"
    QUARANTINED = "quarantined"


class TaskEnd(CodedModel):
    """The result of a task.

    `refused` means that a task other than a build rejected its input; with `unsupported`, the model
    is valid but cannot be brought into the requested form. `cached` means that the store had the
    outcome. `log` is the blob with the tools' output. `waits_for` names the service that was away,
    if that is why the task is to be retried, or the `fault` that the operator has to mend first.
    `signer` is the fingerprint of the key by which the worker has signed the outcome's module.
    `evaluation` is that of a module on the user's samples, without the original.
    `result` is the result of a `NamedTask`, as JSON. `task_adapter` lists the fields that hold the
    results of the other kinds.
    """

    # Identifies the dispatch that is answered.
    task_id: TaskId
    # Identifies the result.
    action: Sha256
    pool: PoolName
    worker: WorkerName
    # How the task has ended.
    status: TaskStatus
    # Why it has ended so.
    reasons: Sentences = ()
    # Whether a task other than a build has rejected its input.
    refused: bool = False
    # Whether the model is valid, but cannot be brought into the requested form.
    unsupported: bool = False
    # Whether the store had the outcome.
    cached: bool = False
    # How long the task took.
    seconds: float = 0.0
    # The digest of the blob with the tools' output.
    log: Sha256 | None = None
    # The result of a build.
    outcome: Outcome | None = None
    # The result of inspecting a model.
    inspection: Inspection | None = None
    # The result of quantising a model.
    quantisation: QuantisationOutcome | None = None
    # The share of labelled samples that a module gets right.
    accuracy: Annotated[float, Field(ge=0, le=1)] | None = None
    # The result of timing modules.
    times: Times | None = omittable(None)
    # The result of verifying a module on the user's samples.
    check: SampleCheck | None = omittable(None)
    # The result of compressing a model.
    compression: CompressionOutcome | None = omittable(None)
    # A compressed module's loss against the original.
    loss: MeasuredLoss | None = omittable(None)
    # The service that was away, if the task is to be retried for that.
    waits_for: Awaited | None = omittable(None)
    # What the operator has to mend first.
    fault: Fault | None = omittable(None)
    # The fingerprint of the key that has signed the module.
    signer: Sha256 | None = omittable(None)
    # A module's metrics on the user's samples, without the original.
    evaluation: Evaluation | None = omittable(None)
    # Why possible labels of those samples were not read.
    unlabelled: str | None = omittable(None)
    # The result of timing modules on a real board.
    board_times: BoardTimes | None = omittable(None)
    # The samples on which a model was compared with its conversion.
    compared_samples: Annotated[int, Field(ge=0, le=1 << 32)] | None = omittable(None)
    # The result of training a model.
    training: TrainingOutcome | None = omittable(None)
    # The result of a `NamedTask`, as JSON.
    result: str | None = omittable(None)

    @property
    def build_outcome(self) -> Outcome | None:
        """The outcome if the task was a build, and None for a job's last step."""
        return self.outcome if self.outcome and not self.outcome.report.finish_digest else None


class TaskEnded(Event):
    """A worker has finished with a task; sent again after a redelivery."""

    TYPE: ClassVar[str] = "tinymlaas.pool.outcome.v1"
    type: Literal["tinymlaas.pool.outcome.v1"] = "tinymlaas.pool.outcome.v1"
    data: TaskEnd


class TaskStanding(Model):
    """A running task's progress: `stage`, percent if known, the log's last line and its tail.

    `attempt` counts the deliveries of this dispatch.
    """

    # Identifies the dispatch.
    task_id: TaskId
    # Identifies the result.
    action: Sha256
    pool: PoolName
    worker: WorkerName
    # The number of this dispatch's delivery, from 1.
    attempt: Annotated[int, Field(ge=1)]
    # What the task is doing.
    stage: str
    # How far it has come, if that is known.
    percent: Annotated[int, Field(ge=0, le=100)] | None = None
    # The last line of its log.
    line: str | None = None
    # The end of its log.
    tail: Annotated[str, Field(max_length=MAX_TAIL)] | None = None


class TaskProgressed(Event):
    """The progress of a running task. It may be lost."""

    TYPE: ClassVar[str] = "tinymlaas.pool.progress.v1"
    type: Literal["tinymlaas.pool.progress.v1"] = "tinymlaas.pool.progress.v1"
    data: TaskStanding


class WorkerStanding(Model):
    """A live worker and the `action` that it runs, None if it is idle.

    `leaving` marks its last heartbeat: it drains and takes no more tasks.
    `waits_for` names a service that is away for it.
    `signer` is the fingerprint of its signing key. A worker that cannot start sends a
    single heartbeat, with `leaving` and the `fault`. A worker that owns a `board` reports `leaving`
    for as long as the board does not work. With `description_digest`, it offers to leave its
    `description` out; see `RollCall`. A paused worker reports `leaving` and its machine's `fault`.
    `has_store` is false while it lacks the store, and then an idle worker reports `leaving` too.
    It is true only in the answer to a `RollCall` about a peer without the store.
    `description_signature` is stored as `PoolDescription.signature`.
    `missing_extras` are the pip extras for training and for Keras that a worker of `prepare` lacks.
    """

    pool: PoolName
    worker: WorkerName
    # Its version of tinymlaas's build steps.
    service: str
    # What its compiler can do.
    description: CompilerDescription | None = None
    # The action that it runs; None if it is idle.
    action: Sha256 | None = None
    # The dispatch of that action.
    task_id: TaskId | None = None
    # Whether it takes no more tasks.
    leaving: bool = False
    # A service that is away for it.
    waits_for: Awaited | None = omittable(None)
    # Why it cannot start, or is paused.
    fault: Fault | None = omittable(None)
    # The fingerprint of its signing key.
    signer: Sha256 | None = omittable(None)
    # The real board that it owns.
    board: BoardOffer | None = omittable(None)
    # Offers to leave `description` out; see `RollCall`.
    description_digest: Sha256 | None = omittable(None)
    # False while it lacks the store.
    has_store: bool | None = omittable(None)
    # Is stored as `PoolDescription.signature`.
    description_signature: DescriptionSignature | None = omittable(None)
    # The pip extras for training and Keras that it lacks.
    missing_extras: ExtraNames = omittable(())


class WorkerSeen(Event):
    """A worker's heartbeat."""

    TYPE: ClassVar[str] = "tinymlaas.pool.hello.v1"
    type: Literal["tinymlaas.pool.hello.v1"] = "tinymlaas.pool.hello.v1"
    data: WorkerStanding


class WorkerAlive(Event):
    """A short heartbeat: the scheduler knows the description, so only its digest is sent."""

    TYPE: ClassVar[str] = "tinymlaas.pool.alive.v1"
    type: Literal["tinymlaas.pool.alive.v1"] = "tinymlaas.pool.alive.v1"
    data: WorkerStanding


def missing_kernels(description: CompilerDescription | None) -> dict[str, str]:
    """Return the kernel libraries that a pool cannot build with, each with the reason.

    Those of `native` do not count: it builds without them.
    """
    return {} if description is None or description.name == NATIVE else description.unavailable


def describe_missing_kernels(missing: Mapping[str, str]) -> list[str]:
    """Return a sentence for each reason why a pool cannot build with some kernel libraries."""
    by_reason: dict[str, list[str]] = {}
    for kernels, reason in missing.items():
        by_reason.setdefault(reason, []).append(kernels)
    return [
        f"cannot build with the kernels {' and '.join(names)}: {reason}"
        for reason, names in by_reason.items()
    ]


class RollCall(Model):
    """Names the worker pool whose workers are asked to send a heartbeat now.

    Those whose description's digest is `known` may send short heartbeats for 90 seconds, or until
    a roll call does not name it. `peer_has_store` passes on a worker's `has_store`.
    """

    pool: PoolName
    known: tuple[Sha256, ...] = omittable(())
    peer_has_store: bool | None = omittable(None)


class RollCalled(Event):
    """The scheduler asks all workers of a pool for a heartbeat, first when it becomes active."""

    TYPE: ClassVar[str] = "tinymlaas.pool.rollcall.v1"
    type: Literal["tinymlaas.pool.rollcall.v1"] = "tinymlaas.pool.rollcall.v1"
    data: RollCall


class PoolDescription(Model):
    """A worker pool's compiler description, stored for times when it has no workers.

    `signature` is the pool's, over `service` and `description`: a key's id, a colon and base64.
    `confirmed_by` is the source digest of the scheduler that has heard it from a live worker.
    `overdue_for` is that of one that has waited in vain for a worker, so the next need not.
    `heard_at` is a time at which a worker still had this compiler.
    """

    pool: PoolName
    # Its workers' version of tinymlaas's build steps.
    service: str
    # What its compiler can do.
    description: CompilerDescription | None = None
    # The real board that its worker owns.
    board: BoardOffer | None = omittable(None)
    # The pool's signature over `service` and `description`.
    signature: DescriptionSignature | None = omittable(None)
    # The source digest of the scheduler that has heard it from a live worker.
    confirmed_by: str | None = omittable(None)
    # The source digest of a scheduler that has waited in vain for a worker.
    overdue_for: str | None = omittable(None)
    # A time at which a worker still had this compiler.
    heard_at: AwareDatetime | None = omittable(None)
    # The pip extras for training and Keras that its workers lack.
    missing_extras: ExtraNames = omittable(())
