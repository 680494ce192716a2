"""Computes single ONNX nodes on constants."""

from __future__ import annotations

from collections.abc import Sequence
from math import inf, prod
from typing import Any

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.models.onnx.node_fields import Node

RANDOM = (
    "Bernoulli",
    "Multinomial",
    "RandomNormal",
    "RandomNormalLike",
    "RandomUniform",
    "RandomUniformLike",
)

# These are never replaced by their result. Dequantising would make a constant four times larger.
UNFOLDED_OPERATORS = (*RANDOM, "DequantizeLinear")
_BROADCAST = frozenset(
    (
        *("Add", "And", "Div", "Equal", "Greater", "Less", "Max", "Min", "Mod", "Mul", "Or"),
        *("Sub", "Where"),
    )
)


def evaluate(
    node: Node, inputs: Sequence[Array | None], opsets: Sequence[Any], *, max_elements: float = inf
) -> list[Array] | None:
    """Return the outputs of `node` on `inputs`, which are None where left out.

    ONNX's reference implementation computes them. Return None if it fails, or if an output has
    more than `max_elements`.
    """
    import onnx

    if node.op_type == "Constant" and node.attribute[0].name == "value":
        value = onnx.numpy_helper.to_array(node.attribute[0].t)  # spares the import below
        return [value] if value.size <= max_elements else None
    if node.op_type == "Softplus" and (x := inputs[0]) is not None:
        # The reference's log(1 + eˣ) overflows from x = 89 on.
        return [np.asarray(np.logaddexp(0, x), x.dtype)] if x.size <= max_elements else None
    from onnx.reference import ReferenceEvaluator

    feeds = {name: array for name, array in zip(node.input, inputs, strict=True) if name}
    empty = onnx.TypeProto()
    graph = onnx.helper.make_graph(
        [node],
        "one",
        [onnx.helper.make_value_info(name, empty) for name in feeds],
        [onnx.helper.make_value_info(name, empty) for name in node.output if name],
    )
    model = onnx.helper.make_model(graph, opset_imports=opsets)
    try:
        present_inputs = [array for array in inputs if array is not None]
        if max_elements < inf and _expanded_size(node, present_inputs) > max_elements:
            return None
        with np.errstate(all="ignore"):
            results = ReferenceEvaluator(model).run(None, feeds)
    except Exception:  # the device may still compute it
        return None
    if not all(isinstance(output, np.ndarray | np.generic) for output in results):
        return None
    arrays = [np.asarray(output) for output in results]
    return arrays if all(array.size <= max_elements for array in arrays) else None


def _expanded_size(node: Node, inputs: Sequence[Array]) -> int:
    """Return the output size of an operator whose output may be larger than its inputs, else 0.

    Check this before evaluating it: three numbers can request more than any memory.
    """
    match node.op_type:
        case "ConstantOfShape":
            return int(prod(inputs[0].tolist()))
        case "Expand":
            return prod(np.broadcast_shapes(inputs[0].shape, tuple(inputs[1].tolist())))
        case "Tile":
            return int(inputs[0].size * prod(inputs[1].tolist()))
        case "Range":
            start, limit, delta = (scalar.item() for scalar in inputs)
            return max(0, int((limit - start) / delta))
        case operator if operator in _BROADCAST:
            return prod(np.broadcast_shapes(*(array.shape for array in inputs)))
    return 0
