"""Opens a request: reads its models and samples, parts these, and says how forms will be judged."""

from __future__ import annotations

from dataclasses import dataclass, replace
from pathlib import Path

import numpy as np

from tinymlaas.compression import judging, running, source
from tinymlaas.compression.judging import Checking
from tinymlaas.compression.network import Inputs, Kind, Network, from_graph
from tinymlaas.compression.request import Request
from tinymlaas.compression.source import Source
from tinymlaas.compression.splitting import split
from tinymlaas.contract.compression import Measure
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.tensors import TensorSpec

_MOST_FITTING = 1 << 28  # bytes of samples
_ABOVE_CHANCE = 1.2


@dataclass(frozen=True)
class Task:
    """The `original`, and the `student` if there is one; `written` has the ends that forms get.

    `checked` has all samples of the file that `checking` names some of.
    """

    original: Network
    student: Network | None
    written: Source
    fitting: Inputs
    choosing: Inputs
    checked: Inputs
    checking: Checking
    notes: tuple[str, ...]


def opened(request: Request, scratch: Path) -> Task:
    """Return the task of `request`; `scratch` is a folder to unpack models in.

    Raises:
        Rejection: a model or the samples are not accepted, or do not go together.
    """
    shapes = request.shapes or {}
    given = source.read(request.model, request.model_name, shapes, request.signature, scratch)
    own = given.samples(request.calibration, request.calibration_name)
    data = None if request.data is None else given.samples(request.data, request.data_name)
    others = data.inputs if data else None
    parts = split(own.inputs, request.calibration_name, others, request.data_name)
    most = max(_MOST_FITTING // max(sum(x[0].nbytes for x in own.inputs), 1), 64)
    fitting, judged = running.take(own.inputs, parts.fitting[:most]), data or own
    graph, name = given.graph(fitting), request.data_name if data else request.calibration_name
    checking = Checking(
        data is not None,
        parts.checking,
        None if judged.labels is None else judged.labels[parts.checking],
        given.results(graph, judged.inputs, parts.checking, name),
        Measure.ACCURACY,
        judged.output,
        given.model.boundary.outputs[judged.output],
    )
    notes = [*given.notes, *own.remarks, *(data.remarks if data else ()), *parts.notes]
    if checking.labels is not None and not _of_classes(checking):
        notes.append(f"the labels in {name} were not used: the model does no better than chance")
        checking = replace(checking, labels=None)
    classifier, student, written = checking.labels is not None, None, given
    if request.student is not None:
        (scratch / "student").mkdir(exist_ok=True)
        written = source.read(request.student, request.student_name, {}, None, scratch / "student")
        _refuse_other_ends(given, written, request)
        small = written.graph(fitting)
        classifier |= any(h.kind is Kind.CLASSES for h in from_graph(small, classifier=False).heads)
        student = from_graph(small, classifier=classifier)
    original = from_graph(graph, classifier=classifier)
    if checking.labels is None:
        real = any(head.kind is Kind.REAL for head in original.heads)
        checking = replace(checking, measure=Measure.ERROR if real else Measure.DISAGREEMENT)
    choosing = running.take(own.inputs, parts.choosing)
    return Task(
        original, student, written, fitting, choosing, judged.inputs, checking, tuple(notes)
    )


def _of_classes(checking: Checking) -> bool:
    """Return whether the labels are the model's classes; an autoencoder's may mark anomalies."""
    assert checking.labels is not None and checking.spec is not None  # noqa: S101, PT018
    classes = max(len(np.unique(checking.labels)), 2)
    return bool(judging.right(checking, checking.expected).mean() >= _ABOVE_CHANCE / classes)


def _refuse_other_ends(teacher: Source, student: Source, request: Request) -> None:
    def written(specs: tuple[TensorSpec, ...]) -> str:
        return ", ".join(f"{spec.dtype} {'×'.join(map(str, spec.shape))}" for spec in specs)

    theirs, ours = teacher.model.boundary, student.model.boundary
    sides = ("inputs", theirs.inputs, ours.inputs), ("outputs", theirs.outputs, ours.outputs)
    for side, want, have in sides:
        if written(want) != written(have):
            raise UsageError(
                f"{request.student_name}: its {side} are {written(have)}, and those of "
                f"{request.model_name} {written(want)}; a student needs the same"
            )
