"""Finds which step of a scikit-learn pipeline each node of its ONNX model comes from."""

from __future__ import annotations

import re
from typing import Any

from tinymlaas.prepare.frameworks.classical.sklearn_export import walk_estimators

# What skl2onnx 1.20 calls the result of a transformer and of a ColumnTransformer, after our prefix.
_TRANSFORMED = r"sklearn_variable\d*"
_JOINED = r"sklearn_transformed_column\d*"


def name_layers(model: Any, converted: bytes) -> list[tuple[str, str]]:
    """Return (node, name of its step) for the ONNX file `converted` of the pipeline `model`.

    Each node is listed by its name, and by its kind and index. The list is empty if the steps
    cannot be told apart.
    """
    import onnx

    steps = list(getattr(model, "steps", ()))
    ends = [_find_result_pattern(step) for _, step in steps[:-1]]
    if not steps or None in ends:
        return []
    layer_names = []
    # The nodes are in the order of the steps. A step ends with the node that gives its result.
    step_index = 0
    for index, node in enumerate(onnx.load_from_string(converted).graph.node):
        kind = ".".join(filter(None, (node.domain, node.op_type)))
        name = steps[step_index][0]
        layer_names += [(key, name) for key in (f"{kind} {index}", node.name) if key]
        if step_index < len(ends) and re.fullmatch(str(ends[step_index]), node.output[0]):
            step_index += 1
    return layer_names if step_index == len(ends) else []


def _find_result_pattern(step: Any) -> str | None:
    """Return the pattern of the name of a step's result; None if its parts have such names too."""
    if hasattr(step, "transformers_"):
        return _JOINED
    return _TRANSFORMED if len(list(walk_estimators(step))) == 1 else None
