"""Gives an untrained student starting weights from which it learns quickly.

A framework's starting weights expect inputs of size 1, and batch normalisation to even out the
rest. A model file has neither, so each layer is scaled on real samples instead (Mishkin and Matas,
"All you need is a good init", 2016).

The student is trained to imitate a teacher. A "head" is a tensor at which the two are compared, and
`parts` measure their divergence there. A "spread" is a standard deviation.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.models.graph import FLOAT
from tinymlaas.models.graph.operators import FUSED
from tinymlaas.prepare.compression import divergence, running, weighted
from tinymlaas.prepare.compression.divergence import DivergenceTerm
from tinymlaas.prepare.compression.network import Inputs, Network, Node, OutputKind

# A network is untrained if its divergence is above this share of that of a constant answer.
_UNTRAINED_DIVERGENCE_SHARE = 0.8
_MIN_RELATIVE_SPREAD = 0.05  # of a layer's mean: a channel that hardly varies is not blown up


def is_untrained(
    parts: Sequence[DivergenceTerm], want: Sequence[Array], answers: Sequence[Array]
) -> bool:
    """Return whether the `answers` are about as far from `want` as a constant, or further."""
    constant = [
        np.broadcast_to(teacher_output.mean(axis=0), teacher_output.shape)
        for teacher_output in want
    ]
    return divergence.total(parts, want, answers) > _UNTRAINED_DIVERGENCE_SHARE * divergence.total(
        parts, want, constant
    )


def standardise(network: Network, inputs: Inputs, want: Sequence[Array]) -> Network:
    """Rescale each layer so that its channels have mean 0 and spread 1 on `inputs`.

    `want` has the teacher's answers for each head. A layer that gives real values gets their mean
    and spread instead, since the optimiser's steps are in units of a layer's results.
    """
    writers = {node.output: node for node in network.nodes}
    # The wanted (mean, spread) of each last layer with real outputs, by its output tensor.
    targets = {}
    for head, answers in zip(network.heads, want, strict=True):
        last_layer = writers.get(head.value)
        is_transposed = False
        while last_layer is not None and last_layer.name in ("RESHAPE", "TRANSPOSE"):
            is_transposed |= last_layer.name == "TRANSPOSE"
            last_layer = writers.get(last_layer.inputs[0])
        if last_layer is not None and head.kind is OutputKind.REAL:
            # After a transposition the channels lie elsewhere, so all get the same statistics.
            rows = answers.reshape(-1, 1 if is_transposed else network.depth(last_layer.output))
            targets[last_layer.output] = rows.mean(axis=0), rows.std(axis=0)
    activations = running.initial_values(network, inputs)
    nodes = []
    for node in network.nodes:
        node_inputs = [activations[value] for value in node.inputs]
        rescaled_node = node
        # Layers that share their weights have an `owner`, and are left alone.
        if node.weights is not None and node.owner is None:
            rescaled_node = _rescale(
                network, node, node_inputs, *targets.get(node.output, (0.0, 1.0))
            )
            nodes.append(rescaled_node)
        activations |= running.run_node(network, rescaled_node, node_inputs)
    return network.replace_nodes(nodes)


def _rescale(
    network: Network,
    node: Node,
    node_inputs: Sequence[Array],
    mean: Array | float,
    spread: Array | float,
) -> Node:
    """Return `node` with its sums, before the activation, scaled to `mean` and `spread`."""
    if not np.ptp(node.weight_array):  # as a last layer that starts at zero
        drawn = np.random.default_rng(node.output).standard_normal(node.weight_array.shape, FLOAT)
        node = replace(node, weights=drawn)
    linear = replace(node, options={**node.options, FUSED: 0})
    sums = running.run_node(network, linear, node_inputs)[node.output].reshape(
        -1, len(node.bias_array)
    )
    current_spread = sums.std(axis=0)
    factor = spread / np.maximum(
        current_spread, _MIN_RELATIVE_SPREAD * current_spread.mean() or 1.0
    )
    weights = node.weight_array * weighted.broadcast_outputs(node, factor)
    bias = (node.bias_array - sums.mean(axis=0)) * factor + mean
    return replace(node, weights=weights.astype(FLOAT), bias=bias.astype(FLOAT))
