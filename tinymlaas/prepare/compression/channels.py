"""Finds the channels that must be pruned together, and removes channels from a network.

A layer with weights creates new channels. A channel keeps its number through every operator that
treats channels independently, and an addition merges the channels of its operands. With `scaling`,
the same analysis finds the channels that can be rescaled.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.models.graph.operators import traits
from tinymlaas.prepare.compression import operators, weighted
from tinymlaas.prepare.compression.network import DENSE, DEPTHWISE, Network, Node

_POOLS = ("AVERAGE_POOL_2D", "MAX_POOL_2D")
# Operators for which f(s × x) = s × f(x), with a positive factor s for each channel.
_COMMUTE_WITH_SCALING = frozenset(
    (
        *("ABS", "ADD", "CONCATENATION", "LEAKY_RELU", "MAXIMUM", "MEAN", "MINIMUM", "PAD"),
        *("RELU", "RESHAPE", "SUB", "SUM", "TRANSPOSE", *_POOLS),
    )
)


@dataclass(frozen=True)
class ChannelMap:
    """The identity of each channel across a network's tensors, and which channels can be pruned.

    `of` has the number of each channel of each computed tensor. The channels of a group occur in
    the same tensors, and may be removed one by one. `fixed` says why each other channel must stay.
    """

    of: Mapping[int, Array]
    groups: tuple[Array, ...]
    fixed: Mapping[int, str]
    count: int

    def kept_masks(self, removed: Iterable[Array]) -> dict[int, Array]:
        """Return for each value a mask of the channels that are not `removed`."""
        stays = np.ones(self.count, bool)
        for channel_ids in removed:
            stays[channel_ids] = False
        return {value: stays[numbers] for value, numbers in self.of.items()}


def trace_channels(network: Network, *, scaling: bool = False) -> ChannelMap:
    """Return the channels that can be removed, or with `scaling` those that can be rescaled."""
    return _Tracer(network, scaling).channels()


class _Tracer:
    """Numbers the channels, node by node, and joins them in a disjoint-set forest."""

    def __init__(self, network: Network, scaling: bool) -> None:
        self._network = network
        self._scaling = scaling
        # The parent of each channel in the disjoint-set forest.
        self._parents: list[int] = []
        # The channel numbers of each value, and the values that must keep theirs, with the reason.
        self._of: dict[int, Array] = {}
        self._fixed: list[tuple[int, str]] = []

    def channels(self) -> ChannelMap:
        network = self._network
        # Number the channels of every tensor, and note those that must stay.
        for value in network.inputs:
            self._protect([value], "its channels are those of an input")
        for node in network.nodes:
            output_channels = self._trace_node(node)
            if output_channels is None:
                self._protect(
                    (*node.inputs, *node.outputs), f"{node.name} needs all of its channels"
                )
            else:
                self._of[node.output] = output_channels
        self._protect([head.value for head in network.heads], "its channels are those of an output")
        # Channels that were joined get one number: that of their root.
        roots = np.array([self._find_root(channel) for channel in range(len(self._parents))], int)
        channels_by_value = {value: roots[numbers] for value, numbers in self._of.items()}
        fixed = {
            channel: reason
            for value, reason in self._fixed
            for channel in channels_by_value[value].tolist()
        }
        # Group the other channels by the tensors in which they occur.
        values_by_channel: dict[int, list[int]] = {}
        for value, numbers in channels_by_value.items():
            for channel_id in numbers.tolist():
                values_by_channel.setdefault(channel_id, []).append(value)
        groups: dict[tuple[int, ...], list[int]] = {}
        for channel_id, values in values_by_channel.items():
            if channel_id not in fixed:
                groups.setdefault(tuple(values), []).append(channel_id)
        return ChannelMap(
            channels_by_value, tuple(map(np.array, groups.values())), fixed, len(roots)
        )

    def _new_channel_ids(self, value: int) -> Array:
        first = len(self._parents)
        self._parents += range(first, first + self._network.depth(value))
        return np.arange(first, len(self._parents))

    def _protect(self, values: Sequence[int], reason: str) -> None:
        """Record that the channels of `values` must stay as they are, and the `reason`."""
        for value in values:
            if value not in self._network.constants:
                if value not in self._of:
                    self._of[value] = self._new_channel_ids(value)
                self._fixed.append((value, reason))

    def _find_root(self, number: int) -> int:
        while (parent := self._parents[number]) != number:
            self._parents[number] = self._parents[parent]
            number = parent
        return number

    def _union_channels(self, values: Sequence[int]) -> Array:
        """Join the channels at equal positions of `values`, and return their numbers."""
        first = self._of[values[0]]
        for value in values[1:]:
            for channel, other in zip(first.tolist(), self._of[value].tolist(), strict=True):
                self._parents[self._find_root(other)] = self._find_root(channel)
        return first

    def _trace_node(self, node: Node) -> Array | None:
        """Return the channel numbers of a node's result; None if the node prevents
        changing them.
        """
        network = self._network
        # Only a range from zero upwards commutes with scaling.
        bounded = self._scaling and operators.activation_bounds(node) not in (None, (0, np.inf))
        if node.weights is not None:
            return self._trace_layer_with_weights(node, bounded=bounded)
        if bounded or operators.find_numpy_implementation(network, node) is None:
            return None
        if not any(value in self._of for value in node.inputs):  # an output that is a constant
            return None
        if self._scaling and node.name not in _COMMUTE_WITH_SCALING:
            return None
        if _is_multi_input_elementwise(node) or node.name == "CONCATENATION":
            return self._trace_multi_input_node(node)
        return self._trace_single_input_node(node)

    def _trace_layer_with_weights(self, node: Node, *, bounded: bool) -> Array:
        """Return the channel numbers of a layer's result.

        `bounded` says that its activation does not commute with scaling.
        """
        # `owner` is set on layers that share their weights.
        if node.groups > 1 or node.owner is not None:
            reason = "it shares its weights" if node.groups == 1 else "its channels are in groups"
            self._protect(node.outputs, reason)
            self._protect(node.inputs, "a layer with groups or shared weights reads its channels")
            return self._of[node.output]
        source = self._of[node.inputs[0]]
        if node.name == DENSE and node.weight_array.shape[1] % len(source):
            self._protect(node.inputs, "a dense layer reads its channels in rows of another length")
        if node.name == DEPTHWISE and not self._scaling:
            return weighted.broadcast_inputs(node, source)
        if bounded:
            self._protect(node.outputs, "its activation has an upper limit")
            return self._of[node.output]
        return self._new_channel_ids(node.output)

    def _trace_multi_input_node(self, node: Node) -> Array | None:
        """Return the channel numbers of a concatenation or element-wise result; None if fixed."""
        network = self._network
        computed = [value for value in node.inputs if value in self._of]
        full_depth = [
            value for value in computed if network.depth(value) == network.depth(node.output)
        ]
        if node.name == "CONCATENATION":
            if len(computed) < len(node.inputs):
                return None
            # Inputs with fewer channels than the result are joined along the channel axis.
            if len(full_depth) < len(computed):
                return np.concatenate([self._of[value] for value in computed])
        if not full_depth or (self._scaling and len(full_depth) < len(node.inputs)):
            return None
        return self._union_channels(full_depth)

    def _trace_single_input_node(self, node: Node) -> Array | None:
        """Return the input's channel numbers if the node keeps channels apart; otherwise None."""
        network = self._network
        source = self._of[node.inputs[0]]
        depth = network.depth(node.output)
        channel_axis = len(network.shapes[node.inputs[0]]) - 1
        if node.name == "RESHAPE":
            # Channels survive if the longer of the two last axes repeats the shorter one.
            numbers = np.resize(source, depth)
            longer = max(depth, len(source))
            divides_evenly = not longer % depth and not longer % len(source)
            return (
                numbers
                if divides_evenly and (np.resize(numbers, len(source)) == source).all()
                else None
            )
        if node.name in ("MEAN", "SUM"):
            keeps_channels = channel_axis not in operators.normalised_axes(network, node)
        elif node.name == "TRANSPOSE":
            keeps_channels = operators.normalised_axes(network, node)[-1] == channel_axis
        else:
            keeps_channels = node.name not in ("SOFTMAX", "L2_NORMALIZATION") and depth == len(
                source
            )
        return source if keeps_channels else None


