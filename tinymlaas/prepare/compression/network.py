"""Represents a float model for compression, so that its weights and channel counts can change.

Tensors are numbered, and throughout this package a "value" is such a number. An array for a value
has one more axis than its shape: the samples, first. A "head" is a tensor at which a compressed
network is compared with the original.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Container, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import Enum
from functools import cached_property
from math import prod
from typing import Any

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.models.graph import (
    FLOAT,
    Affine,
    Graph,
    Operator,
    Origin,
    Shape,
    Tensor,
    constant,
    indices,
)
from tinymlaas.models.graph.operators import WEIGHTED

CONV = "CONV_2D"
DEPTHWISE = "DEPTHWISE_CONV_2D"
DENSE = "FULLY_CONNECTED"
TRANSPOSED = "TRANSPOSE_CONV"
Inputs = Sequence[Array]
"""An array for each input of a model, with the samples along its first axis."""
# Identifies a layer's weights: the operator's name, and their shape and bytes.
_Content = tuple[str, Shape, bytes]


@dataclass(frozen=True, eq=False)
class Node:
    """One TFLite operator of a network under compression.

    Attributes:
        name: The operator's name in TFLite, such as CONV_2D.
        inputs: The numbers of the tensors that it reads. With `weights`, its activation is the only
            one.
        outputs: The numbers of the tensors that it writes.
        options: The operator's options, such as its strides.
        origin: The operator of the user's file that it comes from.
        weights: Its trainable weights, or None if it has none.
        bias: One number for each output channel, if it has `weights`.
        steps: The step of each output channel. Weights that have been rounded are whole multiples
            of it.
        groups: The number of a convolution's groups.
        size: The height and width of a transposed convolution's result.
        owner: If several nodes share their weights, the `output` of the first of them.
    """

    name: str
    inputs: tuple[int, ...]
    outputs: tuple[int, ...]
    options: Mapping[str, Any] = field(default_factory=dict)
    origin: Origin = field(default_factory=Origin)
    weights: Array | None = None
    bias: Array | None = None
    steps: Array | None = None
    groups: int = 1
    size: Shape = ()
    owner: int | None = None

    @property
    def is_ordinary_layer(self) -> bool:
        """Whether the layer is not transposed, has no groups, and shares its weights with
        no other.
        """
        return self.name != TRANSPOSED and self.groups == 1 and self.owner is None

    @property
    def output(self) -> int:
        """The number of the node's first output tensor, which identifies it in copies of the
        network.
        """
        return self.outputs[0]

    @property
    def weight_array(self) -> Array:
        """The weights of a node that has some."""
        assert self.weights is not None  # noqa: S101 - for the type checker
        return self.weights

    @property
    def bias_array(self) -> Array:
        """The bias of a node that has weights."""
        assert self.bias is not None  # noqa: S101 - for the type checker
        return self.bias


class OutputKind(Enum):
    """How a network output is interpreted: class logits, binary logits, or plain real values."""

    CLASSES = "classes"
    BINARY = "binary"
    REAL = "real"


@dataclass(frozen=True)
class ComparedOutput:
    """A tensor at which a compressed network is compared with the original; `beta`
    scales logits.
    """

    value: int
    kind: OutputKind
    beta: float = 1.0


@dataclass(frozen=True, eq=False)
class Network:
    """A float model under compression, with numbered tensors.

    Attributes:
        shapes: The shape of each tensor, by its number.
        dtypes: The element type of each tensor, by its number.
        constants: The content of the constant tensors, by their numbers.
        inputs: The numbers of the model's input tensors.
        outputs: The numbers of the model's output tensors.
        nodes: The nodes that compute the `heads`.
        tail: The nodes that turn the heads into the model's outputs, such as a final softmax.
        heads: The tensors at which the network is compared with the original.
        floats: The `output` of each node that is not quantised.
        is_student: Whether it is a new network in an original's place.
    """

    shapes: tuple[Shape, ...]
    dtypes: tuple[np.dtype[Any], ...]
    constants: Mapping[int, Array]
    inputs: tuple[int, ...]
    outputs: tuple[int, ...]
    nodes: tuple[Node, ...]
    tail: tuple[Node, ...]
    heads: tuple[ComparedOutput, ...]
    floats: frozenset[int] = frozenset()
    is_student: bool = False

    @cached_property
    def trainable(self) -> tuple[Node, ...]:
        """The layers with trainable weights; of layers that share weights, only the first."""
        owners = (node for node in self.nodes if node.owner in (None, node.output))
        return tuple(node for node in owners if node.weights is not None)

    @cached_property
    def weight_uses(self) -> Array:
        """For each layer with trainable weights, the number of nodes that use those weights."""
        owners = Counter(node.owner for node in self.nodes)
        return np.array([owners[node.output] or 1 for node in self.trainable])

    @cached_property
    def weight_dependent(self) -> frozenset[int]:
        """The numbers of the tensors that depend on trainable weights."""
        dependent_values: set[int] = set()
        for node in self.nodes:
            if node.weights is not None or dependent_values.intersection(node.inputs):
                dependent_values.update(node.outputs)
        return frozenset(dependent_values)

    def depth(self, value: int) -> int:
        """Return the number of channels of `value`: they lie along its last axis."""
        return self.shapes[value][-1] if self.shapes[value] else 1

    def element_count(self, value: int) -> int:
        """Return the number of elements of `value` in one sample."""
        return prod(self.shapes[value])

    def channel_size(self, value: int) -> int:
        """Return how many elements of `value` each channel has."""
        return prod(self.shapes[value][:-1])

    def replace_nodes(self, nodes: Iterable[Node]) -> Network:
        """Return a copy of the network in which `nodes` replace the nodes with the same outputs.

        Nodes that share the weights of one of them get its new weights.
        """
        new = {node.output: node for node in nodes}
        for node in self.nodes:
            if node.owner in new and node.owner != node.output:
                owner = new[node.owner]
                new[node.output] = replace(node, weights=owner.weights, steps=owner.steps)
        return replace(self, nodes=tuple(new.get(node.output, node) for node in self.nodes))


def from_graph(
    graph: Graph,
    *,
    logits: Container[int] = (),
    guessed: Iterable[int] = (),
    state: Container[int] = (),
    usual_only: bool = False,
) -> Network:
    """Convert a simplified float graph into a `Network` that compression can modify.

    Args:
        graph: The model.
        logits: The positions of the outputs that are logits, even without a softmax.
        guessed: Those of `logits` that may be plain values after all. Each gets a second head,
            after those of all outputs, which keeps the values themselves.
        state: The positions of the outputs that are state.
        usual_only: Whether only `Node.is_ordinary_layer` layers can be changed.
    """
    tensors: list[Tensor] = []
    numbers: dict[Tensor, int] = {}

    def number(x: Tensor) -> int:
        if x not in numbers or x.data is not None:  # each reader may cut its constant differently
            numbers[x] = len(tensors)
            tensors.append(x)
        return numbers[x]

    # Convert each operator to a node. `WEIGHTED` gives the positions of a layer's inputs.
    uses = Counter(_weights_key(operator) for operator in graph.operators)
    inputs = tuple(map(number, graph.inputs))
    nodes = []
    owners: dict[_Content, int] = {}
    for graph_operator in graph.operators:
        content = _weights_key(graph_operator)
        layer = None if content is None else _trainable_node(graph_operator)
        if layer is None or (usual_only and (uses[content] > 1 or not layer.is_ordinary_layer)):
            node_inputs = tuple(map(number, graph_operator.inputs))
            node_outputs = tuple(map(number, graph_operator.outputs))
            nodes.append(
                Node(
                    graph_operator.name,
                    node_inputs,
                    node_outputs,
                    graph_operator.options,
                    graph_operator.origin,
                )
            )
            continue
        source = number(graph_operator.inputs[WEIGHTED[graph_operator.name].source])
        layer = replace(layer, inputs=(source,), outputs=tuple(map(number, graph_operator.outputs)))
        if content is not None and uses[content] > 1:  # as in an unrolled LSTM; stored only once
            layer = replace(layer, owner=owners.setdefault(content, layer.output))
        nodes.append(layer)
    outputs = tuple(map(number, graph.outputs))
    # Find the head of each output. The nodes that no head needs are the tail.
    writers = {value: node for node in nodes for value in node.outputs}
    heads = tuple(
        ComparedOutput(value, OutputKind.REAL)
        if position in state
        else _find_compared_output(value, writers, tensors, classifier=position in logits)
        for position, value in enumerate(outputs)
    )
    heads += tuple(ComparedOutput(heads[position].value, OutputKind.REAL) for position in guessed)
    needed = {head.value for head in heads}
    for node in reversed(nodes):
        if needed.intersection(node.outputs):
            needed.update(node.inputs, node.outputs)
    return Network(
        shapes=tuple(x.shape for x in tensors),
        dtypes=tuple(x.dtype for x in tensors),
        constants={
            value_number: x.data for value_number, x in enumerate(tensors) if x.data is not None
        },
        inputs=inputs,
        outputs=outputs,
        nodes=tuple(node for node in nodes if node.output in needed),
        tail=tuple(node for node in nodes if node.output not in needed),
        heads=heads,
    )


def _weights_key(operator: Operator) -> _Content | None:
    """Return a key that identifies a layer's weights by content; None if they are not trainable."""
    if operator.name not in WEIGHTED:
        return None
    weights = operator.inputs[1]
    bias = operator.inputs[WEIGHTED[operator.name].bias :]
    if weights.data is None or not weights.data.size or weights.dtype != FLOAT:
        return None
    if any(tensor.data is None for tensor in bias):
        return None
    return operator.name, weights.shape, weights.data.tobytes()


