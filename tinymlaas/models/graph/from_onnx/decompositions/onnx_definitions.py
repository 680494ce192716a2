"""Replaces an operator by others, according to the definition that ONNX itself contains."""

from __future__ import annotations

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.onnx.graph_walk import Rewriter
from tinymlaas.models.onnx.node_fields import Node, attributes, count_used_outputs
from tinymlaas.models.onnx.nodes import rename_in_node

# The index of Attention's optional output qk_matmul_output.
_QK_OUTPUT = 3
# The values of qk_matmul_output_mode that take it after the mask or after the soft cap.
_DISPUTED_MODES = (1, 2)


def expand_by_definition(node: Node, rewriter: Rewriter) -> None:
    """Replace `node` by the nodes of the ONNX function that defines its operator.

    Raises:
        UnsupportedModel: ONNX defines no function for it in this operator set version.
    """
    body = _inline_function(node, rewriter)
    if any(inner.op_type == node.op_type for inner in body):
        raise UnsupportedModel(
            f"{node.op_type}: opset {rewriter.opset} has no definition of it that can be compiled"
        )
    names: dict[str, str] = {name: name for name in (*node.input, *node.output)}
    for inner in body:
        for name in (*inner.input, *inner.output):
            if name and name not in names:
                names[name] = rewriter.fresh_name()
        rename_in_node(inner, names)
        rewriter.add(inner)


def attention(node: Node, rewriter: Rewriter) -> None:
    """Replace Attention by its definition.

    ONNX and onnxruntime disagree on the content of the fourth output after mask and soft cap.
    """
    mode = attributes(node).get("qk_matmul_output_mode", 0)
    if count_used_outputs(node) > _QK_OUTPUT and mode in _DISPUTED_MODES:
        raise UnsupportedModel(
            f"Attention: ONNX and onnxruntime disagree on qk_matmul_output in mode {mode},"
            " so it cannot be verified"
        )
    expand_by_definition(node, rewriter)


def _inline_function(node: Node, rewriter: Rewriter) -> list[Node]:
    """Return the nodes that ONNX's inliner puts in place of this one."""
    import onnx
    from onnx.helper import make_graph, make_model, make_value_info
    from onnx.inliner import inline_selected_functions

    inputs = [
        make_value_info(name, rewriter.types[name]) for name in dict.fromkeys(node.input) if name
    ]
    outputs = [make_value_info(name, onnx.TypeProto()) for name in node.output if name]
    graph = make_graph([node], "one", inputs, outputs)
    model = make_model(graph, opset_imports=rewriter.opsets)
    try:
        result = inline_selected_functions(
            model, [(node.domain, node.op_type)], inline_schema_functions=True
        )
    except RuntimeError as error:  # for some combinations of optional inputs
        raise UnsupportedModel(
            f"{node.op_type}: ONNX cannot expand its definition for these inputs"
        ) from error
    return list(result.graph.node)
