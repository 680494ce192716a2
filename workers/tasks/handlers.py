"""Does the work of each kind that `contract.job.task_kinds` declares.

A handler imports its libraries when it is called, since each pool has only some of them.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any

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
from tinymlaas.contract.models.evaluation import Criteria
from tinymlaas.contract.module.board_times import BoardTimes
from tinymlaas.contract.module.timing import Times
from tinymlaas.contract.results.quantisation import FloatFormat, QuantisationOutcome
from tinymlaas.contract.tensors import DType
from tinymlaas.frameworks import libraries
from tinymlaas.samples.user_files.excerpts import UserFile
from tinymlaas.storage import keys
from tinymlaas.storage.finished_work import load_or_compute
from tinymlaas.workers.build.build_tools import BuildTools
from tinymlaas.workers.build.candidate import build
from tinymlaas.workers.build.model_inspection import ModelSource, inspect_cached
from tinymlaas.workers.build.signing import load_module
from tinymlaas.workers.build.task_keys import make_result_key
from tinymlaas.workers.build.unpacked_files import needs_unpacking, unpack_upload
from tinymlaas.workers.tasks.stored_results import load_or_handle

Handler = Callable[[Inputs, PoolTask, BuildTools], Result]
HANDLERS: dict[TaskKind[Any, Any], Handler[Any, Any]] = {}


def handles(
    kind: TaskKind[Inputs, Result], *, custom_storage: bool = False
) -> Callable[[Handler[Inputs, Result]], Handler[Inputs, Result]]:
    """Mark a function as the handler of `kind`. It runs only if its result is not stored.

    With `custom_storage`, the handler always runs and calls `load_or_compute` itself. Use that if
    the result's key must match earlier releases, depends on the worker's libraries, or is also used
    without a task.
    """

    def register(handler: Handler[Inputs, Result]) -> Handler[Inputs, Result]:
        HANDLERS[kind] = handler if custom_storage else partial(load_or_handle, handler)
        return handler

    return register


def run_handler(task: PoolTask, bench: BuildTools) -> dict[str, object]:
    """Do the work of `task`, and return the fields of the `TaskEnd` that reports its result.

    Raises:
        Failure: this worker has no handler for that kind of task.
    """
    kind, work = decode_task(task.work)
    if kind not in HANDLERS:
        raise Failure(f"the workers of pool {task.pool} cannot do {kind.name!r}: upgrade them")
    return encode_result(kind, HANDLERS[kind](work, task, bench))


@handles(kinds.BUILD, custom_storage=True)
def _build(work: BuildTask, task: PoolTask, bench: BuildTools) -> Outcome:
    # Without a finishing step, the module may be delivered once its outcome is stored: sign it
    # first.
    bench = replace(bench, sign_first=not task.signs_winners_only)
    outcome = build(work.job, bench, (work.version, work.build))
    if bench.sign_first and outcome.archive_digest is not None and outcome.report.cached:
        load_module(outcome, work.job, bench)  # the stored one may be signed by another key only
    return outcome


@handles(kinds.FINISH, custom_storage=True)
def _finish(work: FinishTask, task: PoolTask, bench: BuildTools) -> Outcome:
    from tinymlaas.workers.build.finishing import finish

    return finish(work, task.action, bench)


@handles(kinds.UNPACK)
def _unpack(work: UnpackTask, _: PoolTask, bench: BuildTools) -> UnpackedFile:
    return unpack_upload(work, bench)


@handles(kinds.INSPECT, custom_storage=True)
def _inspect(work: InspectTask, task: PoolTask, bench: BuildTools) -> Inspection:
    return inspect_model(work, task.service, bench)


def inspect_model(work: InspectTask, service: str, bench: BuildTools) -> Inspection:
    """Check and summarise a task's model, or return the stored result; see `inspect_cached`."""
    given = bench.given.get(work.model.digest)
    name = given.name if given is not None and given.name else work.model.filename
    model = ModelSource(work.model.digest, name, lambda: _file_bytes(_load_file(work.model, bench)))
    return inspect_cached(
        model,
        work.shapes,
        service,
        bench.store,
        bench.progress,
        signature=work.signature,
        stream=work.stream,
    )


@handles(kinds.COMPARE, custom_storage=True)
def _compare(work: CompareTask, task: PoolTask, bench: BuildTools) -> int:
    return compare_with_framework(work, task.service, bench)


def compare_with_framework(work: CompareTask, service: str, bench: BuildTools) -> int:
    """Check that a Keras model and its conversion agree; return on how many samples they did.

    A stored result is reused. Raises as `compare_with_conversion` does.
    """
    from tinymlaas.workers.build.framework_check import Comparison, compare_with_conversion

    def compare() -> Comparison:
        return compare_with_conversion(work, lambda file: _load_file(file, bench), bench)

    key = make_result_key(work, service, libraries.require_libraries(FloatFormat.KERAS))
    found = load_or_compute(bench.store, key, Comparison, compare, inputs=[work.model.digest])
    return found.compared_samples


@handles(kinds.TRAIN, custom_storage=True)
def _train(work: TrainTask, task: PoolTask, bench: BuildTools) -> TrainingOutcome:
    from tinymlaas.training.sandboxed import WHO
    from tinymlaas.workers.build.trained_model import list_library_versions, train_model

    def train() -> TrainedModel:
        recordings = _file_bytes(_load_file(work.recordings, bench))
        return train_model(recordings, work.goal, task.seconds, bench)

    def reuse(stored: TrainedModel) -> TrainedModel:
        bench.progress.end(WHO, "done, in the store")
        return stored

    key = make_result_key(work, task.service, list_library_versions())
    inputs = [work.recordings.digest]
    trained = load_or_compute(bench.store, key, TrainedModel, train, inputs=inputs, reuse=reuse)
    return TrainingOutcome(trained=trained)


