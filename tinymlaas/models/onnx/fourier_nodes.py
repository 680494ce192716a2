"""Works around two faults of ONNX's libraries with STFT and DFT."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from tinymlaas.models.onnx.nodes import Builder, rewrite_nodes

# For each operator, the positions of its real inputs.
_REAL = {"DFT": (0,), "STFT": (0, 2)}


def set_default_onesided(nodes: Iterable[Any]) -> bool:
    """Add the default ``onesided=1`` to ONNX STFT nodes; return whether any lacked it.

    The specification says so, but onnx's shape inference takes a missing attribute for two-sided.
    """
    from onnx import helper

    nodes_without_attribute = [
        node
        for node in nodes
        if node.op_type == "STFT"
        and all(attribute.name != "onesided" for attribute in node.attribute)
    ]
    for node in nodes_without_attribute:
        node.attribute.append(helper.make_attribute("onesided", 1))
    return bool(nodes_without_attribute)


def with_float64_transforms(data: bytes) -> bytes:
    """Return a model with the same names whose Fourier transforms are computed in float64.

    In float32, onnxruntime errs 70 times as much for 400 points as for 512. After a logarithm that
    is more than a right module may differ by.
    """
    if not any(name.encode() in data for name in _REAL):
        return data
    import onnx

    model = onnx.load_from_string(data)
    if not rewrite_nodes(model.graph, _transform_in_float64):  # large weights spell any short name
        return data
    return bytes(model.SerializeToString())


def _transform_in_float64(node: Any, nodes: Builder) -> bool:
    """Put Casts to float64 and back around a DFT or STFT; return False for other nodes."""
    from onnx import TensorProto

    if node.op_type not in _REAL or node.domain not in ("", "ai.onnx"):
        return False
    signal = node.input[0]
    result = node.output[0]
    for position in _REAL[node.op_type]:
        if any(node.input[position : position + 1]):
            wide = f"{result}/double{position}"
            nodes.add("Cast", node.input[position], output=wide, to=TensorProto.DOUBLE)
            node.input[position] = wide
    node.output[0] = f"{result}/double"
    nodes.append(node)
    nodes.add("CastLike", node.output[0], signal, output=result)
    return True
