"""Refits the weights of a pruned or rounded network, layer by layer, to match the original.

Each layer is a ridge regression about its present weights. Its bias is fitted last, which corrects
what pruning and rounding have shifted. A "value" is the number of a tensor, and a node is
identified by the value of its output. A layer's "sums" are its results before the activation.

With the centred inputs X and the remaining errors R, a block of weights changes by

    inverse(XᵀX + ridge × mean(diagonal(XᵀX)) × I) XᵀR
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.models.graph import FLOAT
from tinymlaas.models.graph.operators import FUSED
from tinymlaas.prepare.compression import operators, running, weighted
from tinymlaas.prepare.compression.network import Inputs, Network, Node

Rounder = Callable[[Array, Array], Array]
"""Rounds some columns of a `weighted.weights_as_matrix`, given the covariance of their inputs."""
Rounders = Mapping[int, tuple[Array, Rounder]]
"""By node: the step of each output channel, and what rounds to it."""
# The size of a layer's regression. A row is one position in one sample, and a column is one of the
# inputs that an output channel reads there.
_MIN_ROWS = 3000
_ROWS_PER_COLUMN = 150
_MAX_ROWS = 24_000
_MAX_ELEMENTS = 1 << 25
_BLOCK_COLUMNS = 1024  # columns that are fitted together
_RIDGE = 0.01
_RIDGE_IF_FEW_ROWS = 0.1
_MAX_TENSOR_ELEMENTS = 1 << 24  # elements of the largest value, over all samples
# A layer is run on as many samples at a time as give this many bytes of results.
_CHUNK_BYTES = 1 << 17


def max_samples(network: Network) -> int:
    """Return the most samples that refitting a network can hold in memory at once."""
    values = (*network.inputs, *(node.output for node in network.nodes))
    return max(_MAX_TENSOR_ELEMENTS // max(map(network.element_count, values)), 4)


def refit_weights(
    original: Network,
    changed: Network,
    inputs: Inputs,
    keep_masks: Mapping[int, Array] | None = None,
    rounders: Rounders | None = None,
) -> Network:
    """Refit, and optionally round, the weights of `changed` to reproduce the outputs of `original`.

    `keep_masks` has the masks of the channels of `original` that pruning has left in `changed`.
    """
    # Both networks run side by side, so that each layer sees the errors of those before it.
    original_values = running.initial_values(original, inputs)
    changed_values = running.initial_values(changed, inputs)
    last_reader = {value: node.output for node in original.nodes for value in node.inputs}
    nodes = []
    for old, node in zip(original.nodes, changed.nodes, strict=True):
        original_values |= _pre_activation_outputs(original, old, original_values)
        refitted_node = node
        if node.weights is not None:
            mask = keep_masks[node.output] if keep_masks else slice(None)
            target_sums = original_values[node.output][..., mask]
            addend = _find_residual_addend(original, old)
            # In a residual sum, this layer also makes up for the error of the other addend.
            if addend in changed_values:
                target_sums = (
                    target_sums + original_values[addend][..., mask] - changed_values[addend]
                )
            rounding = (rounders or {}).get(node.output if node.owner is None else node.owner)
            refitted_node = _refit_layer(
                node, changed_values[node.inputs[0]], target_sums, rounding
            )
            nodes.append(refitted_node)
            operators.apply_activation(old, original_values[node.output])
        changed_values |= _run_node(changed, refitted_node, changed_values)
        for value in set(node.inputs):
            if last_reader[value] == node.output:
                del original_values[value], changed_values[value]
    return changed.replace_nodes(nodes)


def round_each(network: Network, inputs: Inputs, rounders: Rounders) -> list[Node]:
    """Return each layer with its weights rounded in isolation, while all other layers
    stay exact.
    """
    values = running.initial_values(network, inputs)
    nodes = []
    last_reader = {value: node.output for node in network.nodes for value in node.inputs}
    for node in network.nodes:
        values |= _pre_activation_outputs(network, node, values)
        if node.weights is not None:
            source = values[node.inputs[0]]
            sums = values[node.output]
            if node.output in rounders:
                nodes.append(_refit_layer(node, source, sums, rounders[node.output]))
            operators.apply_activation(node, sums)
        for value in set(node.inputs):
            if last_reader[value] == node.output:
                del values[value]
    return nodes


def _pre_activation_outputs(network: Network, node: Node, values: running.Values) -> running.Values:
    """Return a node's outputs; for a layer with weights, before its fused activation."""
    linear = node if node.weights is None else replace(node, options={**node.options, FUSED: 0})
    return _run_node(network, linear, values)


