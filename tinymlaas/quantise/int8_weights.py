"""Rounds only the weights of a float model to int8, which needs no samples."""

from __future__ import annotations

from collections.abc import Sequence

from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.arrays import Array
from tinymlaas.models.float_origin import INT8_WEIGHTS_MARK
from tinymlaas.models.int8_weights import MIN_INPUTS, MIN_WEIGHTS, change_matrices, round_rows
from tinymlaas.models.reference import open_reference
from tinymlaas.models.summary import summarise
from tinymlaas.models.tflite.schema import IDENTIFIER
from tinymlaas.quantise.source_model import FloatModel, ModelInterface

NO_LAYER = (
    "int8 weights need a dense, recurrent or pointwise float layer with at least "
    f"{MIN_INPUTS} inputs and {MIN_WEIGHTS} weights, and the model has none: leave out "
    "--int8-weights"
)


class RoundedModel:
    """A `model` file with int8 weights and float activations; see `models.int8_weights`."""

    def __init__(self, model: bytes, format: ModelFormat) -> None:
        self.model = model
        self.summary = summarise(model, format)
        self._runtime = open_reference(model, format)
        self.reference = self._runtime.name

    def run(self, inputs: Sequence[Array]) -> list[Array]:
        """Return the float outputs of one sample."""
        return self._runtime.run(inputs)


def round_weights(model: FloatModel) -> RoundedModel | None:
    """Return `model` with int8 weights; None if it has no layer that would gain from them."""
    return round_weights_of_file(model.file, model.boundary)


def round_weights_of_file(data: bytes, boundary: ModelInterface) -> RoundedModel | None:
    """Do what `round_weights` does, for a static file that need not have an integer form."""
    format = ModelFormat.TFLITE if data[4:8] == IDENTIFIER else ModelFormat.ONNX
    # Packing a TFLite file drops the marks that follow it.
    marks = boundary.marks if format is ModelFormat.TFLITE else ""
    rounded = change_matrices(data, format, round_rows, INT8_WEIGHTS_MARK + marks)
    return None if rounded is None else RoundedModel(rounded, format)
