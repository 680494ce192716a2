"""Does the work of each kind that `contract.job.task_kinds` declares.

A handler imports its libraries when it is called, since each pool has only some of them.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any

from tinymlaas import sandbox
from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import Failure, UsageError
from tinymlaas.contract.job import task_kinds as kinds
from tinymlaas.contract.job.jobs import Inspection, Outcome
from tinymlaas.contract.job.pool_messages import (
    BuildTask,
    CompressionOutcome,
    FinishTask,
    InspectTask,
    JudgeTask,
    ModelFile,
    PoolTask,
    QuantiseTask,
    TimeTask,
)
from tinymlaas.contract.job.task_adapter import decode_task, encode_result
from tinymlaas.contract.job.task_kinds import (
    CompareTask,
    CompressTask,
    Inputs,
    Result,
    SampleResults,
    TaskKind,
    TrainTask,
)
from tinymlaas.contract.job.training import TrainedModel, TrainingOutcome
from tinymlaas.contract.job.unpacking import UnpackedFile, UnpackTask
from tinymlaas.contract.job.way_plans import PlanWaysTask
from tinymlaas.contract.models.evaluation import Criteria
from tinymlaas.contract.module.board_times import BoardTimes
from tinymlaas.contract.module.timing import Times
from tinymlaas.contract.results.quantisation import FloatFormat, QuantisationOutcome
from tinymlaas.contract.results.ways import WayToFit
from tinymlaas.contract.tensors import DType
from tinymlaas.data.user_files.excerpts import UserFile
from tinymlaas.prepare.frameworks import libraries
from tinymlaas.storage import keys
from tinymlaas.storage.finished_work import CachedWork
from tinymlaas.workers.build.build_tools import BuildTools
from tinymlaas.workers.build.candidate import plan_build
from tinymlaas.workers.build.delivery.signing import ensure_signed
from tinymlaas.workers.build.inspection.model_inspection import ModelSource, plan_inspection
from tinymlaas.workers.build.inspection.unpacked_files import needs_unpacking, unpack_upload
from tinymlaas.workers.build.models.task_keys import make_result_key
from tinymlaas.workers.tasks.stored_results import TaskPlan, plan_by_declaration, prefetch, run_plan

Handler = Callable[[Inputs, PoolTask, BuildTools], Result]
Planner = Callable[[Inputs, PoolTask, BuildTools], TaskPlan[Result]]
HANDLERS: dict[TaskKind[Any, Any], Planner[Any, Any]] = {}
_WAYS_SECONDS = 300.0  # a rejection waits no longer for its advice


def handles(
    kind: TaskKind[Inputs, Result],
) -> Callable[[Handler[Inputs, Result]], Handler[Inputs, Result]]:
    """Mark a function as the handler of `kind`. It runs only if its result is not stored."""

    def register(handler: Handler[Inputs, Result]) -> Handler[Inputs, Result]:
        HANDLERS[kind] = partial(plan_by_declaration, handler)
        return handler

    return register


def plans(
    kind: TaskKind[Inputs, Result],
) -> Callable[[Planner[Inputs, Result]], Planner[Inputs, Result]]:
    """Like `handles`, for a function that returns its work with the keys, for `run_plan` to do.

    Use it if a key depends on the worker's libraries, or is also used without a task.
    """

    def register(planner: Planner[Inputs, Result]) -> Planner[Inputs, Result]:
        HANDLERS[kind] = planner
        return planner

    return register


def run_handler(task: PoolTask, tools: BuildTools) -> dict[str, object]:
    """Do the work of `task`, and return the fields of the `TaskEnd` that reports its result.

    Raises:
        Failure: this worker has no handler for that kind of task.
    """
    kind, work = decode_task(task.work)
    if kind not in HANDLERS:
        raise Failure(f"the workers of pool {task.pool} cannot do {kind.name!r}: upgrade them")
    return encode_result(kind, run_plan(HANDLERS[kind](work, task, tools), tools))


@plans(kinds.BUILD)
def _build(work: BuildTask, task: PoolTask, tools: BuildTools) -> TaskPlan[Outcome]:
    # Without a finishing step, the module may be delivered once its outcome is stored: sign it
    # first.
    tools = replace(tools, sign_first=not task.signs_winners_only)

    def sign_if_cached(outcome: Outcome) -> Outcome:
        if tools.sign_first and outcome.archive_digest is not None and outcome.report.cached:
            ensure_signed(outcome, work.job, tools)  # it may be signed by another key only
        return outcome

    build = plan_build(work.job, tools, (work.version, work.build), limits=work.limits)
    return TaskPlan([build], sign_if_cached)


@plans(kinds.FINISH)
def _finish(work: FinishTask, task: PoolTask, tools: BuildTools) -> TaskPlan[Outcome]:
    from tinymlaas.workers.build.finishing import plan_finishing

    return TaskPlan([plan_finishing(work, task.action, tools)])


@handles(kinds.UNPACK)
def _unpack(work: UnpackTask, _: PoolTask, tools: BuildTools) -> UnpackedFile:
    return unpack_upload(work, tools)


@plans(kinds.INSPECT)
def _inspect(work: InspectTask, task: PoolTask, tools: BuildTools) -> TaskPlan[Inspection]:
    return TaskPlan([plan_inspect_task(work, task.service, tools)])


def plan_inspect_task(work: InspectTask, service: str, tools: BuildTools) -> CachedWork[Inspection]:
    """Return the work of checking and summarising a task's model."""
    local_file = tools.given.get(work.model.digest)
    name = local_file.name if local_file is not None and local_file.name else work.model.filename
    model = ModelSource(work.model.digest, name, lambda: _file_bytes(_load_file(work.model, tools)))
    return plan_inspection(
        model,
        work.shapes,
        service,
        tools.store,
        tools.progress,
        signature=work.signature,
        stream=work.stream,
    )


