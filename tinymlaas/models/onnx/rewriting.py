"""Rewrites the operators of onnxruntime and of ONNX-ML in standard ONNX operators."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from tinymlaas.contract.errors import InvalidModel, UnsupportedModel
from tinymlaas.models.library_output import first_line
from tinymlaas.models.onnx import categories, neighbours, support_vectors
from tinymlaas.models.onnx import ml_operators as onnx_ml_operators
from tinymlaas.models.onnx import runtime_operators as onnx_runtime_operators
from tinymlaas.models.onnx import trees as onnx_trees
from tinymlaas.models.onnx.graph import remove_unused_nodes
from tinymlaas.models.onnx.nodes import Builder, Writer, rewrite_nodes
from tinymlaas.models.onnx.operator_sets import OPSET, default_opset
from tinymlaas.models.onnx.tree_sums import join_trees

_RUNTIME = "com.microsoft"
_ML = "ai.onnx.ml"
_WRITERS: dict[str, dict[str, Writer]] = {
    _RUNTIME: onnx_runtime_operators.WRITERS | {"CDist": neighbours.cdist},
    _ML: onnx_ml_operators.WRITERS
    | onnx_trees.WRITERS
    | support_vectors.WRITERS
    | categories.WRITERS,
}
_WORKAROUNDS = {
    "QLinear": (
        "quantise the float model with quant_format=QuantFormat.QDQ, or compile the float model "
        "with --calibration"
    ),
    "QGemm": (
        "quantise the float model with quant_format=QuantFormat.QDQ, or compile the float model "
        "with --calibration"
    ),
    "SVM": "only support vector machines as skl2onnx writes them are; m2cgen converts others to C",
}
"""Advice for operators that cannot be rewritten, by the beginning of their name."""
# The errors caused by inconsistent attributes: onnx checks only their types.
_ATTRIBUTE_ERRORS = (ValueError, LookupError, TypeError)


def inline_functions(model: Any) -> bool:
    """Replace the calls of a model's own functions by their nodes; return whether it had any.

    Raises:
        UnsupportedModel: onnx cannot inline them, or one can never be compiled.
    """
    if not model.functions:
        return False
    from onnx.inliner import inline_local_functions

    if any(function.name.startswith("knn_imputer") for function in model.functions):
        raise UnsupportedModel(
            "KNNImputer is not supported, since its shapes depend on which values are missing: "
            "train with SimpleImputer, or export the steps after it"
        )
    versions = {model_opset.domain: model_opset.version for model_opset in model.opset_import}
    for opset in (
        function_opset for function in model.functions for function_opset in function.opset_import
    ):
        if opset.domain not in versions:
            model.opset_import.append(opset)
        # The checker has found that the function's operators are the same in both versions.
        opset.version = versions.setdefault(opset.domain, opset.version)
    try:
        model.CopyFrom(inline_local_functions(model))
    except Exception as error:  # pybind's translation of C++ exceptions
        reason = first_line(error)
        raise UnsupportedModel(
            f"the model's functions cannot be inlined: {reason}. Export the model without functions"
        ) from error
    return True


def rewrite_to_standard(model: Any) -> bool:
    """Rewrite the operators of onnxruntime and of classical learning in `model`; return whether
    there were any. Unknown ones stay, for compilers that know them.

    Raises:
        InvalidModel: an operator's attributes are inconsistent.
        UnsupportedModel: an operator cannot be rewritten, and there is a better way; describes it.
    """
    constants = {tensor.name: tensor for tensor in model.graph.initializer}
    with suppress(*_ATTRIBUTE_ERRORS):  # a malformed tree is reported when it is rewritten below
        join_trees(model)

    def replace(node: Any, nodes: Builder) -> bool:
        if node.op_type == "Scan" and neighbours.vectorise_scan(node, nodes, constants):
            return True
        return node.domain in _WRITERS and _rewrite_node(node, nodes)

    changed = rewrite_nodes(model.graph, replace, Builder(default_opset(model) or OPSET))
    if changed:
        if default_opset(model) is None:  # XGBoost's exports, for example, have none
            model.opset_import.add(domain="", version=OPSET)
        remove_unused_nodes(model.graph)  # for example a class that nobody asks for
    return changed


def _rewrite_node(node: Any, nodes: Builder) -> bool:
    """Add standard nodes for `node`; return False if it has no rewrite and no workaround."""
    from onnx import helper

    attributes = {
        attribute.name: helper.get_attribute_value(attribute) for attribute in node.attribute
    }
    write = _WRITERS[node.domain].get(node.op_type)
    try:
        if write is not None and write(node, nodes, attributes):
            return True
    except _ATTRIBUTE_ERRORS as error:
        raise InvalidModel(
            f"{node.domain}.{node.op_type} {node.name!r} contradicts itself or lacks an attribute: "
            f"{first_line(error).rstrip('.')}. Export the model again"
        ) from error
    for start, workaround in _WORKAROUNDS.items():
        if node.op_type.startswith(start):
            raise UnsupportedModel(f"{node.domain}.{node.op_type} is not supported: {workaround}")
    return False
