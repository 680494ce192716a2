"""Reads calibration samples, and checks them for values that would spoil the statistics."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

from tinymlaas.contract.front_ends.features import GivenFeatures
from tinymlaas.contract.front_ends.sensor import Sensor
from tinymlaas.contract.front_ends.stream import StreamRequest
from tinymlaas.contract.models.evaluation import Meaning
from tinymlaas.contract.module.input_columns import InputColumn
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.data.evaluate.classes import predicted_classes
from tinymlaas.data.evaluate.evaluation import stack_outputs
from tinymlaas.data.evaluate.meanings import Context, infer_meanings, squeeze_inner
from tinymlaas.data.evaluate.truth import take_truth
from tinymlaas.data.samples import (
    MAX_OUT_BYTES,
    LoadResult,
    ModelTensors,
    Samples,
    load_as_features,
)
from tinymlaas.data.user_files.excerpts import Excerpt, ExcerptReader
from tinymlaas.models.arrays import Array, Run, take_rows
from tinymlaas.models.stratified_rows import stratified_rows
from tinymlaas.prepare.quantise.deviation import Outputs
from tinymlaas.prepare.quantise.glitches import find_outlier_samples
from tinymlaas.prepare.quantise.playback import Playback

MAX_SAMPLES = 1000
"""More samples hardly change the ranges, but each one costs two inferences."""


@dataclass(frozen=True)
class CalibrationSet:
    """The calibration samples for quantisation, each with one array per input, and warnings on
    them.

    `file_indices` are the samples' indices in their file.
    """

    samples: Samples
    warnings: tuple[str, ...]
    file_indices: tuple[int, ...]

    @property
    def labels(self) -> Array | None:
        """The class label of each calibration sample, or None if they are unlabelled."""
        return self.samples.labels

    def without_glitches(
        self, outputs: Outputs, names: Sequence[str]
    ) -> tuple[CalibrationSet, Outputs]:
        """Remove extreme outliers from the calibration samples and from the float model's
        `outputs`.

        `names` are the outputs' names. See `find_outlier_samples` for what counts as an outlier.
        """
        classes = _predicted_classes(outputs, names) if self.labels is None else self.labels
        if not (outliers := find_outlier_samples(self.samples.samples, classes)):
            return self, outputs
        good_rows = [row for row in range(len(outputs)) if row not in outliers]
        labels = None if self.labels is None else self.labels[good_rows]
        samples = [self.samples.samples[row] for row in good_rows]
        numbers = ", ".join(str(self.file_indices[row]) for row in outliers)
        which = f"sample {numbers} has" if len(outliers) == 1 else f"samples {numbers} have"
        warning = (
            f"calibration {which} values far beyond those of all others. These were taken for "
            "glitches and left out; the module will clip such values. If they are real, give more "
            "such samples"
        )
        calibration = CalibrationSet(
            replace(
                self.samples,
                samples=samples,
                labels=labels,
                truth=take_truth(self.samples.truth, good_rows),
                groups=take_rows(self.samples.groups, good_rows),
            ),
            (*self.warnings, warning),
            tuple(self.file_indices[row] for row in good_rows),
        )
        return calibration, [outputs[row] for row in good_rows]


def _predicted_classes(outputs: Outputs, names: Sequence[str]) -> Array | None:
    """Return the class that the model gives each sample, if it is a classifier."""
    arrays = stack_outputs(outputs)
    for values, output in zip(
        map(squeeze_inner, arrays), infer_meanings(arrays, Context(names)), strict=True
    ):
        one_number = output.meaning in (Meaning.CLASS, Meaning.SCORE) and values.ndim == 1
        one_row = output.meaning in (Meaning.PROBABILITIES, Meaning.LOGITS) and values.ndim == 2
        if one_number or one_row:
            return predicted_classes(values, output.meaning)[:, 0]
    return None


def load_calibration(
    file: bytes | ExcerptReader,
    name: str,
    inputs: Sequence[TensorSpec],
    *outputs: TensorSpec,
    classes: Sequence[str] = (),
    features: GivenFeatures | None = None,
    stream: StreamRequest | None = None,
    sensor: Sensor | None = None,
    columns: Sequence[InputColumn] = (),
) -> CalibrationSet:
    """Read at most `MAX_SAMPLES` samples from all over `file`; `name` is for error messages.

    With `features` they may be a sensor's samples, and for a `stream` a recording.

    Raises:
        UsageError: see `samples.load`.
    """
    opened = ExcerptReader(Excerpt.whole(file)) if isinstance(file, bytes) else file
    tensors = ModelTensors.of(inputs, outputs, classes, sensor=sensor, columns=columns)
    return _to_calibration(
        load_as_features(opened, name, tensors, features, MAX_SAMPLES, stream), inputs
    )


def from_recording(playback: Playback, name: str, run: Run) -> CalibrationSet:
    """Return calibration samples from all over a recording, with the state that `run` computes."""
    inputs = playback.stream.inputs
    # The most samples that fit the size limit. They are picked among the calls that are evaluated.
    max_samples_in_memory = max(MAX_OUT_BYTES // sum(spec.nbytes for spec in inputs), 1)
    rows = stratified_rows(
        len(playback.calls), min(MAX_SAMPLES, max_samples_in_memory), playback.judged.labels
    )
    samples = playback.select(rows).collect_inputs(run)
    remark = (
        f"{name}: was played as one recording with the model's state fed back, and {len(rows):,} "
        "of its calls were used for calibration"
    )
    warnings = (*samples.remarks, remark, *_warnings(samples, inputs))
    return CalibrationSet(samples, warnings, tuple(playback.calls[rows].tolist()))


def _to_calibration(loaded: LoadResult, inputs: Sequence[TensorSpec]) -> CalibrationSet:
    samples = loaded.to_samples()
    file_indices = (
        range(len(samples.samples)) if loaded.file_indices is None else loaded.file_indices.tolist()
    )
    return CalibrationSet(
        samples, (*samples.remarks, *_warnings(samples, inputs)), tuple(file_indices)
    )


def _warnings(samples: Samples, inputs: Sequence[TensorSpec]) -> list[str]:
    """Return warnings if there is only one sample, or if an input never changes."""
    warnings = []
    count = len(samples.samples)
    if count == 1:
        warnings.append(
            "calibrated with 1 sample, which may not cover the input's range; give a few hundred"
        )
    for number, spec in enumerate(inputs):
        values = [sample[number] for sample in samples.samples]
        if spec.size and all((value == values[0].flat[0]).all() for value in values):
            warnings.append(f"all samples of '{spec.name}' are the constant {values[0].flat[0]}")
    return warnings
