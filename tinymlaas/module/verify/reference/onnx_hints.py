"""Infers likely input ranges for test inputs from the first operators of an ONNX model.

This file tells a `Tracer` what each operator does to traced tensors.
"""

from __future__ import annotations

import contextlib
import math
from typing import Any

import numpy as np

from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.models.arrays import Array
from tinymlaas.models.onnx.graph import copy_without_weights, parse_onnx
from tinymlaas.models.onnx.shapes import static_shapes
from tinymlaas.models.onnx.tree_reading import read_ensemble
from tinymlaas.module.verify.reference import budget
from tinymlaas.module.verify.reference.hints import Hints, Tracer
from tinymlaas.module.verify.reference.tree_leaves import trace_trees

_RESHAPES = ("Dropout", "Flatten", "Identity", "Reshape", "Squeeze", "Unsqueeze")
# These operators move elements in a way that is not followed, so only their values stay known.
_MOVES = ("DepthToSpace", "Expand", "Pad", "Slice", "SpaceToDepth", "Tile")
_COMPARISONS = ("Clip", "Equal", "Greater", "GreaterOrEqual", "Less", "LessOrEqual", "Max", "Min")
_INDEXING_OPERATORS = ("Gather", "GatherElements", "GatherND", "ScatterElements", "ScatterND")
_FLOAT_TYPES = (1, 10, 11)  # onnx.TensorProto: FLOAT, FLOAT16, DOUBLE
_BOOL = 9
# What tracing raises for a node that it cannot follow.
_TRACING_ERRORS = (ArithmeticError, LookupError, RecursionError, TypeError, ValueError)


def onnx_hints(static: bytes, summary: ModelSummary) -> Hints:
    """Return hints for generating test inputs, read from an ONNX model with static shapes."""
    tracer = Tracer(summary.inputs, [spec.name for spec in summary.inputs])
    graph = _Graph(parse_onnx(static), tracer)
    with np.errstate(all="ignore"):
        for node in graph.nodes:
            with contextlib.suppress(*_TRACING_ERRORS):  # hints are optional, so skip this node
                graph.trace(node)
        if summary.trees is not None:
            _trace_ensembles(graph.nodes, tracer, summary, summary.trees.missing_values)
    return tracer.hints


def _trace_ensembles(nodes: Any, tracer: Tracer, summary: ModelSummary, missing: bool) -> None:
    """Add hints for the leaves and thresholds of trees; `missing` says that they handle NaN."""
    is_integer = [np.dtype(spec.dtype.value).kind != "f" for spec in summary.inputs]
    integer_mask = np.repeat(is_integer, [spec.size for spec in summary.inputs])
    # Only trees define what NaN does; ArgMax, Max or Cast may do anything with it.
    nan = missing and all(
        node.op_type.startswith("TreeEnsemble") or node.output[0] in tracer.traced
        for node in nodes
        if any(name in tracer.traced for name in node.input)
    )
    max_inputs = budget.extra_count(summary)
    for node in nodes:
        if node.op_type.startswith("TreeEnsemble"):
            try:
                trace_trees(
                    tracer,
                    node.input[0],
                    read_ensemble(node),
                    max_inputs,
                    is_integral=integer_mask,
                    nan=nan,
                )
            except _TRACING_ERRORS:
                tracer.hints.all_leaves = False


def _attributes(node: Any) -> dict[str, Any]:
    from onnx import helper

    return {attribute.name: helper.get_attribute_value(attribute) for attribute in node.attribute}


