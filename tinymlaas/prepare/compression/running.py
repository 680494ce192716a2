"""Runs a network's forward and backward passes in NumPy, and estimates their computing cost.

A "value" is the number of a tensor, and a node is identified by the value of its output. A node's
"source" is its first input. Axis 0 of every array counts the samples.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.prepare.compression import operators, weighted
from tinymlaas.prepare.compression.network import DEPTHWISE, Inputs, Network, Node

Values = dict[int, Array]
Edits = Mapping[int, Callable[[Array], Array]]
"""For some nodes, what they read in place of their source."""
# All tensors of a batch together should have no more elements, to stay in the cache.
_CACHED_ELEMENTS = 1 << 19
_MAX_BATCH_SAMPLES = 256
# Work is counted in multiplications of a matrix product. These are the equivalents for an element
# of a result, an element of an input window, a depthwise multiplication, and a node that LiteRT
# runs.
_WORK_PER_ELEMENT = 40
_WORK_PER_PATCH_ELEMENT = 10
_WORK_PER_DEPTHWISE_MAC = 12
_WORK_PER_LITERT_NODE = 5_000_000


@dataclass
class Tape:
    """The gradient functions that a forward pass records for backpropagation, by node."""

    # Those of layers with weights, and those of all other nodes.
    products: dict[int, weighted.Back] = field(default_factory=dict)
    others: dict[int, operators.Back] = field(default_factory=dict)


def take_rows(inputs: Inputs, which: Array | slice) -> list[Array]:
    """Return the samples selected by `which` from each of the model's input arrays."""
    return [samples[which] for samples in inputs]


