"""Converts a function over TensorFlow's tensors into a TFLite model."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.library_output import first_line
from tinymlaas.models.tflite.editing import pack, unpack
from tinymlaas.models.tflite.shapes import fix_tflite_shapes
from tinymlaas.prepare.quantise.source_model import ModelInterface


def _freeze(
    tf: Any, function: Callable[..., Any], boundary: ModelInterface, *, open_batch: bool = False
) -> Any:
    """Trace `function` for the inputs of `boundary`; return it with its variables as constants.

    With `open_batch`, a first axis of length 1 is traced with an unknown length.
    """
    from tensorflow.python.framework.convert_to_constants import (
        convert_variables_to_constants_v2,
    )

    signature = []
    for number, spec in enumerate(boundary.inputs):
        shape = (None, *spec.shape[1:]) if open_batch and spec.shape[:1] == (1,) else spec.shape
        signature.append(tf.TensorSpec(shape, spec.dtype.value, name=f"in_{number}"))
    concrete = tf.function(function).get_concrete_function(*signature)
    return convert_variables_to_constants_v2(concrete, lower_control_flow=False)


def is_quantisation_aware(frozen: Any) -> bool:
    """Return whether a `frozen` function has the rounding of quantisation-aware training."""
    return any(op.type.startswith("FakeQuant") for op in frozen.graph.get_operations())


def convert(tf: Any, function: Callable[..., Any], boundary: ModelInterface) -> tuple[bytes, Any]:
    """Convert a TensorFlow `function` with the inputs and outputs of `boundary` to a TFLite file.

    The frozen function is returned too. Metadata are left out: they name the converter and its
    environment, so that equal models would differ. The description gets the marks of `boundary`.

    Raises:
        UnsupportedModel: TFLite lacks an operator; names those that the converter names.
    """
    try:
        frozen = _freeze(tf, function, boundary)
        try:
            model = unpack(_run_converter(tf, frozen))
        except Exception as error:
            if "should be of the same rank" not in str(error):
                raise
            # An optimisation of the converter confuses axes of size 1, as in attention over one
            # channel. It leaves an open batch alone, which is fixed afterwards.
            opened = _run_converter(tf, _freeze(tf, function, boundary, open_batch=True))
            model = unpack(fix_tflite_shapes(opened, {})[0])
    except Exception as error:  # ConverterError is not public, and a layer may raise anything
        raise UnsupportedModel(
            f"TensorFlow cannot convert the model: {_reason(error).rstrip('.')}. "
            "Replace what it cannot convert, or export the model to ONNX"
        ) from error
    # Give the main graph's inputs and outputs the names of the original's.
    graph = model.subgraphs[0]
    io_tensors = (*graph.inputs, *graph.outputs), (*boundary.inputs, *boundary.outputs)
    for index, spec in zip(*io_tensors, strict=True):
        graph.tensors[index].name = spec.name.encode()
    model.description += boundary.marks.encode()
    model.metadata = model.metadataBuffer = model.signatureDefs = None
    return pack(model), frozen


def _run_converter(tf: Any, frozen: Any) -> bytes:
    converter = tf.lite.TFLiteConverter.from_concrete_functions([frozen])
    if is_quantisation_aware(frozen):  # this turns the learnt ranges into integer operators
        converter.optimizations = [tf.lite.Optimize.DEFAULT]
    # The loops of a SavedModel keep its open batch, although its inputs have a fixed one now.
    converter._experimental_default_to_single_batch_in_tensor_list_ops = True
    return bytes(converter.convert())


def _reason(error: Exception) -> str:
    """Return the useful part of the converter's long message: its operators, or the first error."""
    operators = sorted(set(re.findall(r"'?(tfl?\.[A-Za-z0-9_]+)'? op", str(error))))
    if operators:
        return f"TFLite has no equivalent of {', '.join(operators)}"
    return first_line(error)[:300]
