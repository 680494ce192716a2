"""Compares a quantised model with its float original, and advises on what to do about a loss.

*Damage* is a loss beyond the default limits of `evaluate.limits`. To *play* is to feed a model all
samples in order. A model's `boundary` describes its inputs and outputs.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace

import numpy as np

from tinymlaas.contract.front_ends.features import GivenFeatures
from tinymlaas.contract.front_ends.sensor import Sensor
from tinymlaas.contract.models.evaluation import (
    Criteria,
    Evaluation,
    Meaning,
    OutputMeaning,
    TaskName,
)
from tinymlaas.contract.models.left_out import LeftOut
from tinymlaas.contract.results.quantisation import Activations
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.data.evaluate import limits, text
from tinymlaas.data.evaluate.anomalies import find_original_threshold
from tinymlaas.data.evaluate.classes import estimate_accuracy_loss
from tinymlaas.data.evaluate.evaluation import evaluate
from tinymlaas.data.evaluate.meanings import Context, infer_meanings, squeeze_inner
from tinymlaas.data.evaluate.runs import with_estimated_overlap
from tinymlaas.data.evaluate.tasks import TASKS
from tinymlaas.data.evaluate.truth import take_truth
from tinymlaas.data.samples import MAX_OUT_BYTES, ModelTensors, Samples, load_as_features
from tinymlaas.data.user_files.excerpts import Excerpt, ExcerptReader
from tinymlaas.models.arrays import Array, Run, take_rows
from tinymlaas.models.quantising import quantised, to_real_values
from tinymlaas.prepare.quantise.deviation import run_each
from tinymlaas.prepare.quantise.playback import Playback
from tinymlaas.prepare.quantise.source_model import FloatModel, ModelInterface

MAX_SAMPLES = 100_000
"""With so many, the interval of an accuracy is narrower than a third of a point."""
_MAX_OUTPUT_VALUES = 1 << 23  # of all samples' outputs; the metrics make several copies in float64
_MAX_PLAYED_WORK = 1e10  # multiply-accumulates for one pass over a recording; see `Playback.work`
_MIN_SAMPLES = 16
# A likely loss of accuracy is reported only if it amounts to at least this many samples.
_MIN_LIKELY_LOST = 2

Outputs = Sequence[Sequence[Array]]
"""A sequence for each sample, with an array for each output."""


@dataclass(frozen=True)
class Evaluator:
    """Evaluates a quantised model's outputs against the float model's on the same `samples`.

    `taken` selects the `samples` among those given, since large outputs do not all fit in memory.
    For a model with state they are calls of a `playback`, and the state is no output.
    """

    samples: Sequence[Sequence[Array]]
    taken: slice
    # The float model's results: an array for each output, with a row for each sample.
    original: list[Array]
    # What the metrics need besides outputs, such as labels and class names.
    context: Context
    # What each output is taken to be, such as probabilities or logits.
    meanings: tuple[OutputMeaning, ...]
    criteria: Criteria
    playback: Playback | None = None
    left_out: LeftOut | None = None

    @staticmethod
    def from_float_model(
        model: FloatModel, dataset: Samples, criteria: Criteria, expected: Outputs | None = None
    ) -> Evaluator:
        """Build an evaluator by running the float `model` on the samples, unless `expected` is
        given.

        Raises:
            UsageError: a meaning in `criteria` does not suit the model's outputs.
        """
        step = _choose_step(len(dataset.samples), model.boundary.outputs)
        rows = slice(None, None, step)
        results = run_each(dataset.samples[rows], model.run) if expected is None else expected[rows]
        return Evaluator._from_outputs(model.boundary, dataset, step, results, criteria)

    @staticmethod
    def from_playback(model: FloatModel, playback: Playback, criteria: Criteria) -> Evaluator:
        """Build an evaluator by playing a recording, or a part of a long one, to the float `model`.

        Raises:
            UsageError: a meaning in `criteria` does not suit the model's outputs.
        """
        stream = playback.stream
        model_boundary = model.boundary
        # Only the inputs and outputs that are not state are evaluated.
        boundary = replace(
            model_boundary,
            inputs=tuple(map(stream.module_input, stream.input_positions)),
            outputs=tuple(model_boundary.outputs[number] for number in stream.shown),
        )
        states = {model_boundary.outputs[computed].name for _, computed in stream.state}
        meanings = {
            name: meaning for name, meaning in criteria.meanings.items() if name not in states
        }
        criteria = criteria.model_copy(update={"meanings": meanings})
        playback, rows = playback.shorten(min(_MAX_PLAYED_WORK, MAX_SAMPLES * playback.work))
        step = _choose_step(len(rows), boundary.outputs)
        playback = playback.select(np.arange(0, len(rows), step))
        results = playback.play(model.run)
        evaluator = Evaluator._from_outputs(boundary, playback.judged, 1, results, criteria)
        return replace(evaluator, playback=playback)

    @staticmethod
    def _from_outputs(
        boundary: ModelInterface, dataset: Samples, step: int, results: Outputs, criteria: Criteria
    ) -> Evaluator:
        """Build an evaluator from the float model's `results` for every `step`th sample."""
        rows = slice(None, None, step)
        samples = dataset.samples[rows]
        original = [np.stack(output) for output in zip(*results, strict=True)]
        # An output as large as the input may be an autoencoder's, which is compared with the input.
        may_reconstruct = any(spec.size == boundary.inputs[0].size for spec in boundary.outputs)
        context = Context(
            outputs=[spec.name for spec in boundary.outputs],
            stated=criteria.meanings,
            labels=None if dataset.labels is None else dataset.labels[rows],
            labelled_output=dataset.output,
            classes=_model_tensors(boundary).class_names(dataset.output),
            signal=np.stack([sample[0] for sample in samples]) if may_reconstruct else None,
            overlap=max(dataset.overlap / step, 1.0),
            truth=take_truth(dataset.truth, rows),
            head=boundary.head,
            box_layout=boundary.fit_heads(criteria.heads),
            graph_facts=boundary.graph_facts,
            groups=take_rows(dataset.groups, rows),
        )
        meanings = infer_meanings(original, context)
        context = with_estimated_overlap(context, samples)
        return Evaluator(
            samples, rows, original, context, meanings, criteria, left_out=dataset.left_out or None
        )

    def play(self, run: Run) -> list[list[Array]]:
        """Return the outputs of a model on `samples`, with its own state fed back if it has any."""
        return run_each(self.samples, run) if self.playback is None else self.playback.play(run)

    def __call__(self, outputs: Outputs) -> Evaluation:
        """Return the evaluation of a model with these real-valued `outputs` on `samples`."""
        arrays = [
            np.array(output, original_output.dtype)
            for output, original_output in zip(
                zip(*outputs, strict=True), self.original, strict=True
            )
        ]
        evaluation = evaluate(
            self.original, arrays, self.context, self.criteria.limits, self.meanings
        )
        return evaluation.model_copy(
            update={"with_state": self.playback is not None, "left_out": self.left_out}
        )

    def with_threshold_of(self, calibration: Evaluator) -> Evaluator:
        """Return this evaluator with the anomaly threshold that the `calibration` samples set."""
        threshold = find_original_threshold(
            calibration.original, calibration.context, self.meanings
        )
        return replace(self, context=replace(self.context, original_threshold=threshold))

    def find_likely_loss(self, outputs: Outputs) -> float | None:
        """Return the accuracy that a classifier probably loses, if that much would be damage.

        Without labels, disagreement proves only a far larger loss.
        """
        for index, output_meaning in enumerate(self.meanings):
            expected = squeeze_inner(self.original[index])
            if output_meaning.meaning is Meaning.PROBABILITIES and expected.ndim == 2:
                actual = np.reshape([sample[index] for sample in outputs], expected.shape)
                loss = estimate_accuracy_loss(expected, actual, self.context.dependence)
                if (
                    loss.value * len(expected) >= _MIN_LIKELY_LOST
                    and loss.value > TASKS[TaskName.MULTI_CLASS].with_truth.mean
                ):
                    return loss.value
        return None


