"""Rewrites the encoders of categorical columns (``ai.onnx.ml``) in ONNX's own operators."""

from __future__ import annotations

from typing import Any

import numpy as np

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.onnx.nodes import Builder, Writer

# The codes of these types in onnx.TensorProto.
_FLOAT = 1
_INT64 = 7
_UNKNOWN = (
    "a value that is none of a OneHotEncoder's categories gives zeros in the module, as with "
    "handle_unknown='ignore'. The model itself would stop with an error"
)


def allow_unknown_categories(model: Any) -> tuple[str, ...]:
    """Let each OneHotEncoder accept any value, as a module must; return a note if one did not."""
    strict = [
        attribute
        for node in model.graph.node
        if (node.domain, node.op_type) == ("ai.onnx.ml", "OneHotEncoder")
        for attribute in node.attribute
        if attribute.name == "zeros" and not attribute.i
    ]
    for attribute in strict:
        attribute.i = 1
    return (_UNKNOWN,) if strict else ()


def _one_hot_encoder(node: Any, nodes: Builder, attributes: dict[str, Any]) -> bool:
    """OneHotEncoder(x): a new last axis, with 1 at the category of x. Floats are truncated."""
    _reject_string_categories(node, attributes)
    integers = nodes.add("Cast", node.input[0], to=_INT64)
    matches = add_key_comparison(nodes, integers, np.array(attributes["cats_int64s"], np.int64))
    nodes.add("Cast", matches, to=_FLOAT, output=node.output[0])
    return True


def _label_encoder(node: Any, nodes: Builder, attributes: dict[str, Any]) -> bool:
    """LabelEncoder(x): the value of the key that equals x, or else a default."""
    _reject_string_categories(node, attributes)
    keys, values = (_numeric_attribute(attributes, side) for side in ("keys", "values"))
    if keys is None or values is None or len(keys) != len(values):
        return False
    real = values.dtype == np.float32
    default = attributes.get("default_float", -0.0) if real else attributes.get("default_int64", -1)
    table = np.array([default, *values], values.dtype)
    add_key_lookup(nodes, node.input[0], keys, table, node.output[0])
    return len(np.unique(keys)) == len(keys)


def add_key_lookup(nodes: Builder, x: str, keys: Any, table: Any, output: str = "") -> str:
    """Return the row of `table` for `x`: the first is for other values than the `keys`."""
    # At most one key matches, so the sum of match × (index + 1) is its row, or 0 if none does.
    matches = nodes.add("Cast", add_key_comparison(nodes, x, keys), to=_FLOAT)
    matches = nodes.add("Mul", matches, nodes.constant(np.arange(len(keys)) + 1))
    row_index = nodes.add("ReduceSum", matches, nodes.constant([-1], np.int64), keepdims=0)
    rows = nodes.constant(table, table.dtype)
    return nodes.add("Gather", rows, nodes.add("Cast", row_index, to=_INT64), output=output)


def _numeric_attribute(attributes: dict[str, Any], side: str) -> Any:
    for suffix, dtype in (("floats", np.float32), ("int64s", np.int64)):
        if f"{side}_{suffix}" in attributes:
            return np.array(attributes[f"{side}_{suffix}"], dtype)
    return None


def add_key_comparison(nodes: Builder, x: str, keys: Any) -> str:
    """Return whether `x` is each of `keys`, along a new last axis. NaN is a key like any other."""
    column = nodes.add("Unsqueeze", x, nodes.constant([-1], np.int64))
    equal = nodes.add("Equal", column, nodes.constant(keys, keys.dtype))
    if not np.isnan(keys).any():
        return equal
    missing = nodes.add("And", nodes.add("IsNaN", column), nodes.constant(np.isnan(keys), bool))
    return nodes.add("Or", equal, missing)


def _reject_string_categories(node: Any, attributes: dict[str, Any]) -> None:
    if any(name in attributes for name in ("cats_strings", "keys_strings")):
        raise UnsupportedModel(
            f"{node.op_type} {node.name[:80]!r} has categories that are text, and a module takes "
            "only numbers: train on integer codes of the categories"
        )


WRITERS: dict[str, Writer] = {"LabelEncoder": _label_encoder, "OneHotEncoder": _one_hot_encoder}
