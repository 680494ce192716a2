"""Converts between the declared kinds of work and the messages that carry them.

Messages have seven types of task for eleven kinds, and a field for each type of result. The last
release takes these kinds in no other form. Any other kind travels as a `NamedTask`, with its
result in `TaskEnd.result`, and needs no change here.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any, cast

from pydantic import TypeAdapter, ValidationError
from pydantic_core import to_json

from tinymlaas.contract.base import Model
from tinymlaas.contract.job import task_kinds as kinds
from tinymlaas.contract.job.jobs import Outcome
from tinymlaas.contract.job.pool_messages import (
    PREPARE_POOL,
    Compressing,
    InspectTask,
    NamedTask,
    QuantiseTask,
    TaskEnd,
    TaskStatus,
    Work,
)
from tinymlaas.contract.job.task_kinds import (
    CompareTask,
    CompressTask,
    Result,
    RunOriginalTask,
    SampleResults,
    TaskKind,
    TrainTask,
    kind_of,
)
from tinymlaas.contract.job.training import TrainingGoal, TrainingOutcome
from tinymlaas.contract.results.report import CandidateStatus
from tinymlaas.contract.wire import parse_stored

# The kinds that are no `NamedTask`, each with the fields of `TaskEnd` that hold its result.
_FIELDS_BY_KIND: dict[TaskKind[Any, Any], tuple[str, ...]] = {
    kinds.TRAIN: ("training",),
    kinds.INSPECT: ("inspection",),
    kinds.QUANTISE: ("quantisation",),
    kinds.COMPARE: ("compared_samples",),
    kinds.RUN_ORIGINAL: ("compression",),
    kinds.COMPRESS: ("compression",),
    kinds.BUILD: ("outcome",),
    kinds.JUDGE: tuple(SampleResults.model_fields),
    kinds.TIME: ("times",),
    kinds.MEASURE: ("board_times",),
    kinds.FINISH: ("outcome",),
}
_RESULT_FIELDS = {"result"}.union(*_FIELDS_BY_KIND.values())


def encode_task(task: Model) -> Work:
    """Convert `task` to the type that carries it in a message."""
    match task:
        case TrainTask():
            return InspectTask(model=task.recordings, training=task.goal)
        case CompareTask():
            return InspectTask(
                model=task.model,
                shapes=task.shapes,
                compare_on=task.samples,
                sensor=task.sensor,
                compare_features=task.features,
                stream=task.stream,
            )
        case CompressTask():
            return QuantiseTask(**dict(task))
    if (kind := kind_of(task)) in _FIELDS_BY_KIND:
        return cast("Work", task)
    return NamedTask(name=kind.name, inputs=task.model_dump_json())


def decode_task(work: Work) -> tuple[TaskKind[Any, Any], Model]:
    """Return the kind and the inputs of the task in a message.

    An unknown or malformed `NamedTask` gets a kind without a handler, so its worker fails it.
    """
    task: Model = work
    match work:
        case InspectTask(training=TrainingGoal() as goal):
            task = TrainTask(recordings=work.model, goal=goal)
        case InspectTask(compare_on=files) if files:
            task = CompareTask(
                model=work.model,
                shapes=work.shapes,
                samples=files,
                sensor=work.sensor,
                features=work.compare_features,
                stream=work.stream,
            )
        case QuantiseTask(compressing=Compressing(goal=None)):
            task = RunOriginalTask(**dict(work))
        case QuantiseTask(compressing=Compressing()):
            task = CompressTask(**dict(work))
        case NamedTask():
            return _decode_named_task(work)
    return kind_of(task), task


def _decode_named_task(work: NamedTask) -> tuple[TaskKind[Any, Any], Model]:
    for kind in kinds.KINDS.values():
        if kind.name == work.name:
            with suppress(ValidationError):
                return kind, parse_stored(work.inputs.encode(), kind.inputs)
    # It comes from another version. This kind has no handler, so the worker reports a failure.
    return TaskKind(work.name, NamedTask, object), work


def logged_name(work: Work) -> str:
    """Return the name of the task `work` for logs and traces."""
    return work.name if isinstance(work, NamedTask) else work.kind


def encode_result(kind: TaskKind[Any, Result], result: Result) -> dict[str, object]:
    """Return the fields of the `TaskEnd` that reports `result`."""
    if kind not in _FIELDS_BY_KIND:
        return {"result": to_json(result).decode()}
    if isinstance(result, SampleResults):
        return dict(result)
    fields: dict[str, object] = dict.fromkeys(_FIELDS_BY_KIND[kind], result)
    if isinstance(result, Outcome):
        fields["cached"] = result.report.cached
        if result.report.status is CandidateStatus.FAILED:
            fields |= {"status": TaskStatus.FAILED, "reasons": result.report.reasons}
    return fields


def refusal_fields(work: Work) -> dict[str, object]:
    """Return extra fields for the `TaskEnd` with which a worker refuses the task `work`.

    A training task gets an empty ``training`` outcome, by which `infer_label` knows it.
    """
    kind, _ = decode_task(work)
    return {"training": TrainingOutcome()} if kind is kinds.TRAIN else {}


def decode_result(kind: TaskKind[Any, Result], end: TaskEnd) -> Result | None:
    """Return the result in `end`, or None if it has no valid result of this `kind`."""
    if kind not in _FIELDS_BY_KIND:
        try:
            return TypeAdapter(kind.result).validate_json(end.result or "", extra="ignore")
        except ValidationError:
            return None
    fields = {name: getattr(end, name) for name in _FIELDS_BY_KIND[kind]}
    if all(value is None for value in fields.values()):
        return None
    # Only `SampleResults` is spread over several fields. Any other result is the one field itself.
    return kind.result(**fields) if len(fields) > 1 else cast("Result", fields.popitem()[1])


def has_result_of_other_kind(kind: TaskKind[Any, Any], end: TaskEnd) -> bool:
    """Return whether `end` holds a result that work of this `kind` does not give."""
    foreign_fields = _RESULT_FIELDS.difference(_FIELDS_BY_KIND.get(kind, ("result",)))
    return any(getattr(end, name) is not None for name in foreign_fields)


def infer_label(end: TaskEnd) -> str:
    """Guess a task's metric label, such as ``build``, from its result if no job waits for it."""
    if end.pool == PREPARE_POOL:
        if end.training is not None:
            return "train"
        if end.compression is not None:
            return "compress" if end.compression.forms else "evaluate"
        return "quantise" if end.quantisation is not None else "inspect"
    if end.board_times is not None:
        return "measure"
    if end.times is not None:
        return "time"
    return "judge" if end.accuracy is not None else "build"
