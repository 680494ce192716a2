"""Gives a model of the newest opsets an older number, where its nodes mean the same under both.

The onnx package writes an opset by default some time before onnxruntime, our reference, runs it,
and onnx's version converter knows only the opsets of the installed package.

The tables come from the schemas of onnx 1.24. The operators that they leave out have only gained
element types, ranks or attributes, which the older schema refuses and does not misread.
"""

from __future__ import annotations

from typing import Any

from tinymlaas.models.onnx.operator_sets import DEFAULT_DOMAINS, default_opset, walk_nodes

_RUNNABLE_OPSET = 26
_RUNNABLE_IR_VERSION = 13
# The operators that an opset has added, or whose results it has changed.
_CHANGED_OPERATORS = {
    27: ("CausalConvWithState", "LinearAttention"),
    28: ("BitShift", "Mod", "SwiGLU"),
    29: (
        *("DequantizePacked", "Expm1", "GeGLU", "GroupedMatMul", "HammingWindow", "Log1p"),
        *("LogCumSumExp", "MeanVarianceNormalization", "Pack", "Unpack"),
    ),
}


def lower_opset(model: Any) -> bool:
    """Lower the opset of a ``ModelProto`` in place, where it may be; return whether it was."""
    opset = default_opset(model)
    if opset is None or not _RUNNABLE_OPSET < opset <= max(_CHANGED_OPERATORS):
        return False
    changed_operators = {
        name for version, names in _CHANGED_OPERATORS.items() if version <= opset for name in names
    }
    for body in (model.graph, *model.functions):
        for node in walk_nodes(body.node):
            if node.op_type in changed_operators or _scatters_means(node):
                return False
    for owner in (model, *model.functions):
        for imported in owner.opset_import:
            if imported.domain in DEFAULT_DOMAINS:
                imported.version = min(imported.version, _RUNNABLE_OPSET)
    model.ir_version = min(model.ir_version, _RUNNABLE_IR_VERSION)
    return True


def _scatters_means(node: Any) -> bool:
    """Return whether `node` uses a reduction of opset 29, which older readers take for none."""
    return node.op_type.startswith("Scatter") and any(
        attribute.name == "reduction" and attribute.s == b"mean" for attribute in node.attribute
    )
