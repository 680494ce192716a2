"""Prepares a compression request: reads its models and samples, and splits the samples
into sets.

The sets are `fitting` (training), `choosing` (validation) and `checking` (the held-out test set).
A student is a smaller network that learns to imitate the original. A "module" is the compiled model
together with any feature extraction and stream state. A model's `boundary` describes its inputs and
outputs, and a "head" is a tensor at which two networks are compared.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from math import ceil
from pathlib import Path

import numpy as np

from tinymlaas.contract.errors import UnsupportedModel, UsageError
from tinymlaas.contract.models.evaluation import EVERY_OUTPUT, Meaning, TaskName
from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.data.evaluate.anomalies import find_original_threshold
from tinymlaas.data.evaluate.evaluation import stack_outputs
from tinymlaas.data.evaluate.meanings import Context, infer_meanings, squeeze_inner
from tinymlaas.data.evaluate.mistakes import describe_chance_stop, warn_of_chance
from tinymlaas.data.evaluate.runs import UNKNOWN, predicted_class_indices
from tinymlaas.data.evaluate.scales import warn_of_other_scale
from tinymlaas.data.evaluate.truth import take_truth
from tinymlaas.data.samples import LoadResult
from tinymlaas.models.arrays import Array, take_rows
from tinymlaas.models.class_names import index_by_output
from tinymlaas.models.column_names import check_same_order
from tinymlaas.models.graph import Graph
from tinymlaas.models.static_shapes import ShapesInOrder
from tinymlaas.prepare.compression import running, source
from tinymlaas.prepare.compression.endings import copy_endings, find_ending
from tinymlaas.prepare.compression.judging import HeldOutSet
from tinymlaas.prepare.compression.network import Inputs, Network, OutputKind, from_graph, to_graph
from tinymlaas.prepare.compression.request import CompressionRequest
from tinymlaas.prepare.compression.source import SourceModel
from tinymlaas.prepare.compression.splitting import LabelledFile, SampleSplit, split_samples
from tinymlaas.prepare.quantise.network_inputs import CollectedInputs, RawSignals

_MAX_TRAINING_SAMPLE_BYTES = 1 << 28  # bytes of samples
# Labels are ignored if the accuracy is below this multiple of that of guessing.
_MIN_ACCURACY_OVER_CHANCE = 1.2
_MAX_THRESHOLD_SAMPLES = 1000
# What an output holds after each final operator, in the words of a note.
_ENDINGS = {
    "SOFTMAX": "probabilities",
    "LOGISTIC": "probabilities",
    "LOG_SOFTMAX": "logarithms of probabilities",
    "ARG_MAX": "a class",
}
# Bytes of the samples whose classes the original is asked for, and bounds on their number.
_CLASSIFIED_BYTES = 1 << 22
_MIN_CLASSIFIED_SAMPLES = 64
_MAX_CLASSIFIED = 8192


@dataclass(frozen=True)
class CompressionTask:
    """The loaded inputs of one compression: the original network, any student, and the sample sets.

    Attributes:
        original: The network to compress.
        student: The user's smaller network, if there is one.
        written: The model that defines the inputs and outputs of the compressed files.
        fitting: The training samples.
        choosing: The validation samples, by which variants are compared.
        checked: All samples of the file that `checking` selects from.
        checking: The held-out samples that measure the loss, with the original's outputs for them.
        notes: What the user should know about the models and the samples.
        is_float: Whether the original was not quantised already.
        meanings: What the model's outputs mean, by their positions.
        labels: The first output's label for each of the `fitting` samples, if labels are used.
        raw: The sensor's signals behind the `fitting` samples, if those are features.
    """

    original: Network
    student: Network | None
    written: SourceModel
    fitting: Inputs
    choosing: Inputs
    checked: Inputs
    checking: HeldOutSet
    notes: tuple[str, ...]
    is_float: bool
    meanings: Mapping[int, Meaning]
    labels: Array | None = None
    raw: RawSignals | None = None


@dataclass(frozen=True)
class _ModelAndSamples:
    """The model to compress, its calibration samples, any ``--data`` samples, and their split.

    Attributes:
        source_model: The user's model.
        own: The calibration samples.
        data: The samples of ``--data``, if there are any.
        parts: The split into training, validation and test sets.
        played: If the samples were fed through a module, the record of that for the test set's
            file.
        shown: The positions of the model's outputs that the module has too; the others are state.
        raw: The sensor's signals behind `own`, if those are features.
    """

    source_model: SourceModel
    own: LoadResult
    data: LoadResult | None
    parts: SampleSplit
    played: CollectedInputs | None
    shown: Sequence[int]
    raw: RawSignals | None

    @staticmethod
    def from_request(request: CompressionRequest, scratch: Path) -> _ModelAndSamples:
        """Read the request's model and sample files, and split the samples into sets."""
        shapes = request.shapes or {}
        name = request.calibration_name
        source_model = source.read(
            request.model, request.model_name, shapes, request.signature, scratch
        )
        source_model.model.boundary = source_model.model.boundary.with_classes(request.classes)
        visible_outputs: Sequence[int] = range(len(source_model.model.boundary.outputs))
        played = raw = None
        if request.module is None:
            read = partial(source_model.load_samples, sensor=request.sensor)
            calibration_samples = read(request.calibration, name)
            data = (
                None
                if request.data is None
                else read(request.data, request.data_name, is_test=True)
            )
            check_same_order(
                data.columns if data else (), calibration_samples.columns, request.data_name, name
            )
        else:
            # Without a target, so that all tasks of a job compute the same features.
            module = request.module.with_features(request.features).summary
            calibration_samples, data, played, raw = _replay_sample_files(
                source_model, request, module
            )
            visible_outputs = module.stream.shown if module.stream else visible_outputs

        def file(loaded: LoadResult, name: str) -> LabelledFile:
            # The overlap is the number of windows that contain each reading.
            overlap = played.overlap if played and loaded is played.loaded else 1
            overlap = max(overlap, ceil(loaded.overlap))
            classes = _sample_classes(source_model, loaded, visible_outputs[0], request)
            return LabelledFile(
                loaded.inputs, name, classes, overlap, loaded.groups, loaded.group_names
            )

        parts = split_samples(
            file(calibration_samples, name), file(data, request.data_name) if data else None
        )
        return _ModelAndSamples(
            source_model=source_model,
            own=calibration_samples,
            data=data,
            parts=parts,
            played=played,
            shown=visible_outputs,
            raw=raw,
        )

    @property
    def evaluation_samples(self) -> LoadResult:
        return self.data or self.own

    def test_set(
        self, request: CompressionRequest, graph: Graph | None, *, refuses_chance: bool = False
    ) -> tuple[HeldOutSet, tuple[str, ...]]:
        """Run the original on the checking samples, and infer what its outputs mean.

        Raises:
            UsageError: with `refuses_chance`, if the original only guesses their labels.
        """
        source_model = self.source_model
        data = self.data
        evaluation_samples = self.evaluation_samples
        parts = self.parts
        name = request.data_name if data else request.calibration_name
        results = source_model.run_on_samples(
            graph, evaluation_samples.inputs, parts.checking, name
        )
        outputs = [source_model.model.boundary.outputs[position] for position in self.shown]
        context = Context(
            outputs=[spec.name for spec in outputs],
            stated=request.criteria.meanings,
            labels=None
            if evaluation_samples.labels is None
            else evaluation_samples.labels[parts.checking],
            labelled_output=evaluation_samples.output,
            classes=index_by_output(
                source_model.model.boundary.classes, outputs[evaluation_samples.output]
            ),
            signal=evaluation_samples.inputs[0][parts.checking],
            overlap=parts.overlap,
            truth=take_truth(evaluation_samples.truth, parts.checking),
            head=source_model.model.boundary.head,
            box_layout=source_model.model.boundary.fit_heads(request.criteria.heads),
            graph_facts=source_model.model.boundary.graph_facts,
            groups=take_rows(evaluation_samples.groups, parts.checking),
        )
        checking = HeldOutSet(
            of_data=data is not None,
            indices=self.played.calls[parts.checking] if self.played else parts.checking,
            expected=[results[position] for position in self.shown],
            context=context,
            spec=outputs[evaluation_samples.output],
        )
        checking = _infer_output_meanings(checking, context)
        if any(
            output_meaning.meaning is Meaning.RECONSTRUCTION for output_meaning in checking.meanings
        ):
            threshold = self._find_anomaly_threshold(request, graph, checking)
            context = replace(context, original_threshold=threshold)
            checking = replace(checking, context=context)
        notes = (
            *source_model.notes,
            *self.own.remarks,
            *(data.remarks if data else ()),
            *parts.notes,
        )
        if data is not None:
            notes += tuple(
                warn_of_other_scale(self.own.inputs[0][:, None], data.inputs[0][:, None])
            )
        evaluation = checking.original_loss.evaluation
        if refuses_chance and evaluation and (stop := describe_chance_stop(evaluation)):
            raise UsageError(stop)
        if _is_at_chance_level(checking):
            notes += (f"the labels in {name} were not used: the model does no better than chance",)
            checking = _infer_output_meanings(checking, replace(context, labels=None, truth=None))
        if checking.original_loss.accuracy is not None and len(outputs) > 1:
            output = outputs[evaluation_samples.output].name
            notes += (f"the loss is that of the labelled output {output!r}, and of no other",)
        return checking, notes

    def _find_anomaly_threshold(
        self, request: CompressionRequest, graph: Graph | None, checking: HeldOutSet
    ) -> float | None:
        """Return the original's threshold on the training samples, as firmware would set it."""
        calibration_samples = self.own
        rows = self.parts.fitting[:_MAX_THRESHOLD_SAMPLES]
        results = self.source_model.run_on_samples(
            graph, calibration_samples.inputs, rows, request.calibration_name
        )
        labels = None if calibration_samples.labels is None else calibration_samples.labels[rows]
        context = Context(
            checking.context.outputs, labels=labels, signal=calibration_samples.inputs[0][rows]
        )
        outputs = [results[position] for position in self.shown]
        return find_original_threshold(outputs, context, checking.meanings)