@handles(kinds.QUANTISE, custom_storage=True)
def _quantise(work: QuantiseTask, task: PoolTask, bench: BuildTools) -> QuantisationOutcome:
    return quantise_model(work, task.seconds, bench)


def quantise_model(
    work: QuantiseTask,
    seconds: float,
    bench: BuildTools,
    precisions: tuple[DType, ...] | None = None,
) -> QuantisationOutcome:
    """Quantise a task's model within `seconds` and store it, or return the stored result.

    Without samples, only its weights are rounded to int8. See `Request` for `precisions`.
    """
    from tinymlaas.workers.build.quantised_model import Request, quantise_with_cache
    from tinymlaas.workers.build.rounded_model import round_with_cache

    model = _load_file(work.model, bench)
    given = work.samples or work.data  # int8 weights need no calibration
    if given is None:
        name = model.name or work.model.filename
        return round_with_cache(_file_bytes(model), name, work, seconds, bench)
    samples = _load_file(given, bench)
    data = _load_file(work.data, bench) if work.data else None
    request = Request(
        _file_bytes(model),
        model.name or work.model.filename,
        samples,
        samples.name,
        work.activations,
        work.shapes,
        work.signature,
        work.features,
        work.stream,
        classes=work.classes or (),
        criteria=work.criteria or Criteria(),
        data=data,
        data_name=data.name if data else "",
        sensor=work.sensor,
        precisions=precisions,
        updatable=work.updatable,
        int8_weights=work.int8_weights,
        input_factors=work.input_factors,
        only_judges=work.samples is None,
    )
    return quantise_with_cache(request, bench.store, seconds, bench.progress)


@handles(kinds.RUN_ORIGINAL)
@handles(kinds.COMPRESS)
def _compress(work: CompressTask, task: PoolTask, bench: BuildTools) -> CompressionOutcome:
    from tinymlaas.workers.build.compressed_model import compress_model

    asked = work.compressing
    data = _load_file(asked.data, bench) if asked.data else None
    student = _load_file(asked.student, bench) if asked.student else None
    files = _load_file(work.model, bench), _load_file(work.samples, bench), data, student
    return compress_model(work, asked, files, task.service, task.seconds, bench)


@handles(kinds.JUDGE, custom_storage=True)
def _evaluate_module(work: JudgeTask, task: PoolTask, bench: BuildTools) -> SampleResults:
    service = task.service
    comparing = work.comparing
    found: dict[str, Any] = {}
    files = [_load_file(each, bench) for each in comparing.files] if comparing else []
    if comparing and bench.compilers.get(comparing.job.compiler).describe().can.judged_by_loss:
        from tinymlaas.workers.build.task_loss import load_or_measure_task_loss

        found["check"] = check = load_or_measure_task_loss(
            work, comparing.job, files, service, bench
        )
        if check.loss is not None and not comparing.only:
            found |= {"accuracy": check.loss.accuracy, "evaluation": check.loss.evaluation}
    else:
        if comparing is None or not comparing.only:
            found |= _measure_accuracy(work, service, bench)
        if comparing is not None:
            from tinymlaas.workers.build.sample_check import check_samples

            found["check"] = check_samples(work.module, comparing.job, files, service, bench)
    if comparing is not None and work.measuring is not None:
        from tinymlaas.workers.build.module_loss import load_or_measure_loss

        criteria = work.criteria or Criteria()
        found["loss"] = load_or_measure_loss(
            work.module, comparing.job, files, work.measuring, service, bench, criteria
        )
    return SampleResults(**found)


def _measure_accuracy(work: JudgeTask, service: str, bench: BuildTools) -> dict[str, object]:
    from tinymlaas.verify.replay.accuracy import measure_module_accuracy

    criteria = work.criteria or Criteria()
    bench.progress.stage(work.module[:12], "running labelled samples")
    found = measure_module_accuracy(
        work.module,
        _load_file(work.samples, bench),
        bench.store,
        bench.toolchain_cache,
        service,
        bench.pool,
        work.sequence,
        bench.compilers.get,
        criteria.meanings,
        criteria.limits,
    )
    return {"accuracy": found.accuracy, "evaluation": found.evaluation}


@handles(kinds.TIME, custom_storage=True)
def _time_modules(work: TimeTask, _: PoolTask, bench: BuildTools) -> Times:
    from tinymlaas.verify.replay.stopwatch import load_or_measure

    return load_or_measure(work.modules, bench.store, bench.toolchain_cache, bench.pool)


@handles(kinds.MEASURE, custom_storage=True)
def _measure_without_board(*_: object) -> BoardTimes:
    """Raise Failure, because a task that times a real board has reached a worker without one.

    A worker that owns a board uses `OwnedBoard.run_timing_task` instead.
    """
    raise Failure("the task needs a physical board, but its worker owns no board")


def _load_file(file: ModelFile, bench: BuildTools) -> UserFile:
    """Return a user's input file: from this machine if it is here, else from the object store.

    Raises:
        UsageError: it must be unpacked first. By its code, the scheduler has that done.
    """
    if (given := bench.given.get(file.digest)) is not None:
        return given
    data = bench.store.get(keys.blob(file.digest))
    role = file.filename.partition(".")[0]  # tasks name a file by its role
    if needs_unpacking(data, role):
        raise UsageError(Code.NEEDS_UNPACKING(file=file.filename))
    return UserFile.of(data, file.filename)


def _file_bytes(file: UserFile) -> bytes:
    assert file.data is not None  # noqa: S101 - for the type checker: models are in memory
    return file.data
