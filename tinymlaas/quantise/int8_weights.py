"""Rounds only the weights of a float model to int8, which needs no samples."""

from __future__ import annotations

from dataclasses import dataclass

from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.models.model import ModelFormat, ModelSummary
from tinymlaas.models.arrays import Array
from tinymlaas.models.float_origin import INT8_WEIGHTS_MARK
from tinymlaas.models.int8_weights import MIN_INPUTS, MIN_WEIGHTS, change_matrices, round_rows
from tinymlaas.models.reference import Reference, open_reference
from tinymlaas.models.summary import summarise
from tinymlaas.models.tflite.schema import IDENTIFIER
from tinymlaas.quantise.rounded_inputs import add_input_rounding
from tinymlaas.quantise.source_model import ModelInterface

_MIN_ROUNDED_SHARE = 0.9
_NO_LAYER = (
    "int8 weights need a dense, recurrent or pointwise float layer with at least "
    f"{MIN_INPUTS} inputs and {MIN_WEIGHTS} weights, and the model has none: leave out "
    "--int8-weights"
)


@dataclass(frozen=True)
class RoundedModel:
    """A `model` file with int8 weights and float activations; see `models.int8_weights`."""

    model: bytes
    summary: ModelSummary
    warnings: tuple[str, ...]

    def open_runtime(self) -> Reference:
        """Return a runtime that rounds each int8 layer's input to 16 bits, as the module will."""
        format = self.summary.format
        return open_reference(add_input_rounding(self.model, format), format)


def round_weights(data: bytes, boundary: ModelInterface) -> RoundedModel:
    """Round the large weight matrices of a static float ONNX or TFLite file to int8 precision.

    They are still stored as floats. The result warns if less than half of the weights were rounded.
    `boundary` supplies the metadata that a TFLite file would otherwise lose.

    Raises:
        UnsupportedModel: no layer would gain from int8 weights.
    """
    format = ModelFormat.TFLITE if data[4:8] == IDENTIFIER else ModelFormat.ONNX
    # Packing a TFLite file drops the marks that follow it.
    marks = boundary.marks if format is ModelFormat.TFLITE else ""
    rounded_bytes = []

    def round_and_count(rows: Array) -> Array:
        rounded_bytes.append(rows.nbytes)
        return round_rows(rows)

    model = change_matrices(data, format, round_and_count, INT8_WEIGHTS_MARK + marks)
    if model is None:
        raise UnsupportedModel(_NO_LAYER)
    share = sum(rounded_bytes) / max(summarise(data, format).weight_bytes, 1)
    warnings = (Code.FEW_INT8_WEIGHTS(share=share),) if share < _MIN_ROUNDED_SHARE else ()
    return RoundedModel(model, summarise(model, format), warnings)
