"""Gives skl2onnx our converters where it has none, or where those of version 1.20 are wrong.

skl2onnx takes three callbacks for an estimator. A parser declares its operator and outputs, a shape
calculator gives these their shapes, and a converter writes the nodes. The estimator is the
operator's `raw_operator`. A Cast with ``to=1`` converts to float32.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

from tinymlaas.models.onnx.nodes import Builder
from tinymlaas.prepare.frameworks.classical import folding, gaussians, tree_estimators
from tinymlaas.prepare.frameworks.classical.tree_model import OPSETS, Link, TreeInputs

# The names under which our converters are registered, and the options that skl2onnx may pass.
_ALIAS = "TinymlaasTrees"
_GAUSSIAN = "TinymlaasGaussians"
_OPTIONS = {name: [True, False] for name in ("zipmap", "raw_scores", "nocl")}


@contextmanager
def use_own_converters(parts: list[Any]) -> Iterator[None]:
    """Have skl2onnx use our converters for the estimators `parts`.

    Afterwards, all that was registered within this context is undone, for the user's own
    conversions. skl2onnx has no public way to do that.
    """
    from skl2onnx._parse import sklearn_parsers_map
    from skl2onnx._supported_operators import sklearn_operator_name_map
    from skl2onnx.operator_converters import isolation_forest

    tables = [(table, dict(table)) for table in (sklearn_operator_name_map, sklearn_parsers_map)]
    add_tree = isolation_forest.add_tree_to_attribute_pairs
    try:
        isolation_forest.add_tree_to_attribute_pairs = partial(_add_isolation_tree, add_tree)
        for part in parts:
            _register_converter(part)
        yield
    finally:
        isolation_forest.add_tree_to_attribute_pairs = add_tree
        for table, before in tables:
            table.update(before)
            for added in table.keys() - before.keys():
                del table[added]


def _register_converter(part: Any) -> None:
    from skl2onnx import update_registered_converter

    register = partial(update_registered_converter, type(part))
    if gaussians.is_mixture(part) or gaussians.is_envelope(part):
        register(_GAUSSIAN, lambda operator: None, _convert_gaussians, parser=_declare_gaussians)
    elif tree_estimators.is_tree_estimator(part):
        register(_ALIAS, _declare_shapes, _convert_trees, parser=_declare_outputs, options=_OPTIONS)


def _add_isolation_tree(
    add: Any, lists: Any, kind: bool, tree: Any, *rest: Any, **options: Any
) -> None:
    """Add a tree as skl2onnx does, and the sides of missing values, which it leaves out."""
    add(lists, kind, tree, *rest, **options)
    sides = tree.missing_go_to_left.tolist()
    lists["nodes_missing_value_tracks_true"][-len(sides) :] = sides


def _declare_outputs(scope: Any, model: Any, inputs: Any, custom_parsers: Any = None) -> Any:
    from skl2onnx.common.data_types import FloatTensorType, Int64TensorType

    operator = scope.declare_local_operator(_ALIAS, model)
    operator.inputs = inputs
    if hasattr(model, "predict_proba"):
        operator.outputs.append(scope.declare_local_variable("label", Int64TensorType()))
    operator.outputs.append(scope.declare_local_variable("scores", FloatTensorType()))
    return operator.outputs


def _declare_shapes(operator: Any) -> None:
    model = operator.raw_operator
    # A classifier has two outputs: its label, and at least two probabilities.
    rows = operator.inputs[0].get_first_dimension()
    width = tree_estimators.read_trees(model).width
    if len(operator.outputs) > 1:
        operator.outputs[0].type.shape = [rows]
        width = max(width, 2)
    operator.outputs[-1].type.shape = [rows, width]


def _convert_trees(scope: Any, operator: Any, container: Any) -> None:
    model = operator.raw_operator
    # The inputs of the whole model (`is_root`) are exact. Others were computed in float32.
    input_variable = operator.inputs[0]
    nodes = Builder(OPSETS[""], scope.get_unique_variable_name("trees"))
    trees = tree_estimators.read_trees(model)
    # Calibration asks for these, and reads only the last of two columns.
    raw = container.get_options(model, {"raw_scores": False})["raw_scores"]
    if raw and hasattr(model, "decision_function"):
        trees.link = Link.IDENTITY
    x = nodes.add("Cast", input_variable.full_name, to=1)
    inputs = folding.find_inputs(model) or TreeInputs(exact=input_variable.is_root)
    predictions = trees.write(nodes, x, inputs)
    results = tree_estimators.add_outputs(nodes, model, trees, predictions)
    for result, output in zip(results, operator.outputs, strict=True):
        nodes.add("Identity", result, output=output.full_name)
    add_nodes(nodes, scope, container)


def _declare_gaussians(scope: Any, model: Any, inputs: Any, custom_parsers: Any = None) -> Any:
    from skl2onnx.common.data_types import FloatTensorType, Int64TensorType

    operator = scope.declare_local_operator(_GAUSSIAN, model)
    operator.inputs = inputs
    kinds = {"label": Int64TensorType([1])}
    if gaussians.is_mixture(model):
        kinds["label"] = Int64TensorType([1, 1])
        kinds["probabilities"] = FloatTensorType([1, model.n_components])
    for name, kind in (*kinds.items(), ("scores", FloatTensorType([1, 1]))):
        operator.outputs.append(scope.declare_local_variable(name, kind))
    return operator.outputs


def _convert_gaussians(scope: Any, operator: Any, container: Any) -> None:
    model = operator.raw_operator
    nodes = Builder(OPSETS[""], scope.get_unique_variable_name("gaussians"))
    write = gaussians.write_mixture if gaussians.is_mixture(model) else gaussians.write_envelope
    results = write(nodes, model, nodes.add("Cast", operator.inputs[0].full_name, to=1))
    for result, output in zip(results, operator.outputs, strict=True):
        nodes.add("Identity", result, output=output.full_name)
    add_nodes(nodes, scope, container)


def add_nodes(nodes: Builder, scope: Any, container: Any) -> None:
    """Add the `nodes` to the graph that skl2onnx is building."""
    from onnx import helper

    for node in nodes.kept:
        container.add_node(
            node.op_type,
            list(node.input),
            list(node.output),
            op_domain=node.domain,
            op_version=OPSETS[node.domain],
            name=scope.get_unique_operator_name(node.op_type),
            **{
                attribute.name: helper.get_attribute_value(attribute)
                for attribute in node.attribute
            },
        )
