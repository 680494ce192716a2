"""Finds what an ONNX model should not have been exported with, and says how to correct it."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.onnx.graph import runtime_inputs
from tinymlaas.models.onnx.node_evaluation import RANDOM
from tinymlaas.models.onnx.node_fields import attributes, input_at

_INITIAL_STATE = 5  # among the inputs of LSTM, GRU and RNN


def refuse_random_outputs(graph: Any) -> None:
    """Refuse an ONNX graph if one of its outputs depends on a random-number operator.

    Raises:
        UnsupportedModel: it does; names the outputs that can be compiled.
    """
    random_nodes = [node for node in graph.node if node.op_type in RANDOM]
    random = _find_dependent(graph, [name for node in random_nodes for name in node.output])
    outputs = [output.name for output in graph.output]
    if random.isdisjoint(outputs):
        return
    inputs = [graph_input.name for graph_input in runtime_inputs(graph)]
    deterministic_tensors = _find_dependent(graph, inputs) - random
    advice = "export its deterministic action or its probabilities, and sample in the firmware"
    if deterministic_outputs := [name for name in outputs if name in deterministic_tensors]:
        advice = (
            "keep its other outputs, with "
            f"onnx.utils.extract_model(OLD, NEW, {inputs}, {deterministic_outputs})"
        )
    raise UnsupportedModel(f"{random_nodes[0].op_type}: random numbers are not supported; {advice}")


def warn_of_swapped_batch(graph: Any, shapes: Mapping[str, tuple[int, ...]]) -> tuple[str, ...]:
    """Return a warning if a recurrent layer seems to have its time and batch axes swapped.

    The sign is a sequence of length 1 with a larger batch, and no initial state from the inputs.
    """
    computed = _find_dependent(graph, [graph_input.name for graph_input in runtime_inputs(graph)])
    for node in graph.node:
        if node.op_type in ("GRU", "LSTM", "RNN") and not attributes(node).get("layout"):
            steps, rows = (*shapes.get(node.input[0], ()), 0, 0)[:2]
            if steps == 1 < rows and input_at(node, _INITIAL_STATE) not in computed:
                return (Code.TIME_TAKEN_FOR_BATCH(layer=node.op_type, rows=rows),)
    return ()


def _find_dependent(graph: Any, names: Collection[str]) -> set[str]:
    """Return the tensors `names`, and all that depend on their values, not just on their shapes."""
    dependents = set(names)
    for node in graph.node:
        if node.op_type not in ("Shape", "Size") and not dependents.isdisjoint(node.input):
            dependents.update(filter(None, node.output))
    return dependents
