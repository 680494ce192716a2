"""Converts a function over TensorFlow's tensors into a float TFLite model."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.library_output import first_line
from tinymlaas.models.tflite.editing import pack, unpack
from tinymlaas.quantise.source_model import ModelInterface


def convert(tf: Any, function: Callable[..., Any], boundary: ModelInterface) -> bytes:
    """Convert a TensorFlow `function` with the inputs and outputs of `boundary` to a TFLite file.

    Variables are frozen. Metadata are left out: they name the converter and its environment, so
    that equal models would differ. The description gets the marks of `boundary`.

    Raises:
        UnsupportedModel: TFLite lacks an operator; names those that the converter names.
    """
    from tensorflow.python.framework.convert_to_constants import (
        convert_variables_to_constants_v2,
    )

    signature = [
        tf.TensorSpec(spec.shape, spec.dtype.value, name=f"in_{number}")
        for number, spec in enumerate(boundary.inputs)
    ]
    try:
        concrete = tf.function(function).get_concrete_function(*signature)
        frozen = convert_variables_to_constants_v2(concrete, lower_control_flow=False)
        converter = tf.lite.TFLiteConverter.from_concrete_functions([frozen])
        # The loops of a SavedModel keep its open batch, although its inputs have a fixed one now.
        converter._experimental_default_to_single_batch_in_tensor_list_ops = True
        model = unpack(bytes(converter.convert()))
    except Exception as error:  # ConverterError is not public, and a layer may raise anything
        raise UnsupportedModel(f"TensorFlow cannot convert the model: {_reason(error)}") from error
    graph = model.subgraphs[0]
    ends = (*graph.inputs, *graph.outputs), (*boundary.inputs, *boundary.outputs)
    for index, spec in zip(*ends, strict=True):
        graph.tensors[index].name = spec.name.encode()
    model.description += boundary.marks.encode()
    model.metadata = model.metadataBuffer = model.signatureDefs = None
    return pack(model)


def _reason(error: Exception) -> str:
    """Return the useful part of the converter's long message: its operators, or the first error."""
    operators = sorted(set(re.findall(r"'?(tfl?\.[A-Za-z0-9_]+)'? op", str(error))))
    if operators:
        return f"TFLite has no equivalent of {', '.join(operators)}"
    return first_line(error)[:300]