def _trainable_node(operator: Operator) -> Node:
    """Convert an operator with trainable weights to a `Node`, without its inputs and outputs."""
    input_positions = WEIGHTED[operator.name]
    weights = operator.inputs[1]
    output = operator.outputs[0]
    bias_inputs = operator.inputs[input_positions.bias :]
    bias = np.asarray(
        bias_inputs[0].data if bias_inputs else np.zeros(output.shape[-1]), FLOAT
    ).ravel()
    return Node(
        name=operator.name,
        inputs=(),
        outputs=(),
        options=operator.options,
        origin=operator.origin,
        weights=weights.data,
        bias=bias,
        groups=operator.inputs[0].shape[3] // weights.shape[3] if operator.name == CONV else 1,
        size=output.shape[1:3] if operator.name == TRANSPOSED else (),
    )


def _find_compared_output(
    value: int, writers: Mapping[int, Node], tensors: Sequence[Tensor], *, classifier: bool
) -> ComparedOutput:
    """Return the tensor at which the output `value` is compared with the original's.

    That is the logits before a final softmax, sigmoid or arg-max, looking through reshapes. Without
    one it is the output itself.
    """
    has_several_elements = prod(tensors[value].shape) > 1
    head = ComparedOutput(
        value, OutputKind.CLASSES if classifier and has_several_elements else OutputKind.REAL
    )
    while (node := writers.get(value)) is not None:
        value = node.inputs[0]
        if node.name in ("SOFTMAX", "LOG_SOFTMAX"):
            return ComparedOutput(value, OutputKind.CLASSES, node.options.get("beta", 1.0))
        if node.name == "LOGISTIC" and (
            head.kind is OutputKind.CLASSES or not has_several_elements
        ):
            return ComparedOutput(value, OutputKind.BINARY)
        if node.name == "ARG_MAX" and _is_channel_axis(tensors[value], tensors[node.inputs[1]]):
            head = ComparedOutput(value, OutputKind.CLASSES)
        elif node.name != "RESHAPE":
            break
        elif head.kind is OutputKind.CLASSES and tensors[head.value].shape[-1] == 1:
            # ONNX has logits of shape (1, classes, 1, 1), so look before that reshape.
            head = ComparedOutput(value, OutputKind.CLASSES)
    return head