@plans(kinds.COMPARE)
def _compare(work: CompareTask, task: PoolTask, tools: BuildTools) -> TaskPlan[int]:
    comparison = plan_compare_task(work, task.service, tools)
    return TaskPlan([comparison], lambda outcome: outcome.compared_samples)


def plan_compare_task(work: CompareTask, service: str, tools: BuildTools) -> CachedWork[Any]:
    """Return the work of checking that a Keras model and its conversion agree."""
    from tinymlaas.workers.build.inspection.framework_check import (
        StoredComparison,
        compare_with_conversion,
    )

    def compare() -> StoredComparison:
        return compare_with_conversion(work, lambda file: _load_file(file, tools), tools)

    key = make_result_key(work, service, libraries.require_libraries(FloatFormat.KERAS))
    return CachedWork(key, StoredComparison, compare, inputs=[work.model.digest])


@plans(kinds.TRAIN)
def _train(work: TrainTask, task: PoolTask, tools: BuildTools) -> TaskPlan[TrainingOutcome]:
    from tinymlaas.prepare.training.sandboxed import WHO
    from tinymlaas.workers.build.models.trained_model import list_library_versions, train_model

    def train() -> TrainedModel:
        recordings = _file_bytes(_load_file(work.recordings, tools))
        return train_model(recordings, work.goal, task.seconds, tools)

    def reuse(stored: TrainedModel) -> TrainedModel:
        tools.progress.end(WHO, "done, in the store")
        return stored

    key = make_result_key(work, task.service, list_library_versions())
    inputs = [work.recordings.digest]
    training = CachedWork(key, TrainedModel, train, inputs=inputs, reuse=reuse)
    return TaskPlan([training], lambda trained: TrainingOutcome(trained=trained))


@plans(kinds.QUANTISE)
def _quantise(
    work: QuantiseTask, task: PoolTask, tools: BuildTools
) -> TaskPlan[QuantisationOutcome]:
    return TaskPlan([plan_quantise_task(work, task.seconds, tools)])


def plan_quantise_task(
    work: QuantiseTask,
    seconds: float,
    tools: BuildTools,
    precisions: tuple[DType, ...] | None = None,
) -> CachedWork[QuantisationOutcome]:
    """Return the work of quantising a task's model within `seconds`.

    Without samples, only its weights are rounded to int8.
    See `QuantisationRequest` for `precisions`.
    """
    from tinymlaas.workers.build.models.quantised_model import (
        QuantisationRequest,
        plan_quantisation,
    )
    from tinymlaas.workers.build.models.rounded_model import plan_rounding

    prefetch(tools, (keys.blob(x.digest) for x in (work.model, work.samples, work.data) if x))
    model = _load_file(work.model, tools)
    calibration_file = work.samples or work.data  # int8 weights need no calibration
    if calibration_file is None:
        name = model.name or work.model.filename
        return plan_rounding(_file_bytes(model), name, work, seconds, tools)
    samples = _load_file(calibration_file, tools)
    data = _load_file(work.data, tools) if work.data else None
    request = QuantisationRequest(
        model=_file_bytes(model),
        model_name=model.name or work.model.filename,
        calibration=samples,
        calibration_name=samples.name,
        activations=work.activations,
        shapes=work.shapes,
        signature=work.signature,
        features=work.features,
        stream=work.stream,
        classes=work.classes or (),
        criteria=work.criteria or Criteria(),
        data=data,
        data_name=data.name if data else "",
        sensor=work.sensor,
        precisions=precisions,
        options=work.quantiser_options(),
        input_factors=work.input_factors,
        keeps_operators=work.keeps_operators,
        vector_unit=work.vector_unit,
        small_board=work.small_board,
        calibration_is_test_data=work.samples is None,
    )
    return plan_quantisation(request, tools.store, seconds, tools.progress)


@handles(kinds.RUN_ORIGINAL)
@handles(kinds.COMPRESS)
def _compress(work: CompressTask, task: PoolTask, tools: BuildTools) -> CompressionOutcome:
    from tinymlaas.workers.build.models.compressed_model import compress_model

    compression = work.compressing
    data = _load_file(compression.data, tools) if compression.data else None
    student = _load_file(compression.student, tools) if compression.student else None
    files = _load_file(work.model, tools), _load_file(work.samples, tools), data, student
    return compress_model(work, compression, files, task.service, task.seconds, tools)


