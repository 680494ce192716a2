"""Gives a quantised ONNX model int8 inputs and outputs in place of the floats that it converts."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import numpy as np
import onnx
from onnx import helper, numpy_helper

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.graph import Affine
from tinymlaas.models.graph.from_onnx.quantisation import affine_of_readers
from tinymlaas.models.graph.from_onnx.reading import OnnxModel
from tinymlaas.models.graph.from_onnx.values import Values
from tinymlaas.models.onnx.graph import runtime_inputs
from tinymlaas.models.onnx.quantised import SCALE, ZERO_POINT
from tinymlaas.models.summary import InspectedModel, inspect


def with_integer_io(
    data: bytes, name: str, shapes: Mapping[str, tuple[int, ...]]
) -> InspectedModel:
    """Return an ONNX model whose quantised float inputs and outputs have become int8.

    Tensor names and results are unchanged, and so are the other inputs and outputs.

    Raises:
        Rejection: the model is not accepted, or has nothing to change.
    """
    inspected = inspect(data, name, shapes)
    if inspected.format is not ModelFormat.ONNX:
        raise UsageError(
            f"{name}: is not an ONNX model, and only those can be given integer inputs and "
            "outputs here. For TFLite, set the converter's inference_input_type and "
            "inference_output_type to tf.int8"
        )
    model = onnx.load_from_string(inspected.model)
    reader = OnnxModel(inspected.model)
    graph = model.graph
    main = reader.read()
    # An `affine` is a tensor's scale and zero point. An input has that of the nodes that read it.
    uses = Values(reader.rewriter, reader.rewriter.outputs)
    # For each input and output: its ONNX value, its quantisation if any, and whether it is an
    # input.
    ends = [(value, affine_of_readers(uses, value.name), True) for value in runtime_inputs(graph)]
    dequantised_from = {o.outputs[0]: o.inputs[0] for o in main.operators if o.name == "DEQUANTIZE"}
    for value, x in zip(graph.output, main.outputs, strict=True):
        ends.append((value, dequantised_from[x].affine if x in dequantised_from else None, False))
    if not any(affine for _, affine, _ in ends):
        raise UsageError(
            f"{name}: none of its float inputs or outputs is quantised to 8 bits; 'tinymlaas "
            "quantize' makes an integer model of a float one"
        )
    for value, affine, is_input in ends:
        if affine is not None:
            _to_int8(
                graph,
                value,
                affine,
                [reader.rewriter.fresh_name() for _ in range(3)],
                is_input=is_input,
            )
    del graph.value_info[:]
    return inspect(model.SerializeToString(), name)


def _to_int8(graph: Any, value: Any, affine: Affine, fresh: list[str], *, is_input: bool) -> None:
    """Make one float input or output of an ONNX graph int8.

    This inserts the inverse of the model's own (de)quantisation, so the two cancel and need no
    code.
    """
    # `fresh` has three unused tensor names: for the float tensor, its scale and its zero point.
    real, scale, zero = fresh
    for names in (side for node in graph.node for side in (node.input, node.output)):
        names[:] = [real if name == value.name else name for name in names]
    graph.initializer.append(numpy_helper.from_array(np.array(affine.scale), scale))
    graph.initializer.append(numpy_helper.from_array(np.array(affine.zero_point, np.int8), zero))
    if is_input:
        graph.node.insert(
            0, helper.make_node("DequantizeLinear", [value.name, scale, zero], [real])
        )
    else:
        graph.node.append(helper.make_node("QuantizeLinear", [real, scale, zero], [value.name]))
    value.type.tensor_type.elem_type = onnx.TensorProto.INT8
    note = graph.quantization_annotation.add(tensor_name=value.name).quant_parameter_tensor_names
    note.add(key=SCALE, value=scale)
    note.add(key=ZERO_POINT, value=zero)