def _is_channel_axis(x: Tensor, axis: Tensor) -> bool:
    return axis.data is not None and int(axis.data.flat[0]) % len(x.shape) == len(x.shape) - 1


def to_graph(network: Network, nodes: Sequence[Node] | None = None) -> tuple[Graph, list[Tensor]]:
    """Convert `network`, or only its `nodes`, to a float graph; also return the tensors
    by number.
    """
    tensors = [
        Tensor(shape, dtype, network.constants.get(number))
        for number, (shape, dtype) in enumerate(zip(network.shapes, network.dtypes, strict=True))
    ]
    graph = Graph([tensors[value] for value in network.inputs])
    for node in (*network.nodes, *network.tail) if nodes is None else nodes:
        inputs = [tensors[value] for value in node.inputs]
        if node.weights is not None:
            (source,) = inputs
            weights = constant(node.weight_array)
            # TFLite's TRANSPOSE_CONV takes the output's shape first, and the activation third.
            transposed = [indices(network.shapes[node.output]), weights, source]
            inputs = [
                *(transposed if node.name == TRANSPOSED else (source, weights)),
                constant(node.bias_array),
            ]
            if node.steps is not None:
                inputs[1].affine = Affine.symmetric(node.steps, WEIGHTED[node.name].axis)
        elif node.name == "RESHAPE":
            # Pruning may have changed the shape, so the operand is written anew.
            inputs[1:] = [indices(network.shapes[node.output])]
        outputs = [tensors[value] for value in node.outputs]
        graph.append(Operator(node.name, inputs, outputs, dict(node.options), node.origin))
    graph.outputs = [tensors[value] for value in network.outputs]
    return graph, tensors