@handles(kinds.PLAN_WAYS)
def _plan_ways(work: PlanWaysTask, _: PoolTask, tools: BuildTools) -> tuple[WayToFit, ...]:
    model = _file_bytes(_load_file(work.model, tools))
    activity = "planning the ways that fit"
    tools.progress.stage("memory", activity)
    ways: tuple[WayToFit, ...] = sandbox.call(
        "tinymlaas.workers.build.models.way_planning:plan_ways",
        work,
        model,
        returns=tuple[WayToFit, ...],
        step=sandbox.WorkKind.QUANTISE,
        seconds=_WAYS_SECONDS,
        what=activity,
    )
    tools.progress.end("memory", f"{len(ways)} found")
    return ways


@plans(kinds.JUDGE)
def _evaluate_module(work: JudgeTask, task: PoolTask, tools: BuildTools) -> TaskPlan[SampleResults]:
    """Plan a module's run on the user's samples, in up to three separately stored parts.

    `scores` is its accuracy on labelled samples, `check` its comparison with the reference, and
    `loss` what it loses against the original model. For a compiler that is `judged_by_loss`, the
    `check` also gives the scores.
    """
    service = task.service
    comparing = work.comparing
    wants_accuracy = comparing is None or not comparing.only
    parts: dict[str, CachedWork[Any]] = {}
    prefetch(tools, (keys.blob(file.digest) for file in (comparing.files if comparing else ())))
    files = [_load_file(file, tools) for file in comparing.files] if comparing else []
    if comparing and tools.compilers.get(comparing.job.compiler).describe().can.judged_by_loss:
        from tinymlaas.workers.build.evaluation.task_loss import plan_task_loss

        parts["check"] = plan_task_loss(work, comparing.job, files, service, tools)
    else:
        if wants_accuracy:
            parts["scores"] = _plan_accuracy(work, service, tools)
        if comparing is not None:
            from tinymlaas.workers.build.evaluation.sample_check import plan_sample_check

            parts["check"] = plan_sample_check(work.module, comparing.job, files, service, tools)
    if comparing is not None and work.measuring is not None:
        from tinymlaas.workers.build.evaluation.module_loss import plan_loss

        criteria = work.criteria or Criteria()
        parts["loss"] = plan_loss(
            work.module, comparing.job, files, work.measuring, service, tools, criteria
        )

    def combine(*results: Any) -> SampleResults:
        part_results = dict(zip(parts, results, strict=True))
        if "scores" in part_results:
            part_results["unlabelled"] = part_results["scores"].unlabelled or None
        if wants_accuracy and (
            scores := part_results.pop("scores", None) or part_results["check"].loss
        ):
            part_results |= {"accuracy": scores.accuracy, "evaluation": scores.evaluation}
        return SampleResults(**part_results)

    return TaskPlan(list(parts.values()), combine)


def _plan_accuracy(work: JudgeTask, service: str, tools: BuildTools) -> CachedWork[Any]:
    from tinymlaas.module.verify.replay.accuracy import plan_accuracy

    criteria = work.criteria or Criteria()
    tools.progress.stage(work.module[:12], "running labelled samples")
    return plan_accuracy(
        module=work.module,
        data=_load_file(work.samples, tools),
        store=tools.store,
        cache=tools.toolchain_cache,
        service=service,
        pool=tools.pool,
        sequence=work.sequence,
        runners=tools.compilers.get,
        meanings=criteria.meanings,
        limits=criteria.limits,
    )


@plans(kinds.TIME)
def _time_modules(work: TimeTask, _: PoolTask, tools: BuildTools) -> TaskPlan[Times]:
    from tinymlaas.module.verify.replay.stopwatch import plan_timing

    return TaskPlan([plan_timing(work.modules, tools.store, tools.toolchain_cache, tools.pool)])


@handles(kinds.MEASURE)
def _measure_without_board(*_: object) -> BoardTimes:
    """Raise Failure, because a task that times a real board has reached a worker without one.

    A worker that owns a board uses `OwnedBoard.run_timing_task` instead.
    """
    raise Failure(
        "the task needs a physical board, but its worker owns no board. Please report this bug"
    )


def _load_file(file: ModelFile, tools: BuildTools) -> UserFile:
    """Return a user's input file: from this machine if it is here, else from the object store.

    Raises:
        UsageError: it must be unpacked first. By its code, the scheduler has that done.
    """
    if (local_file := tools.given.get(file.digest)) is not None:
        return local_file
    data = tools.store.get(keys.blob(file.digest))
    role = file.filename.partition(".")[0]  # tasks name a file by its role
    if needs_unpacking(data, role):
        raise UsageError(Code.NEEDS_UNPACKING(file=file.filename))
    return UserFile.of(data, file.filename)


def _file_bytes(file: UserFile) -> bytes:
    assert file.data is not None  # noqa: S101 - for the type checker: models are in memory
    return file.data
