"""Checks a float model and samples against each other, before the long quantisation begins.

The check runs in the sandbox on an `Excerpt`, which holds only some byte ranges of the sample file.
If it needs more, it returns the missing range. So reading a range also marks it as needed.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from tinymlaas import sandbox
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.features import GivenFeatures
from tinymlaas.contract.front_ends.sensor import Sensor
from tinymlaas.contract.front_ends.stream import StreamRequest
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.results.quantisation import FloatFormat
from tinymlaas.data.samples import MAX_OUT_BYTES, ModelTensors, load, prefetch_sampled_rows
from tinymlaas.data.user_files.excerpts import (
    Excerpt,
    ExcerptReader,
    MissingRange,
    UserFile,
    try_read,
)
from tinymlaas.models.file_check import check_format
from tinymlaas.models.summary import select_signature
from tinymlaas.prepare.quantise.calibration import MAX_SAMPLES, load_calibration
from tinymlaas.prepare.quantise.source_model import is_keras, read_float_model


@dataclass(frozen=True)
class ModelInput:
    """A model file to quantise, with the user's options on its shapes, signature and input data.

    Attributes:
        model: The file's content.
        name: The file's name.
        shapes: The shapes that the user has fixed, by the name of the input.
        signature: Which of the model's signatures to use.
        features: The features that are computed before the model, if any.
        classes: The user's class names.
        stream: How the model is to be streamed, if at all.
        sensor: The columns of a table that the model takes, and their sample rate.
    """

    model: bytes
    name: str
    shapes: Mapping[str, tuple[int, ...]]
    signature: str | None = None
    features: GivenFeatures | None = None
    classes: tuple[str, ...] = ()
    stream: StreamRequest | None = None
    sensor: Sensor | None = None


@dataclass(frozen=True)
class SampleCheckResult:
    """The result of checking samples against a model; `lack` is a byte range that is
    still needed.
    """

    lack: MissingRange | None = None


def detect_format(data: bytes, name: str) -> FloatFormat:
    """Detect from its content whether a model file is Keras/TensorFlow, ONNX or TFLite.

    Raises:
        InvalidModel: it is no valid model of any supported format.
    """
    if is_keras(data):
        return FloatFormat.KERAS
    return FloatFormat.ONNX if check_format(data, name) is ModelFormat.ONNX else FloatFormat.TFLITE


def choose_signature(
    data: bytes, source: FloatFormat, signature: str | None
) -> tuple[bytes, tuple[str, ...]]:
    """Return the part of the model that `signature` selects, and notes on the rest.

    Raises:
        UsageError: it has no such signature.
    """
    if source is FloatFormat.TFLITE:
        return select_signature(data, ModelFormat.TFLITE, signature)
    if signature is not None:
        raise UsageError(
            f"--signature {signature}: only TFLite models have signatures. Leave the option out"
        )
    return data, ()


def check_samples(
    model_input: ModelInput,
    excerpt: Excerpt,
    name: str,
    is_evaluated: bool,
    need_labels: bool = False,
) -> SampleCheckResult:
    """Check that the sample file matches the model's inputs; runs in the sandbox.

    If the file `is_evaluated`, all samples are read, otherwise only those for calibration. With
    `need_labels` too, they must have labels.

    Raises:
        InvalidModel: the file is damaged or of an unknown format.
        UsageError: samples or shapes do not match the model.
    """
    source = detect_format(model_input.model, model_input.name)

    def read(file: ExcerptReader) -> None:
        """Read all that the later job will read, so that missing ranges come to light."""
        # A stream's recording may be played whole, if it is small enough.
        playable = model_input.stream is not None and file.size <= MAX_OUT_BYTES
        if source is FloatFormat.KERAS:  # only Keras itself knows its inputs
            prefetch_sampled_rows(file, name, MAX_SAMPLES)
            if playable:
                file.read_at_offsets([0], file.size)
            return
        data, _ = choose_signature(model_input.model, source, model_input.signature)
        _, boundary = read_float_model(data, model_input.name, model_input.shapes)
        classes = boundary.with_classes(model_input.classes).classes
        if is_evaluated:
            tensors = ModelTensors.of(
                boundary.inputs,
                boundary.outputs,
                classes,
                sensor=model_input.sensor,
                columns=boundary.columns,
                is_test=True,
            )
            samples = load(file, name, tensors)
            if need_labels:
                samples.to_samples().require_answers(name)
            return
        has_variables = boundary.has_variables and file.size <= MAX_OUT_BYTES
        if has_variables or (playable and len(boundary.inputs) > 1):
            # The model may have state, and then the quantiser plays the whole file.
            file.read_at_offsets([0], file.size)
            return
        load_calibration(
            file,
            name,
            boundary.inputs,
            *boundary.outputs,
            classes=classes,
            features=model_input.features,
            stream=model_input.stream,
            sensor=model_input.sensor,
            columns=boundary.columns,
        )

    return SampleCheckResult(try_read(excerpt, read))


def inspect_samples(
    model_input: ModelInput,
    file: UserFile,
    log: Path,
    *,
    is_evaluated: bool = False,
    need_labels: bool = False,
) -> Excerpt:
    """Check a sample file against a model in the sandbox; return the part of the file that was
    read.

    Raises:
        Rejection: see `check_samples`.
        Failure: there is no sandbox.
    """
    _, excerpt = file.read(
        lambda part: sandbox.call(
            check_samples,
            model_input,
            part,
            file.name,
            is_evaluated,
            need_labels,
            step=sandbox.WorkKind.INSPECT,
            log=log,
            what="reading the samples",
        )
    )
    return excerpt