def _sample_classes(
    source_model: SourceModel, loaded: LoadResult, output: int, request: CompressionRequest
) -> Array:
    """Return a class number for each sample, from its label or else from the model's prediction.

    Of a large file only a part is run. If the model is no classifier, all are of one class.
    """
    if loaded.labels is not None:
        return np.unique(loaded.labels, return_inverse=True)[1]
    count = len(loaded.inputs[0])
    size = sum(x[0].nbytes for x in loaded.inputs)
    max_count = min(
        max(_CLASSIFIED_BYTES // max(size, 1), _MIN_CLASSIFIED_SAMPLES), _MAX_CLASSIFIED
    )
    sample_indices = np.arange(0, count, -(-count // max_count))
    sample_classes = np.full(count, UNKNOWN)
    name = source_model.model.boundary.outputs[output].name
    if source_model.model.boundary.outputs[output].size > _MAX_CLASSIFIED:
        return np.zeros(count, int)
    samples = source.list_samples(loaded.inputs, sample_indices.tolist())
    (values,) = stack_outputs([[source_model.run(sample)[output]] for sample in samples])
    stated_meanings = {
        key: meaning
        for key, meaning in request.criteria.meanings.items()
        if key in (name, EVERY_OUTPUT)
    }
    if stated_meanings.get(EVERY_OUTPUT) is Meaning.RECONSTRUCTION:  # which may be another output
        return np.zeros(count, int)
    signal = loaded.inputs[0][sample_indices]
    classes = source_model.model.boundary.classes
    (output_meaning,) = infer_meanings(
        [values], Context([name], stated_meanings, classes=classes, signal=signal)
    )
    sample_classes[sample_indices] = predicted_class_indices(values, output_meaning.meaning)
    return sample_classes


def _infer_output_meanings(checking: HeldOutSet, context: Context) -> HeldOutSet:
    """Return the held-out samples with `context`, and the output meanings inferred from it."""
    meanings = infer_meanings(checking.expected, context)
    if all(output_meaning.meaning is not Meaning.RECONSTRUCTION for output_meaning in meanings):
        context = replace(context, signal=None)  # it is large, and nothing else needs it
    return replace(checking, context=context, meanings=meanings)


def _is_at_chance_level(checking: HeldOutSet) -> bool:
    """Return whether the model's accuracy is at chance level, so the labels seem not to be
    its own.
    """
    if checking.context.truth is not None:
        return any(warn_of_chance(checking.original_loss.evaluation))
    accuracy = checking.original_loss.accuracy
    labels = checking.context.labels
    if accuracy is None or labels is None:
        return False
    return accuracy < _MIN_ACCURACY_OVER_CHANCE / max(len(np.unique(labels)), 2)


def _replay_sample_files(
    source_model: SourceModel, request: CompressionRequest, module: ModelSummary
) -> tuple[LoadResult, LoadResult | None, CollectedInputs, RawSignals | None]:
    """Feed the sample files through the streaming or feature-extracting module.

    Returns the calibration samples, the ``--data`` samples, the record of how the evaluated ones
    were fed, and the signals behind the calibration samples.

    The module is run on the judged samples, so only the others may be the network's own inputs.

    Raises:
        UsageError: a file does not go with the module.
    """
    # Neighbouring windows of one recording are nearly the same, so it is parted in stretches.
    if request.data is None or request.data == request.calibration:
        try:
            replay = source_model.replay(
                request.calibration, request.calibration_name, module, request.sensor, keep_raw=True
            )
        except UsageError as error:
            advice = "the loss is measured with the module, so --data must hold the module's inputs"
            raise UsageError(*error.reasons, advice) from None
        return replay.loaded, None, replay, replay.raw
    replay = source_model.replay(
        request.data, request.data_name, module, request.sensor, is_test=True
    )
    try:
        calibration_replay = source_model.replay(
            request.calibration, request.calibration_name, module, request.sensor, keep_raw=True
        )
    except UsageError as as_played:
        try:
            loaded = source_model.load_samples(
                request.calibration, request.calibration_name, request.features, request.sensor
            )
        except UsageError:
            raise as_played from None
        return loaded, replay.loaded, replay, None
    return calibration_replay.loaded, replay.loaded, replay, calibration_replay.raw


def load_task(
    request: CompressionRequest, scratch: Path, *, is_to_quantise: bool = True
) -> CompressionTask:
    """Load the models and samples of a compression request; `scratch` is a folder for unpacking.

    Raises:
        Rejection: a model or the samples are not accepted, or do not go together; or a float model
            `is_to_quantise` on samples on which it is at chance.
    """
    loaded = _ModelAndSamples.from_request(request, scratch)
    source_model = loaded.source_model
    calibration_samples = loaded.own
    parts = loaded.parts
    max_count = max(
        _MAX_TRAINING_SAMPLE_BYTES // max(sum(x[0].nbytes for x in calibration_samples.inputs), 1),
        64,
    )
    fitting = running.take_rows(calibration_samples.inputs, rows := parts.fitting[:max_count])
    graph = source_model.quantisable_graph(fitting)
    refuses_chance = is_to_quantise and source_model.integer is None
    refuses_chance &= not request.criteria.accept_loss
    checking, notes = loaded.test_set(request, graph, refuses_chance=refuses_chance)
    # Build the networks. An output of logits is compared by its classes, and not by its values.
    logits, guessed = _find_logit_outputs(checking, loaded.shown)
    student = None
    written = source_model
    if request.student is not None:
        student_model = _read_student(request.student, source_model, request, scratch / "student")
        written = student_model if request.keeps_interface else source_model
        student_graph = student_model.quantisable_graph(fitting)
        heads = from_graph(student_graph).heads
        logits |= {
            position for position, head in enumerate(heads) if head.kind is OutputKind.CLASSES
        }
        student = from_graph(student_graph, logits=logits, guessed=guessed)
    state = [position for position in range(len(graph.outputs)) if position not in loaded.shown]
    original = from_graph(graph, logits=logits, guessed=guessed, state=state)
    if student is not None:
        if not request.keeps_interface:
            # Give the student the original's final operators, such as a softmax.
            finished_graph = to_graph(copy_endings(original, student))[0]
            student = from_graph(finished_graph, logits=logits, guessed=guessed)
        student = replace(student, is_student=True)
        notes += tuple(_warn_of_other_endings(original, student, source_model, request))
    choosing = running.take_rows(calibration_samples.inputs, parts.choosing)
    meanings = {
        position: output_meaning.meaning
        for position, output_meaning in zip(loaded.shown, checking.meanings, strict=True)
    }
    # Where the loss is the difference from the original, correcting the original would add to it.
    has_useful_labels = (
        checking.original_loss.accuracy is not None
        and loaded.shown[calibration_samples.output] == 0
    )
    labels = (
        calibration_samples.labels[rows]
        if has_useful_labels and calibration_samples.labels is not None
        else None
    )
    return CompressionTask(
        original=original,
        student=student,
        written=written,
        fitting=fitting,
        choosing=choosing,
        checked=loaded.evaluation_samples.inputs,
        checking=checking,
        notes=notes,
        is_float=source_model.integer is None,
        meanings=meanings,
        labels=labels,
        raw=loaded.raw and loaded.raw.take(rows),
    )


def _read_student(
    data: bytes, original: SourceModel, request: CompressionRequest, folder: Path
) -> SourceModel:
    """Read the user's student, whose inputs get the original's shapes if ``--shape`` set those.

    Raises:
        Rejection: it is not accepted, or has other inputs or outputs than `original`.
    """
    folder.mkdir(exist_ok=True)
    name = request.student_name
    original_boundary = original.model.boundary
    shapes = ShapesInOrder(
        {spec.name: spec.shape for spec in original_boundary.inputs if request.shapes}
    )
    try:
        student = source.read(data, name, shapes, None, folder)
    except UsageError as error:
        raise UsageError(*(f"the student {name}: {reason}" for reason in error.reasons)) from None
    _check_student_interface(original, student, request)
    if request.keeps_interface:
        student.model.boundary = student.model.boundary.with_classes(original_boundary.classes)
    return student


def load_test_set(request: CompressionRequest, scratch: Path) -> tuple[HeldOutSet, tuple[str, ...]]:
    """Return a request's held-out samples and notes, even if the model cannot be quantised."""
    try:
        task = load_task(request, scratch, is_to_quantise=False)
    except UnsupportedModel:  # its float module may meet the limits
        (scratch / "float").mkdir(exist_ok=True)
        return _ModelAndSamples.from_request(request, scratch / "float").test_set(request, None)
    return task.checking, task.notes


def _find_logit_outputs(
    checking: HeldOutSet, visible_outputs: Sequence[int]
) -> tuple[set[int], list[int]]:
    """Return the positions of the outputs that are logits, and of those only guessed to be logits.

    The evaluation judges a guess both by its classes and by its error, so both have to be kept.
    """
    logits = set[int]()
    guessed = list[int]()
    for position, (model_position, output_meaning) in enumerate(
        zip(visible_outputs, checking.meanings, strict=True)
    ):
        is_on_last_axis = output_meaning.axis in (
            None,
            squeeze_inner(checking.expected[position]).ndim - 1,
        )
        is_map = output_meaning.task is TaskName.SEGMENTATION and output_meaning.axis is not None
        if (
            output_meaning.meaning is Meaning.LOGITS
            and is_on_last_axis
            and (is_map or output_meaning.task is TaskName.MULTI_CLASS)
        ):
            logits.add(model_position)
            if not output_meaning.stated and checking.context.labels_of(position) is None:
                guessed.append(model_position)
    return logits, guessed


def _warn_of_other_endings(
    original: Network, student: Network, source_model: SourceModel, request: CompressionRequest
) -> Iterator[str]:
    """Yield a note for each output that only one of two networks turns into probabilities.

    Only logits are compared, so neither training nor the loss shows the difference.
    """

    def describe_ending(network: Network, position: int) -> str:
        last = reversed(find_ending(network, position).functions)
        return next((_ENDINGS[name] for name in last if name in _ENDINGS), "logits")

    for output_index, spec in enumerate(source_model.model.boundary.outputs):
        if original.heads[output_index].kind is student.heads[output_index].kind is OutputKind.REAL:
            continue
        if (want := describe_ending(original, output_index)) != (
            have := describe_ending(student, output_index)
        ):
            yield (
                f"output {spec.name!r} now has {have}, where {request.model_name} gives {want}: "
                f"end {request.student_name} as that model ends, or adapt the code that reads it"
            )


def _check_student_interface(
    teacher: SourceModel, student: SourceModel, request: CompressionRequest
) -> None:
    """Raise UsageError unless both models' inputs and outputs have equal shapes and types."""

    def written(specs: tuple[TensorSpec, ...]) -> str:
        return ", ".join(f"{spec.dtype} {'×'.join(map(str, spec.shape))}" for spec in specs)

    teacher_boundary = teacher.model.boundary
    student_boundary = student.model.boundary
    sides = (
        ("inputs", teacher_boundary.inputs, student_boundary.inputs),
        ("outputs", teacher_boundary.outputs, student_boundary.outputs),
    )
    for side, want, have in sides:
        if written(want) != written(have):
            raise UsageError(
                f"{request.student_name}: its {side} are {written(have)}, and those of "
                f"{request.model_name} {written(want)}. A student needs the same shapes and types "
                "as the model that it learns from"
            )