def batches(network: Network, inputs: Inputs) -> Iterator[list[Array]]:
    """Yield the samples in batches that stay in the processor's cache."""
    elements = sum(network.element_count(node.output) for node in network.nodes)
    max_batch_size = min(max(_CACHED_ELEMENTS // max(elements, 1), 1), _MAX_BATCH_SAMPLES)
    count = len(inputs[0])
    # Take the fewest batches that will do, and make them about equally large.
    size = -(-count // -(-count // max_batch_size))
    for start in range(0, count, size):
        yield take_rows(inputs, slice(start, start + size))


def macs_per_sample(network: Network) -> int:
    """Estimate the cost, in MAC equivalents, of running one sample through `network`.

    Compression budgets its effort by this and not by the clock, so that results are reproducible.
    """
    total = 0
    for node in network.nodes:
        total += _WORK_PER_ELEMENT * network.element_count(node.output)
        # The multiplications of a layer are its weights times its pixels (`channel_size`).
        if node.weights is None:
            total += (
                _WORK_PER_LITERT_NODE
                if operators.find_numpy_implementation(network, node) is None
                else 0
            )
        elif node.name == DEPTHWISE:
            total += (
                _WORK_PER_DEPTHWISE_MAC * node.weight_array.size * network.channel_size(node.output)
            )
        else:
            total += (
                node.weight_array.size + _WORK_PER_PATCH_ELEMENT * node.weight_array[0].size
            ) * network.channel_size(node.output)
    return max(total, 1)


def sample_budget(network: Network, allowed: float, least: int, max_count: int) -> int:
    """Return how many samples `network` can run within the compute budget `allowed`."""
    return int(min(max(allowed / macs_per_sample(network), least), max_count))


def run_node(
    network: Network, node: Node, inputs: Sequence[Array], tape: Tape | None = None
) -> Values:
    """Run one node on its `inputs`, and record its gradient function on `tape`."""
    tape = tape or Tape()
    if node.weights is not None:
        result, tape.products[node.output] = weighted.run_layer(node, inputs[0])
    elif rule := operators.find_numpy_implementation(network, node):
        result, tape.others[node.output] = rule(network, node, inputs)
    else:
        return dict(zip(node.outputs, operators.run_in_litert(network, node, inputs), strict=True))
    shape = (max(map(len, inputs)), *network.shapes[node.output])
    return {node.output: operators.apply_activation(node, result).reshape(shape)}


def initial_values(network: Network, inputs: Inputs) -> Values:
    """Return the tensors that are known before a forward pass: the constants and the inputs."""
    constants = {value: data[None] for value, data in network.constants.items()}
    for node in network.nodes:
        # Such as the first state of a loop. Like all computed values it has a row for each sample.
        if node.name == "RESHAPE" and (first := constants.get(node.inputs[0])) is not None:
            constants[node.inputs[0]] = first.repeat(len(inputs[0]), axis=0)
    return constants | dict(zip(network.inputs, inputs, strict=True))


def forward(
    network: Network, inputs: Inputs, tape: Tape | None = None, edits: Edits | None = None
) -> Values:
    """Run one batch through `network`, and return every tensor by its number."""
    values = initial_values(network, inputs)
    for node in network.nodes:
        node_inputs = [values[input_value] for input_value in node.inputs]
        if edits and node.output in edits:
            node_inputs[0] = edits[node.output](node_inputs[0])
        values |= run_node(network, node, node_inputs, tape)
    return values


def run_in_batches(
    network: Network, inputs: Inputs, tensor_numbers: Sequence[int], edits: Edits | None = None
) -> list[Array]:
    """Run any number of samples through `network` in batches, and return the numbered tensors."""
    runs = (forward(network, batch, edits=edits) for batch in batches(network, inputs))
    parts = [[values[number] for number in tensor_numbers] for values in runs]
    return [np.concatenate(tensor_batches) for tensor_batches in zip(*parts, strict=True)]


@dataclass(frozen=True)
class Gradient:
    """The loss gradients at one layer: for its pre-activation output, input, weights and bias."""

    node: Node
    sums: Array
    source: Array | None
    weights: Array
    bias: Array


def backward(network: Network, values: Values, tape: Tape, seeds: Values) -> Iterator[Gradient]:
    """Backpropagate from the gradients `seeds`, and yield those of each layer with weights."""
    # The gradients that have reached each value so far.
    pending = dict(seeds)
    for node in reversed(network.nodes):
        if node.output not in pending or node.output not in network.weight_dependent:
            continue
        gradient = operators.backprop_activation(
            node, values[node.output], pending.pop(node.output)
        )
        input_gradients: Sequence[Array] = ()
        if node.output in tape.products:
            needs_input_gradient = node.inputs[0] in network.weight_dependent
            source, weights, bias = tape.products[node.output](gradient, needs_input_gradient)
            yield Gradient(node, gradient, source, weights, bias)
            input_gradients = () if source is None else (source,)
        elif node.output in tape.others:
            input_gradients = tape.others[node.output](gradient)
        for value, part in zip(node.inputs, input_gradients, strict=False):
            if value in network.weight_dependent:
                shaped = part.reshape(values[value].shape)
                pending[value] = pending[value] + shaped if value in pending else shaped


@dataclass(frozen=True)
class ChannelMoments:
    """The mean, the mean square and the largest magnitude of each channel of a value."""

    mean: Array
    square: Array
    peak: Array


def channel_moments(network: Network, inputs: Inputs) -> dict[int, ChannelMoments]:
    """Return the per-channel mean, mean square and peak of each activation over `inputs`."""
    moments: dict[int, ChannelMoments] = {}
    for batch in batches(network, inputs):
        for value, x in forward(network, batch).items():
            if value in network.constants or not x.size:
                continue
            # Padding for a maximum stands for minus infinity.
            rows = np.maximum(x.reshape(-1, network.depth(value)).astype(np.float32), -1e15)
            # With these weights, the sums over all batches are the means over all samples.
            row_weights = np.full(len(rows), len(x) / len(rows) / len(inputs[0]), np.float32)
            new = ChannelMoments(
                row_weights @ rows, row_weights @ (rows * rows), np.abs(rows).max(axis=0)
            )
            if old := moments.get(value):
                peak = np.maximum(old.peak, new.peak)
                new = ChannelMoments(old.mean + new.mean, old.square + new.square, peak)
            moments[value] = new
    return moments