def _choose_step(count: int, outputs: Sequence[TensorSpec]) -> int:
    """Return n, so that the `outputs` of every nth of `count` samples fit in memory."""
    size = max(sum(spec.size for spec in outputs), 1)
    return -(-count // max(_MAX_OUTPUT_VALUES // size, _MIN_SAMPLES))


def load_data(
    file: Excerpt,
    name: str,
    boundary: ModelInterface,
    features: GivenFeatures | None,
    sensor: Sensor | None = None,
) -> Samples:
    """Read the evaluation samples of ``--data``, labelled or not, up to the limit on their number.

    Raises:
        UsageError: see `samples.load`.
    """
    size = max(sum(spec.nbytes for spec in boundary.inputs), 1)
    max_samples = max(min(MAX_SAMPLES, MAX_OUT_BYTES // size), 1)
    tensors = replace(_model_tensors(boundary, sensor), is_test=True)
    return load_as_features(ExcerptReader(file), name, tensors, features, max_samples).to_samples()


def _model_tensors(boundary: ModelInterface, sensor: Sensor | None = None) -> ModelTensors:
    return ModelTensors.of(
        boundary.inputs, boundary.outputs, boundary.classes, sensor=sensor, columns=boundary.columns
    )


def damage_warnings(
    model: FloatModel,
    evaluator: Evaluator,
    evaluation: Evaluation,
    inputs: Sequence[TensorSpec],
    activations: Activations | None,
    *,
    only_on_data: bool,
    other_scale: bool = False,
) -> Iterator[str]:
    """Yield a warning with the likely cause and the next step, if quantising has done damage.

    `evaluation` and `inputs` belong to the integer model. `only_on_data` is true if the damage
    shows on ``--data``, while this model or its mixed-precision form passes on the calibration.
    `other_scale` is true if the two sets of samples differ in their scale.
    `activations` is None if only the weights were quantised.
    """
    if not (broken := limits.check_default_limits(evaluation).broken):
        return
    if activations is None:
        yield (
            f"int8 weights damage the model: {text.headline(broken)}. If its inputs differ much "
            "in size, standardise them before they reach the model; otherwise keep it in float"
        )
        return
    playback = evaluator.playback

    def harms(change: Callable[[Array, TensorSpec], Array]) -> bool:
        """Return whether applying `change` to the inputs is enough to damage the float model."""

        def run(sample: Sequence[Array]) -> list[Array]:
            changed = list(sample)
            for position in playback.stream.input_positions if playback else range(len(inputs)):
                changed[position] = np.asarray(
                    change(sample[position], inputs[position]), sample[position].dtype
                )
            return model.run(changed)

        return bool(limits.check_default_limits(evaluator(evaluator.play(run))).broken)

    # Find the cause by giving the float model clipped inputs, and then rounded ones.
    advice = "Calibrate with more typical samples and no outliers"
    if other_scale:
        advice = "The cause is that the calibration samples have another scale: correct that"
    elif only_on_data and harms(_clip_to_quantised_range):
        advice = (
            "The cause is that inputs beyond the range of the calibration are clipped: calibrate "
            "with samples that cover the whole range"
        )
    elif harms(lambda x, spec: to_real_values(quantised(x, spec), spec)):
        advice = (
            "The cause is the rounding of the inputs, as all values of an input share one scale: "
            "standardise them before they reach the model"
        )
    elif playback is not None:
        advice = "The cause is that rounding errors add up in its state: keep the model in float"
    elif only_on_data:
        advice = (
            "The calibration lacks kinds of samples that --data has: add some, including rare "
            "classes and anomalies"
        )
    wider = ", or try --activations int16x8" if activations is Activations.INT8 else ""
    yield f"quantising to {activations} damages the model: {text.headline(broken)}. {advice}{wider}"


def _clip_to_quantised_range(values: Array, spec: TensorSpec) -> Array:
    """Return real `values` limited to what a quantised tensor can hold, but not rounded."""
    if spec.quantization is None:
        return values
    limits = np.iinfo(quantised(values, spec).dtype)
    low, high = (
        to_real_values(np.full(values.shape, end), spec) for end in (limits.min, limits.max)
    )
    return np.clip(values, low, high)