def _find_residual_addend(network: Network, node: Node) -> int:
    """Return the value to which the result of `node` is added, if that is its only use; or -1."""
    readers = [reader for reader in network.nodes if node.output in reader.inputs]
    is_compared = any(head.value == node.output for head in network.heads)
    if (
        is_compared
        or operators.activation_bounds(node)
        or [reader.name for reader in readers] != ["ADD"]
    ):
        return -1
    # The ADD has two inputs, so subtracting the number of one leaves the number of the other.
    other = sum(readers[0].inputs) - node.output
    is_same_shape_activation = (
        network.shapes[other] == network.shapes[node.output] and other not in network.constants
    )
    return other if is_same_shape_activation and other != node.output else -1


def _run_node(network: Network, node: Node, values: running.Values) -> running.Values:
    inputs = [values[input_value] for input_value in node.inputs]
    if node.weights is None:
        return running.run_node(network, node, inputs)
    count = len(inputs[0])
    # The samples in a chunk; a float32 takes 4 bytes.
    size = max(_CHUNK_BYTES // network.element_count(node.output) // 4, 1)
    output = np.empty((count, *network.shapes[node.output]), FLOAT)
    for start in range(0, count, size):
        (output[start : start + size],) = running.run_node(
            network, node, [inputs[0][start : start + size]]
        ).values()
    return {node.output: output}


def round_nearest(node: Node, steps: Array) -> Node:
    """Return `node` with each weight rounded to the nearest multiple of its channel's step."""
    weight_steps = weighted.broadcast_outputs(node, steps)
    return replace(
        node, weights=np.rint(node.weight_array / weight_steps) * weight_steps, steps=steps
    )


def _refit_layer(node: Node, x: Array, want: Array, rounding: tuple[Array, Rounder] | None) -> Node:
    """Refit a layer so that its sums on the input `x` come close to `want`, before the activation.

    `rounding` has the step of each output channel, and the function that rounds to those steps.
    """
    if node.owner is not None:  # what suits this use of the weights may harm the others
        return node if rounding is None else round_nearest(node, rounding[0])
    # Sample the regression's rows. The first three axes of `view` are sample, height and width.
    view = weighted.input_patches(node, x)
    weights = weighted.weights_as_matrix(node).copy()
    groups, _, columns = weights.shape
    position_count = int(np.prod(view.shape[:3]))
    target_row_count = min(max(_ROWS_PER_COLUMN * columns, _MIN_ROWS), _MAX_ROWS)
    row_count = min(position_count, target_row_count, max(_MAX_ELEMENTS // (groups * columns), 64))
    sampled_positions = np.sort(
        np.random.default_rng(0).choice(position_count, row_count, replace=False)
    )
    patches = view[np.unravel_index(sampled_positions, view.shape[:3])]
    targets = want.reshape(position_count, -1)[sampled_positions]
    # Both as (groups, rows, columns).
    patches = patches.reshape(row_count, -1, groups, patches.shape[-1] // groups).transpose(
        2, 0, 1, 3
    )
    patches = np.ascontiguousarray(patches).reshape(groups, row_count, columns)
    targets = targets.reshape(row_count, groups, -1).swapaxes(0, 1)
    # Centre the inputs and targets, so that the bias can be fitted apart.
    row_weights = np.full((1, row_count), 1 / row_count, FLOAT)
    input_mean = row_weights @ patches
    target_mean = row_weights @ targets
    patches -= input_mean
    residual = targets - target_mean - patches @ weights.swapaxes(1, 2)
    # Fit and round a block of columns at a time. Later blocks make up for what earlier ones leave.
    for block in np.array_split(np.arange(columns), -(-columns // _BLOCK_COLUMNS)):
        column_slice = slice(block[0], block[-1] + 1)
        block_inputs = patches[:, :, column_slice]
        covariance = np.stack(
            [group_inputs.T @ group_inputs for group_inputs in block_inputs]
        ).astype(np.float64)
        ridge = max(_RIDGE, _RIDGE_IF_FEW_ROWS * columns / row_count)
        variance = np.einsum("gii->g", covariance) / len(block)
        # The floors keep the system solvable where inputs are constant.
        variance = (
            np.maximum(variance, 1e-3 * variance.mean())
            + 1e-12
            + 1e-6 * row_count * np.mean(input_mean**2)
        )
        covariance += np.eye(len(block)) * (ridge * variance)[:, None, None]
        change = np.linalg.solve(covariance, block_inputs.swapaxes(1, 2) @ residual).swapaxes(1, 2)
        block_weights = weights[:, :, column_slice] + change
        block_weights = (
            rounding[1](block_weights, covariance) if rounding else block_weights
        ).astype(FLOAT)
        if column_slice.stop < columns:
            residual -= block_inputs @ (block_weights - weights[:, :, column_slice]).swapaxes(1, 2)
        weights[:, :, column_slice] = block_weights
    bias = (target_mean - input_mean @ weights.swapaxes(1, 2)).ravel().astype(FLOAT)
    steps = rounding[0] if rounding else None
    return replace(node, weights=weighted.from_matrix(node, weights), bias=bias, steps=steps)
