"""Gives NonMaxSuppression, and the outputs that follow from it, a fixed number of rows.

That is the most that it can select. The rows after the last selected box are −1 in signed integers
and 0 in all else. The model stays one that onnxruntime runs.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

import numpy as np

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.arrays import Array
from tinymlaas.models.onnx.graph import names_read_by
from tinymlaas.models.onnx.graph_walk import Rewriter
from tinymlaas.models.onnx.node_evaluation import evaluate
from tinymlaas.models.onnx.node_fields import Node, input_at
from tinymlaas.models.onnx.nodes import Builder, rename_in_node, rewrite_nodes
from tinymlaas.models.onnx.operator_sets import OPSET

SUPPRESSION = "NonMaxSuppression"
_NAME_PREFIX = "tinymlaas_selected"
_MAX_CONSTANT_DEPTH = 8  # nodes that compute a constant
Shapes = Mapping[str, Sequence[int]]


def has_unpadded_nms(model: Any) -> bool:
    """Return whether an ONNX model has a NonMaxSuppression not yet padded to a fixed size."""
    return bool(_unpadded_nodes(model))


def _unpadded_nodes(model: Any) -> list[Node]:
    nodes = (node for node in model.graph.node if node.op_type == SUPPRESSION)
    return [node for node in nodes if not node.output[0].startswith(_NAME_PREFIX)]


def pad_nms_rows(model: Any, shapes_of: Callable[[Any], Shapes]) -> str:
    """Pad each NonMaxSuppression of an ONNX model to a fixed number of boxes, in place.

    The model's inputs must be static. Return a note for the user.

    Raises:
        UnsupportedModel: there is no maximum, or an output has no row for each box.
    """
    shapes = shapes_of(model)
    outputs = [output.name for output in model.graph.output]
    rows = {node.output[0]: _max_boxes(model, node, shapes) for node in _unpadded_nodes(model)}
    # For each value, the NonMaxSuppression results that it depends on.
    origins = {name: {name} for name in rows}
    for node in model.graph.node:
        if upstream := {origin for name in names_read_by(node) for origin in origins.get(name, ())}:
            origins |= {name: upstream | origins.get(name, set()) for name in node.output}
    # Infer the shapes for 2 and for 3 boxes. An axis that goes from 2 to 3 has a row for each.
    shapes_for_2, shapes_for_3, final_shapes = (
        shapes_of(_copy_with_padded_nms(model, counts))
        for counts in (dict.fromkeys(rows, 2), dict.fromkeys(rows, 3), rows)
    )
    nodes = Builder(OPSET, f"{_NAME_PREFIX}_mask")
    # Maps each output that is blanked to the new name of its contents before blanking.
    masked = {}
    for value in (output for output in model.graph.output if output.name in origins):
        name = value.name
        sizes = list(zip(shapes_for_2.get(name, ()), shapes_for_3.get(name, ()), strict=False))
        growing = [size_pair for size_pair in sizes if size_pair[0] != size_pair[1]]
        if growing != [(2, 3)] or len(origins[name]) > 1 or name not in final_shapes:
            raise UnsupportedModel(
                f"output {name!r} depends on {SUPPRESSION}, but does not have one row for each "
                "selected box of a single such node. End the model at the selected boxes "
                "(onnx.utils.extract_model)"
            )
        value.type.tensor_type.ClearField("shape")
        if name not in rows:
            masked[name] = f"{_NAME_PREFIX}_all_{name}"
            _mask(
                nodes,
                value,
                masked[name],
                min(origins[name]),
                final_shapes[name],
                sizes.index((2, 3)),
            )
    model.CopyFrom(_copy_with_padded_nms(model, rows))
    for node in model.graph.node:
        rename_in_node(node, masked)
    model.graph.node.extend(nodes.kept)
    padded_names = ", ".join(repr(name[:60]) for name in outputs if name in origins)
    return (
        f"{SUPPRESSION} selects at most {max(rows.values()):,} boxes: after the last one, the rows "
        f"of {padded_names[:300]} are -1 in integers and 0 in real numbers"
    )


def _max_boxes(model: Any, node: Node, shapes: Shapes) -> int:
    """Return the most boxes that the NonMaxSuppression `node` can select, over all classes."""
    per_class = _evaluate_constant(model, input_at(node, 2), _MAX_CONSTANT_DEPTH)
    if per_class is None or per_class.size != 1 or per_class.item() < 1:
        raise UnsupportedModel(
            f"{SUPPRESSION} needs a fixed maximum: export the model with a constant "
            "max_output_boxes_per_class above 0"
        )
    if len(shapes.get(node.input[1], ())) != 3:
        raise UnsupportedModel(
            f"{SUPPRESSION} gets a number of boxes that depends on the input data: give it all "
            "boxes, and the minimum score as its score_threshold"
        )
    batch, classes, boxes = shapes[node.input[1]]
    return batch * classes * min(int(per_class.item()), boxes)


def _evaluate_constant(model: Any, name: str, depth: int) -> Array | None:
    """Return the value of `name` if a path of at most `depth` nodes computes it from constants."""
    from onnx import numpy_helper

    for tensor in model.graph.initializer:
        if tensor.name == name:
            return np.asarray(numpy_helper.to_array(tensor))
    node = next((producer for producer in model.graph.node if producer.output[:1] == [name]), None)
    if node is None or not depth or len(node.input) > 2:
        return None
    inputs = [_evaluate_constant(model, input_name, depth - 1) for input_name in node.input]
    results = all(array is not None for array in inputs) and evaluate(
        node, inputs, model.opset_import
    )
    return results[0] if results else None


def _copy_with_padded_nms(model: Any, rows: Mapping[str, int]) -> Any:
    """Copy an ONNX model, padding each NonMaxSuppression result to its number of `rows`.

    Other nodes read 0 in place of the padding −1, so that they always get a valid index.
    """

    def pad_rows(node: Node, nodes: Builder) -> bool:
        node.input[:] = [f"{_NAME_PREFIX}_index_{n}" if n in rows else n for n in node.input]
        nodes.append(node)
        if (name := node.output[0]) in rows:
            node.output[0] = f"{_NAME_PREFIX}_{name}"
            margin, start, end, shape = (
                nodes.constant(numbers, np.int64)
                for numbers in ([0, 0, rows[name], 0], [0], [rows[name]], [rows[name], 3])
            )
            # Append the full number of rows, and cut to that number. Reshape makes it static.
            longer = nodes.add("Pad", node.output[0], margin, nodes.constant(-1, np.int64))
            nodes.add("Reshape", nodes.add("Slice", longer, start, end), shape, output=name)
            if any(name in reader.input for reader in model.graph.node):
                nodes.add("Max", name, start, output=f"{_NAME_PREFIX}_index_{name}")
        return True

    copy = type(model)()
    copy.CopyFrom(model)
    rewrite_nodes(copy.graph, pad_rows, Builder(OPSET, _NAME_PREFIX))
    return copy


def _add_fill_constant(nodes: Builder, value: Any) -> str:
    from onnx.helper import tensor_dtype_to_np_dtype

    dtype = np.dtype(tensor_dtype_to_np_dtype(value.type.tensor_type.elem_type))
    return nodes.constant(-1 if dtype.kind == "i" else 0, dtype)


def _mask(
    nodes: Builder, value: Any, unmasked: str, selected: str, shape: Sequence[int], axis: int
) -> None:
    """Add nodes that blank the rows of a model output for which no box was selected.

    `value` is that output, and `unmasked` names its contents before blanking. `selected` names the
    padded result of NonMaxSuppression. `axis` of `shape` has a row for each box.
    """
    mask_shape = [size if dimension == axis else 1 for dimension, size in enumerate(shape)]
    start, end, column = (
        nodes.constant(n, np.int64) for n in ([0, 0], [shape[axis], 1], mask_shape)
    )
    # A selected row is (batch index, class, box index). Its first column is −1 only in padding.
    batch_indices = nodes.add("Reshape", nodes.add("Slice", selected, start, end), column)
    absent = nodes.add("Less", batch_indices, nodes.constant(0, np.int64))
    nodes.add("Where", absent, _add_fill_constant(nodes, value), unmasked, output=value.name)


def pad_outputs(model: Any, shapes: Shapes) -> None:
    """Pad the outputs of the user's own `model` to `shapes`, so that it can be the reference."""
    nodes = Builder(OPSET, f"{_NAME_PREFIX}_padding")
    for value in model.graph.output:
        name = value.name
        shape = shapes[value.name]
        unpadded_name = f"{_NAME_PREFIX}_own_{name}"
        if not shape or not any(name in node.output for node in model.graph.node):
            continue
        for node in model.graph.node:
            rename_in_node(node, {name: unpadded_name})
        shortfall = nodes.add(
            "Sub", nodes.constant(shape, np.int64), nodes.add("Shape", unpadded_name)
        )
        margins = nodes.add("Concat", nodes.constant([0] * len(shape), np.int64), shortfall, axis=0)
        nodes.add("Pad", unpadded_name, margins, _add_fill_constant(nodes, value), output=name)
        value.type.tensor_type.ClearField("shape")
    model.graph.node.extend(nodes.kept)


def keep_nms_node(node: Node, rewriter: Rewriter) -> None:
    """Keep a NonMaxSuppression node, typed as one row; later nodes pad it to a fixed size."""
    zeros = rewriter.const(np.zeros((1, 3), np.int64))
    rewriter.keep_node(node, rewriter.make_node("Identity", zeros, outputs=node.output))


def sort_top_k(model: Any) -> tuple[str, ...]:
    """Make every ONNX TopK sort its results, so that they can be compared with a reference."""
    nodes = (node for node in model.graph.node if node.op_type == "TopK")
    unsorted = [a for node in nodes for a in node.attribute if a.name == "sorted" and not a.i]
    for attribute in unsorted:
        attribute.i = 1
    return ("TopK may give its results in any order: the module sorts them",) if unsorted else ()
