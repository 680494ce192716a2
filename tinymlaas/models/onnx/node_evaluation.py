"""Computes single ONNX nodes on constants."""

from __future__ import annotations

from collections.abc import Sequence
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

NOT_FOLDED = (*RANDOM, "DequantizeLinear")  # which makes constants four times larger


def evaluate(
    node: Node, inputs: Sequence[Array | None], opsets: Sequence[Any]
) -> list[Array] | None:
    """Return the outputs of `node` on `inputs`, which are None where left out.

    ONNX's reference implementation computes them. Return None if it fails.
    """
    import onnx

    if node.op_type == "Constant" and node.attribute[0].name == "value":
        return [onnx.numpy_helper.to_array(node.attribute[0].t)]  # spares the import below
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
        with np.errstate(all="ignore"):
            results = ReferenceEvaluator(model).run(None, feeds)
    except Exception:  # the device may still compute it
        return None
    tensors = all(isinstance(each, np.ndarray | np.generic) for each in results)
    return [np.asarray(each) for each in results] if tensors else None
