"""Runs an ONNX model in float64, node by node.

onnxruntime computes each node for which it has a float64 kernel. NumPy computes convolutions,
average pools and the normalisation of groups. Any other node, such as Resize, stays in float32.
ONNX's own evaluator takes float64 everywhere, but it is slow, and wrong for some common nodes such
as GRU and BatchNormalization.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import numpy as np
import onnx
from onnx import TensorProto, helper, numpy_helper

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.arrays import Array
from tinymlaas.models.reference import OnnxReference
from tinymlaas.module.verify.reference.float64 import widen, windows

_Attributes = dict[str, Any]


class Float64OnnxInterpreter:
    """Runs a validated ONNX model node by node in float64, as a high-precision reference."""

    def __init__(self, data: bytes) -> None:
        """Parse the ONNX model in `data`, and widen its float constants to float64."""
        model = onnx.load_from_string(data)
        graph = model.graph
        self._constants = {x.name: widen(numpy_helper.to_array(x)) for x in graph.initializer}
        self._inputs = [x.name for x in graph.input if x.name not in self._constants]
        self._outputs = [x.name for x in graph.output]
        self._nodes = [_Node(node, model) for node in graph.node]
        # By tensor name: the last node that reads it, after which `run` frees its values.
        self._last_reader = {name: node for node in self._nodes for name in node.reads}

    def run(self, inputs: Sequence[Array]) -> list[Array]:
        """Run the ONNX model in float64. Errors of NumPy and onnxruntime are not caught."""
        values = self._constants | dict(zip(self._inputs, inputs, strict=True))
        for node in self._nodes:
            values.update(zip(node.outputs, map(widen, node.run(values)), strict=True))
            for name in node.reads.difference(self._outputs):
                if self._last_reader[name] is node:
                    values.pop(name, None)
        return [values[name] for name in self._outputs]


class _Node:
    """One ONNX node, run alone. Its onnxruntime session opens once input types are known."""

    def __init__(self, node: Any, model: Any) -> None:
        self._node = node
        self._model = model
        # The node's attributes, by name.
        self._given = {
            attribute.name: helper.get_attribute_value(attribute) for attribute in node.attribute
        }
        self.reads = frozenset(_input_tensor_names(node))
        self.outputs = [name for name in node.output if name]
        self._session: OnnxReference | None = None
        self._in_float32 = False  # set once onnxruntime has refused the node in float64
        # A cast to float32 would round, so it becomes one to float64.
        if node.op_type == "Cast" and self._given["to"] == TensorProto.FLOAT:
            next(
                attribute for attribute in node.attribute if attribute.name == "to"
            ).i = TensorProto.DOUBLE

    def run(self, values: dict[str, Array]) -> list[Array]:
        """Compute the ONNX node's outputs from `values`, the tensors computed so far."""
        node = self._node
        attributes = self._given
        has_explicit_padding = attributes.get("auto_pad", b"NOTSET") in (b"NOTSET", b"VALID")
        if (
            node.op_type in _NUMPY_OPERATORS
            and has_explicit_padding
            and not attributes.get("ceil_mode")
        ):
            operands = (values[name] for name in node.input if name)
            return [np.asarray(_NUMPY_OPERATORS[node.op_type](attributes, *operands))]
        feeds = {name: values[name] for name in sorted(self.reads) if name in values}
        if not self._in_float32:
            try:
                return self._run_in_onnxruntime(feeds)
            except UnsupportedModel:
                self._session = None
                self._in_float32 = True
        return self._run_in_onnxruntime({name: _narrow_to_float32(x) for name, x in feeds.items()})

    def _run_in_onnxruntime(self, feeds: dict[str, Array]) -> list[Array]:
        """Run the node as a model of its own, which is built for the types of the first `feeds`."""
        if self._session is None:
            inputs = [
                helper.make_tensor_value_info(name, helper.np_dtype_to_tensor_dtype(x.dtype), None)
                for name, x in feeds.items()
            ]
            outputs = [*map(helper.make_empty_tensor_value_info, self.outputs)]
            one_node_model = helper.make_model(
                helper.make_graph([self._node], "node", inputs, outputs),
                opset_imports=self._model.opset_import,
                ir_version=self._model.ir_version,
                functions=self._model.functions,
            )
            self._session = OnnxReference(one_node_model.SerializeToString())
        return self._session.run([*feeds.values()])


def _narrow_to_float32(x: Array) -> Array:
    return x.astype(np.float32) if x.dtype == np.float64 else x


def _input_tensor_names(node: Any) -> Iterator[str]:
    """Yield the names that `node` reads, also within its subgraphs."""
    yield from node.input
    for attribute in node.attribute:
        for inner in attribute.g.node:
            yield from _input_tensor_names(inner)


def _window_from_attributes(size: Sequence[int], attributes: _Attributes) -> windows.PaddedWindow:
    ones = [1] * len(size)
    pads = attributes.get("pads") or [0] * 2 * len(size)
    sides = list(zip(pads[: len(size)], pads[len(size) :], strict=True))
    return windows.PaddedWindow(
        size, attributes.get("strides") or ones, attributes.get("dilations") or ones, sides
    )


def _conv(attributes: _Attributes, x: Array, weights: Array, bias: Array | None = None) -> Any:
    result = windows.convolve(x, weights, _window_from_attributes(weights.shape[2:], attributes))
    return result if bias is None else result + bias.reshape(-1, *[1] * (x.ndim - 2))


def _average_pool(attributes: _Attributes, x: Array) -> Array:
    window = _window_from_attributes(attributes["kernel_shape"], attributes)
    return windows.average_pool(x, window, count_padding=bool(attributes.get("count_include_pad")))


def _normalise_groups(attributes: _Attributes, x: Array, scale: Array, bias: Array) -> Array:
    """Before opset 21, `scale` and `bias` have a number for each group, later for each channel."""
    groups = x.reshape(len(x), attributes.get("num_groups") or x.shape[1], -1)
    spread = np.sqrt(groups.var(-1, keepdims=True) + attributes.get("epsilon", 1e-5))
    rows = ((groups - groups.mean(-1, keepdims=True)) / spread).reshape(len(x), len(scale), -1)
    return np.asarray(rows * scale[:, None] + bias[:, None]).reshape(x.shape)


_NUMPY_OPERATORS: dict[str, Callable[..., Any]] = {
    "AveragePool": _average_pool,
    "Conv": _conv,
    "Erf": lambda _, x: np.vectorize(math.erf, otypes=[x.dtype])(x),
    "GlobalAveragePool": lambda _, x: x.mean(tuple(range(2, x.ndim)), keepdims=True),
    "GroupNormalization": _normalise_groups,
    "InstanceNormalization": _normalise_groups,
    "Sigmoid": lambda _, x: 1 / (1 + np.exp(-x)),
}
