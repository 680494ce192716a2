"""Replaces each If whose condition follows from static shapes by the branch that it takes.

TorchScript writes an If wherever the Python code asked for a rank or a size, as in ``squeeze``.
The two branches have different shapes, so no shape behind them can be inferred.
Sequences hide shapes too, and either may follow the other, so they are unpacked in the same passes.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import count
from typing import Any

from tinymlaas.models.onnx import sequences
from tinymlaas.models.onnx.graph import remove_unused_nodes
from tinymlaas.models.onnx.nodes import Builder, rename_in_graph, rewrite_nodes
from tinymlaas.models.onnx.operator_sets import DEFAULT_DOMAINS, default_opset
from tinymlaas.models.onnx.shape_folding import fold_shapes

_MAX_PASSES = 200
"""Each pass settles at least one more series of shapes; Silero's voice detector needs about 20."""


def inline_branches_and_sequences(
    model: Any, shapes_of: Callable[[Any], dict[str, tuple[int, ...]]]
) -> bool:
    """Inline the branches that `model` always takes, and its sequences; True if there were any.

    `shapes_of` returns the shapes of a model's values, as far as they can be inferred.
    """
    import onnx

    opset = default_opset(model)
    if opset is None or not any(map(_hides_shapes, model.graph.node)):
        return False
    trial = onnx.ModelProto()
    numbers = count()
    inlined = False
    trial.CopyFrom(model)
    for turn in range(_MAX_PASSES):
        if not any(map(_hides_shapes, trial.graph.node)):
            break
        shapes = shapes_of(trial)
        folded = fold_shapes(trial.graph, shapes, opset)
        is_inlined_now = _inline_constant_ifs(
            trial.graph, lambda: f"tinymlaas_branch_{next(numbers)}"
        )
        nodes = Builder(opset, f"tinymlaas_sequence_{turn}")
        is_inlined_now |= sequences.unpack_sequences(trial.graph, shapes, nodes)
        inlined |= is_inlined_now
        if not (folded or is_inlined_now):
            break
    if inlined:
        remove_unused_nodes(trial.graph)
        model.CopyFrom(trial)
    return inlined


def _hides_shapes(node: Any) -> bool:
    return _is_if_node(node) or node.op_type in sequences.OPERATORS


def _is_if_node(node: Any) -> bool:
    return bool(node.op_type == "If" and node.domain in DEFAULT_DOMAINS)


def _inline_constant_ifs(graph: Any, fresh: Callable[[], str]) -> bool:
    """Replace each If of `graph` that has a constant condition; return whether there was one."""
    from onnx import numpy_helper

    constants = {tensor.name: tensor for tensor in graph.initializer}

    def inline_branch(node: Any, nodes: Builder) -> bool:
        if not (_is_if_node(node) and node.input[0] in constants):
            return False
        is_true = numpy_helper.to_array(constants[node.input[0]]).any()
        side = "then_branch" if is_true else "else_branch"
        branch = next(attribute.g for attribute in node.attribute if attribute.name == side)
        # Another branch may use the same names.
        local_names = [tensor.name for tensor in branch.initializer]
        local_names += [name for inner in branch.node for name in inner.output if name]
        rename_in_graph(branch, {name: fresh() for name in local_names})
        graph.initializer.extend(branch.initializer)
        nodes.append(*branch.node)
        for result, name in zip(branch.output, node.output, strict=False):
            if name:
                nodes.add("Identity", result.name, output=name)
        return True

    return rewrite_nodes(graph, inline_branch)
