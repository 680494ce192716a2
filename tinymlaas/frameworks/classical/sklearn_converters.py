"""Gives skl2onnx our converters where it has none, or where those of version 1.20 are wrong."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any
from unittest.mock import patch

from tinymlaas.frameworks.classical import folding, gaussians, tree_estimators
from tinymlaas.frameworks.classical.tree_model import OPSETS, Link, TreeInputs
from tinymlaas.models.onnx.nodes import Builder

_ALIAS = "TinymlaasTrees"
_GAUSSIAN = "TinymlaasGaussians"
_OPTIONS = {name: [True, False] for name in ("zipmap", "raw_scores", "nocl")}


@contextmanager
def use_own_converters(parts: list[Any]) -> Iterator[None]:
    """Have skl2onnx use our converters for the estimators `parts`, and restore it afterwards."""
    from skl2onnx import _parse
    from skl2onnx._supported_operators import sklearn_operator_name_map
    from skl2onnx.common._registration import register_converter, register_shape_calculator
    from skl2onnx.operator_converters import isolation_forest

    register_converter(_ALIAS, _convert_trees, overwrite=True, options=_OPTIONS)
    register_shape_calculator(_ALIAS, _declare_shapes, overwrite=True)
    register_converter(_GAUSSIAN, _convert_gaussians, overwrite=True)
    register_shape_calculator(_GAUSSIAN, lambda operator: None, overwrite=True)
    normal = {
        type(each) for each in parts if gaussians.is_mixture(each) or gaussians.is_envelope(each)
    }
    kinds = {type(each) for each in parts if tree_estimators.is_tree_estimator(each)}
    add_tree = partial(_add_isolation_tree, isolation_forest.add_tree_to_attribute_pairs)
    with ExitStack() as patches:
        for each in (
            patch.dict(sklearn_operator_name_map, dict.fromkeys(kinds, _ALIAS)),
            patch.dict(_parse.sklearn_parsers_map, dict.fromkeys(kinds, _declare_outputs)),
            patch.dict(sklearn_operator_name_map, dict.fromkeys(normal, _GAUSSIAN)),
            patch.dict(_parse.sklearn_parsers_map, dict.fromkeys(normal, _declare_gaussians)),
            patch.object(isolation_forest, "add_tree_to_attribute_pairs", add_tree),
        ):
            patches.enter_context(each)
        yield


def _add_isolation_tree(
    add: Any, lists: Any, kind: bool, tree: Any, *rest: Any, **more: Any
) -> None:
    """Add a tree as skl2onnx does, and the sides of missing values, which it leaves out."""
    add(lists, kind, tree, *rest, **more)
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
    model, rows = operator.raw_operator, operator.inputs[0].get_first_dimension()
    width = tree_estimators.read_trees(model).width
    if len(operator.outputs) > 1:
        operator.outputs[0].type.shape, width = [rows], max(width, 2)
    operator.outputs[-1].type.shape = [rows, width]


def _convert_trees(scope: Any, operator: Any, container: Any) -> None:
    model, given = operator.raw_operator, operator.inputs[0]
    nodes = Builder(OPSETS[""], scope.get_unique_variable_name("trees"))
    trees = tree_estimators.read_trees(model)
    # Calibration asks for these, and reads only the last of two columns.
    raw = container.get_options(model, {"raw_scores": False})["raw_scores"]
    if raw and hasattr(model, "decision_function"):
        trees.link = Link.IDENTITY
    x = nodes.add("Cast", given.full_name, to=1)
    inputs = folding.find_inputs(model) or TreeInputs(exact=given.is_root)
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
            **{each.name: helper.get_attribute_value(each) for each in node.attribute},
        )