class _Graph:
    """An ONNX graph's constants and shapes, for tracing the model's inputs through it."""

    def __init__(self, model: Any, tracer: Tracer) -> None:
        from onnx.shape_inference import infer_shapes

        self.nodes = model.graph.node
        self._tracer = tracer
        self._shapes = static_shapes(infer_shapes(copy_without_weights(model)).graph)
        self._constants = {initializer.name: initializer for initializer in model.graph.initializer}

    def _constant(self, name: str) -> Array:
        """Return the value of an ONNX constant; raise `LookupError` for any other tensor."""
        from onnx import TensorProto, numpy_helper

        constant = self._constants[name]
        value = numpy_helper.to_array(constant) if isinstance(constant, TensorProto) else constant
        return np.reshape(value, self._shapes.get(name, np.shape(value)))

    def trace(self, node: Any) -> None:
        """Record what the ONNX `node` reveals about the likely range of the model's inputs."""
        kind = node.op_type
        tracer = self._tracer
        if kind == "Constant":
            (self._constants[node.output[0]],) = _attributes(node).values()
        elif kind in ("Identity", "Cast", "Reshape") and node.input[0] in self._constants:
            if kind != "Reshape" or node.output[0] in self._shapes:
                self._constants[node.output[0]] = self._constants[node.input[0]]
        elif not any(name in tracer.traced for name in node.input):
            return
        elif kind in _INDEXING_OPERATORS and node.input[1] in tracer.traced:
            self._trace_index_bounds(node)
        elif kind == "OneHot":
            tracer.set_range(node.input[0], 0, self._constant(node.input[1]).item() - 1, index=True)
        elif kind in _COMPARISONS:
            source = next(name for name in node.input if name in tracer.traced)
            for name in node.input:
                if name in self._constants:
                    tracer.record_comparison(source, self._constant(name))
        elif kind in ("Add", "Sub", "Mul", "Div"):
            self._trace_arithmetic(node)
        else:
            self._trace_data_movement(node)
            self._trace_parameterised_layer(node)

    def _trace_index_bounds(self, node: Any) -> None:
        """Limit the indices of a Gather or Scatter to the size of what they index."""
        shape = self._shapes[node.input[0]]
        if node.op_type.endswith("ND"):
            first = _attributes(node).get("batch_dims", 0)
            count = min(shape[first : first + self._shapes[node.input[1]][-1]])
        else:
            count = shape[_attributes(node).get("axis", 0)]
        self._tracer.set_range(node.input[1], 0, count - 1, index=True)

    def _trace_arithmetic(self, node: Any) -> None:
        is_traced_first = node.input[0] in self._tracer.traced
        source, other = node.input if is_traced_first else node.input[::-1]
        value = self._constant(other).astype(np.float64)
        self._tracer.arithmetic(node.op_type, node.output[0], source, value, is_traced_first)

    def _trace_data_movement(self, node: Any) -> None:
        """Trace a node that only casts, moves or selects elements; ignore any other."""
        kind = node.op_type
        tracer = self._tracer
        attributes = _attributes(node)
        result = node.output[0]
        source = node.input[0]
        if kind == "Cast" and attributes["to"] != _BOOL:  # a truth value is not affine in a number
            tracer.trace_cast(result, source, real=attributes["to"] in _FLOAT_TYPES)
        elif kind in _RESHAPES or (kind == "Expand" and self._has_same_size(source, result)):
            shape = self._shapes.get(result)
            tracer.rearrange(result, source, None if shape is None else lambda x: x.reshape(shape))
        elif kind == "Transpose":
            tracer.rearrange(result, source, lambda x: x.transpose(attributes.get("perm")))
        elif kind == "Gather" and node.input[1] in self._constants:
            indices = self._constant(node.input[1])
            tracer.rearrange(
                result, source, lambda x: np.asarray(x.take(indices, attributes.get("axis", 0)))
            )
        elif kind == "Where" and node.input[1] in self._constants:  # replaces missing values
            tracer.rearrange(result, node.input[2], lambda x: x.reshape(self._shapes[result]))
        elif kind == "Concat":
            tracer.trace_concat(result, node.input, attributes["axis"], self._shapes)
        elif kind == "Slice" and self._constants.keys() >= set(node.input[1:]):
            tracer.rearrange(result, source, lambda x: x[self._read_slices(node, x.ndim)])
        elif kind == "Split":
            tracer.split(node.output, source, [self._shapes[name] for name in node.output])
        elif kind in _MOVES:
            for output_name in node.output:
                tracer.rearrange(output_name, source, None)

    def _has_same_size(self, first: str, other: str) -> bool:
        has_shapes = first in self._shapes and other in self._shapes
        return has_shapes and math.prod(self._shapes[first]) == math.prod(self._shapes[other])

    def _read_slices(self, node: Any, rank: int) -> tuple[slice, ...]:
        starts, ends, *rest = (self._constant(name).tolist() for name in node.input[1:])
        axes = rest[0] if rest else range(len(starts))
        steps = rest[1] if rest[1:] else [1] * len(starts)
        slices = [slice(None)] * rank
        for axis, *part in zip(axes, starts, ends, steps, strict=True):
            slices[axis] = slice(*part)
        return tuple(slices)

    def _trace_parameterised_layer(self, node: Any) -> None:
        """Take hints from the constants of a quantiser, a batch normalisation or a dense layer."""
        kind = node.op_type
        tracer = self._tracer
        attributes = _attributes(node)
        source = node.input[0]
        if kind not in ("BatchNormalization", "Gemm", "MatMul", "QuantizeLinear"):
            return
        first_constant, *other_constants = (self._constant(name) for name in node.input[1:] if name)
        if kind == "QuantizeLinear":
            zero = other_constants[0] if other_constants else np.zeros((), np.uint8)
            limits = np.iinfo(zero.dtype)
            step = float(first_constant.min())
            tracer.set_range(source, *((n - zero.mean()) * step for n in (limits.min, limits.max)))
        elif kind == "BatchNormalization":
            # The constants are scale, bias, mean and variance. The result gets a made-up name,
            # since only the hint is wanted, and the node's real output is not followed.
            channel_shape = (-1, *[1] * (len(self._shapes[source]) - 2))
            mean = other_constants[1].reshape(channel_shape)
            deviation = np.sqrt(other_constants[2].reshape(channel_shape) + 1e-5)
            tracer.scale((source, "normalised"), source, 1 / deviation, -mean / deviation)
        else:
            weights = first_constant.T if attributes.get("transB") else first_constant
            bias = (
                other_constants[0] * attributes.get("beta", 1.0)
                if other_constants
                else self._added_bias(node.output[0])
            )
            tracer.trace_dense(source, weights * np.float64(attributes.get("alpha", 1.0)), bias)

    def _added_bias(self, name: str) -> Array | float:
        """Return the constant bias that an Add node applies to the tensor `name`, or 0."""
        sums = (node.input for node in self.nodes if node.op_type == "Add" and name in node.input)
        constant_names = (
            operand for pair in sums for operand in pair if operand in self._constants
        )
        return next(map(self._constant, constant_names), 0.0)