def _is_multi_input_elementwise(node: Node) -> bool:
    """Return whether `node` is an element-wise function of several inputs."""
    return traits(node.name).elementwise and len(node.inputs) > 1


def prune(network: Network, keep_masks: Mapping[int, Array]) -> Network:
    """Return `network` pruned to the channels that the masks in `keep_masks` select."""
    shapes = list(network.shapes)
    constants = dict(network.constants)
    nodes = []
    for value, mask in keep_masks.items():
        if not mask.all():
            shapes[value] = (*shapes[value][:-1], int(mask.sum()))
    for node in network.nodes:
        output_mask = keep_masks[node.output]
        # No channel of a grouped convolution is pruned. As for any layer, its quantisation `steps`
        # are cleared.
        if node.groups > 1:
            nodes.append(replace(node, steps=None))
        elif node.weights is not None:
            weights_of_kept_inputs = node.weight_array[
                ..., weighted.broadcast_inputs(node, keep_masks[node.inputs[0]])
            ]
            weights = np.ascontiguousarray(
                weights_of_kept_inputs
                if node.name == DEPTHWISE
                else weights_of_kept_inputs[output_mask]
            )
            nodes.append(
                replace(node, weights=weights, bias=node.bias_array[output_mask], steps=None)
            )
        elif _is_multi_input_elementwise(node) and not output_mask.all():
            for value in node.inputs:
                if value in constants and network.depth(value) > 1:
                    constants[value] = np.ascontiguousarray(constants[value][..., output_mask])
                    shapes[value] = constants[value].shape
    return replace(network.replace_nodes(nodes), shapes=tuple(shapes), constants=constants)
