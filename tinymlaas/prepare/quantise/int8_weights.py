"""Rounds only the weights of a float model to int8. Samples are optional."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass

import numpy as np

from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.models.model import ModelFormat, ModelSummary
from tinymlaas.models.arrays import Array
from tinymlaas.models.float_origin import INT8_WEIGHTS_MARK
from tinymlaas.models.int8_weights import (
    MIN_INPUTS,
    MIN_WEIGHTS,
    change_matrices,
    name_factors,
)
from tinymlaas.models.layer_biases import shift_biases
from tinymlaas.models.reference import Reference, open_reference
from tinymlaas.models.rounded_inputs import add_input_rounding
from tinymlaas.models.summary import summarise
from tinymlaas.models.tflite.schema import IDENTIFIER
from tinymlaas.prepare.quantise.fitted_weights import FittedWeights, Samples, fit_weights
from tinymlaas.prepare.quantise.integer_model import name_onnx_nodes
from tinymlaas.prepare.quantise.left_weights import move_weights_right
from tinymlaas.prepare.quantise.source_model import ModelInterface

# If a smaller share of the weights' bytes is rounded, the user gets a warning.
_MIN_ROUNDED_SHARE = 0.9
_NO_LAYER = (
    f"int8 weights need a dense, recurrent or pointwise float layer with at least {MIN_INPUTS} "
    f"inputs and {MIN_WEIGHTS} weights, and the model has none. Leave out --int8-weights"
)


@dataclass(frozen=True)
class RoundedModel:
    """A `model` file with int8 weights and float activations; see `models.int8_weights`.

    For `fitted_layers` and `origins`, see `QuantisationReport`. `layers` has the names by which
    `round_weights` can leave layers in float.
    """

    model: bytes
    summary: ModelSummary
    warnings: tuple[str, ...]
    fitted_layers: int | None
    origins: dict[str, str]
    layers: tuple[str, ...]

    def open_runtime(self) -> Reference:
        """Return a runtime that rounds each int8 layer's input to 16 bits, as the module will."""
        format = self.summary.format
        return open_reference(add_input_rounding(self.model, format), format)


def round_weights(
    data: bytes,
    boundary: ModelInterface,
    samples: Samples = (),
    *,
    input_factors: bool = True,
    updatable: bool = False,
    float_layers: Collection[str] = (),
) -> RoundedModel:
    """Round the large weight matrices of a static float ONNX or TFLite file to int8 precision.

    They are still stored as floats. The result warns if less than 90% of the weights were rounded.
    `boundary` supplies the metadata that a TFLite file would otherwise lose.

    Layers get factors for their inputs where the weights or the `samples` show a gain. All layers
    of an `updatable` module get them, as ones if need be, since later weights may need them.
    A factor multiplies an input and divides its weights, which then round better.
    Without `input_factors`, no layer gets any. The `float_layers` are not rounded.

    Raises:
        UnsupportedModel: no layer would gain from int8 weights.
    """
    # Bytes 4 to 7 of a TFLite file are its identifier.
    format = ModelFormat.TFLITE if data[4:8] == IDENTIFIER else ModelFormat.ONNX
    # Marks are metadata, such as class names, behind the model. Packing a TFLite file drops them.
    marks = boundary.marks if format is ModelFormat.TFLITE else ""
    weight_bytes = summarise(data, format).weight_bytes
    rounded_bytes = []
    fitted = FittedWeights()
    if input_factors:
        data = move_weights_right(data, format)
        fitted = fit_weights(
            data, format, samples, keeps_state=boundary.has_variables, float_layers=float_layers
        )
        data = shift_biases(data, format, fitted.compute_bias_correction)

    def find_factors(rows: Array) -> Array | None:
        """Return the input factors of the matrix `rows`; None if it is to have none."""
        ones = np.ones(rows.shape[1], np.float32) if input_factors and updatable else None
        return fitted.factors.get(name_factors(rows), ones)

    def round_and_count(rows: Array) -> Array | None:
        if all(row.tobytes() in fitted.float_rows for row in rows):
            return None
        rounded_bytes.append(rows.nbytes)
        return fitted.round(rows)

    model = change_matrices(data, format, round_and_count, INT8_WEIGHTS_MARK + marks, find_factors)
    if model is None:
        raise UnsupportedModel(_NO_LAYER)
    share = sum(rounded_bytes) / max(weight_bytes, 1)
    warnings: tuple[str, ...] = (
        (Code.FEW_INT8_WEIGHTS(share=share),) if share < _MIN_ROUNDED_SHARE else ()
    )
    if float_layers:
        warnings = (Code.LAYERS_STAY_FLOAT(count=len(float_layers), share=share),)
    return RoundedModel(
        model,
        summarise(model, format),
        warnings,
        fitted_layers=fitted.count if input_factors else None,
        origins=name_onnx_nodes(model) if format is ModelFormat.ONNX else {},
        layers=fitted.layers,
    )
