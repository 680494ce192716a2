"""Defines the results of post-training quantisation, with the error against the float model."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum

from tinymlaas.contract.base import Model, omittable
from tinymlaas.contract.coded_model import CodedModel, Sentences
from tinymlaas.contract.digest import Sha256
from tinymlaas.contract.models.evaluation import Evaluation
from tinymlaas.contract.requests.activations import Activations as Activations  # noqa: PLC0414 - known here
from tinymlaas.contract.tensors import DType, TensorSpec


class FloatFormat(StrEnum):
    """Formats a float model may come in."""

    ONNX = "onnx"
    TFLITE = "tflite"
    KERAS = "keras"


class OutputError(Model):
    """How far one output of the quantised model, dequantised, is from the float model's.

    Over all elements and samples evaluated. The three errors are divided by the range, max − min,
    of the float output. `sqnr_db` is 10 log10 (mean float² ÷ mean error²); None where the error or
    the signal is zero.
    """

    name: str
    range: float
    max_error: float
    mean_error: float
    rms_error: float
    sqnr_db: float | None


class LayerPrecision(Model):
    """The type that one layer of a mixed-precision model computes in.

    `operator` is TFLite's name for the layer, and `origin` names the operator of the user's file
    that it comes from. If `dtype` is wider than was asked for, `reason` says why.
    `always_float` is true if the layer belongs to a part of the model that has no integer form.
    """

    operator: str
    origin: str
    dtype: DType
    reason: str = ""
    always_float: bool = omittable(False)


class QuantisationReport(CodedModel):
    """The output of `tinymlaas quantize --json`: sizes, errors and accuracy of both models.

    Accuracies are the share of `samples` whose largest element of the first output has the
    label's index; None without labels. Sizes are bytes of the model files.

    `evaluation` compares the two models: on the samples of ``--data`` if it is `evaluated_on_data`,
    and otherwise on those of the calibration.

    `layers` are listed only if the model has mixed precision, because plain quantising damaged it.
    `origins` has for the first operators, by their kind and index, the name in the float model.

    With `int8_weights`, only the weights were rounded: inputs, outputs and state are still float.
    `fitted_layers` is the number of their matrices that were fitted to the samples.
    """

    source: FloatFormat
    activations: Activations
    # The number of calibration samples.
    samples: int
    inputs: tuple[TensorSpec, ...]
    outputs: tuple[TensorSpec, ...]
    float_bytes: int
    quantised_bytes: int
    float_accuracy: float | None
    quantised_accuracy: float | None
    errors: tuple[OutputError, ...]
    # The runtime that ran the float model.
    float_reference: str
    # The runtime that ran the quantised model.
    quantised_reference: str
    # What has made the quantised model.
    converter: str
    warnings: Sentences = ()
    # The file that was written; in a job's result, the float file's name.
    model: str | None = None
    # Whether the store had the result.
    cached: bool = False
    evaluation: Evaluation | None = omittable(None)
    evaluated_on_data: bool = omittable(False)
    layers: tuple[LayerPrecision, ...] | None = omittable(None)
    origins: dict[str, str] | None = omittable(None)
    int8_weights: bool = omittable(False)
    fitted_layers: int | None = omittable(None)

    @property
    def mixed(self) -> bool:
        """Whether the quantised model keeps some layers in a wider type than `activations`."""
        return bool(self.layers)


class QuantisationOutcome(Model):
    """The result of a quantisation; the model is the blob `model_digest`."""

    model_digest: Sha256
    report: QuantisationReport


@dataclass(frozen=True)
class Quantised:
    """The integer TFLite model's bytes, and its report."""

    model: bytes
    report: QuantisationReport
