"""Reports what compression did to each layer: channels pruned, bits per weight, distillation."""

from __future__ import annotations

from collections import Counter
from collections.abc import Container, Iterable, Sequence

from tinymlaas.contract.module.compression import LayerChange
from tinymlaas.models.graph.operators import WEIGHTED, traits
from tinymlaas.prepare.compression import operators, rounding
from tinymlaas.prepare.compression.channels import ChannelMap
from tinymlaas.prepare.compression.network import Network, Node

# Reasons for `LayerChange.whole`, which says why a layer has kept all its channels.
_OTHER = "it is of a kind that is not compressed"
_COMPUTED = "its weights are computed"


def describe_layer_changes(
    before: Network,
    after: Network,
    channels: ChannelMap,
    unpacked: Container[int],
    *,
    distilled: bool,
) -> tuple[LayerChange, ...]:
    """Describe how compression changed each layer with weights, and which layers it left alone.

    An operator of the user's file that became several, such as a GRU, is one layer again.
    `channels.fixed` says why a channel could not be pruned. `unpacked` has the output tensors of
    the layers whose weights are stored without a Huffman code.
    """
    changed = {node.output: node for node in after.nodes}
    layer_changes = []
    for nodes in _reportable_node_groups(before):
        changes = []
        for old in nodes:
            change = LayerChange(
                layer=str(old.origin),
                operator=_layer_type(nodes),
                channels_before=before.depth(old.output),
                channels=after.depth(old.output),
                whole=_COMPUTED if old.name in WEIGHTED else _OTHER,
            )
            if old.weights is not None:
                reasons = [
                    channels.fixed.get(channel) for channel in channels.of[old.output].tolist()
                ]
                weight_fields = _weight_bit_stats(
                    changed[old.output], packed=old.output not in unpacked
                ) | {
                    "weights_before": old.weight_array.size,
                    "distilled": distilled and old.owner is None,
                    "whole": reasons[0] if all(reasons) else None,
                }
                change = change.model_copy(update=weight_fields)
            changes.append(change)
        layer_changes.append(_merge_layer_changes(changes))
    return tuple(layer_changes)


def _reportable_node_groups(network: Network) -> list[list[Node]]:
    """Return the nodes worth reporting, grouped by the operator of the file that they come from."""
    # Operators that only move data are no layers to a user; an unrolled loop has hundreds.
    unprunable_nodes = {node for node in network.nodes if _is_unprunable_operator(network, node)}
    reportable_nodes = {
        *network.trainable,
        *(node for node in unprunable_nodes if not traits(node.name).moves),
    }
    return _group_by_source_operator(node for node in network.nodes if node in reportable_nodes)


def _group_by_source_operator(nodes: Iterable[Node]) -> list[list[Node]]:
    nodes_by_origin: dict[object, list[Node]] = {}
    for node in nodes:
        nodes_by_origin.setdefault(str(node.origin) or node, []).append(node)
    return list(nodes_by_origin.values())


def _layer_type(nodes: Sequence[Node]) -> str:
    """Return the type of the layer that `nodes` make up."""
    first = nodes[0]
    # Nodes with an `owner` share their weights, as the time steps of an unrolled LSTM do.
    unrolled = len(nodes) > 1 or first.owner is not None
    return first.origin.label if unrolled and first.origin.label else first.name


def _weight_bit_stats(node: Node, *, packed: bool) -> dict[str, object]:
    """Return the fields of a `LayerChange` that count a layer's weights and their bits."""
    if node.steps is None:  # it stays in float
        return {"weights": node.weight_array.size, "bits": 32}
    values = rounding.int8_weights(node)
    # Two's complement holds -n in as many bits as n - 1. The sign takes one more.
    largest = max(int(values.max()), -int(values.min()) - 1, 1)
    coded = round(rounding.huffman_bits(values), 2) if packed else None
    return {"weights": values.size, "bits": largest.bit_length() + 1, "coded_bits": coded}


def _merge_layer_changes(changes: Sequence[LayerChange]) -> LayerChange:
    """Merge the compression records of a layer's parts into one, with the last part's channels."""
    parts = [change for change in changes if change.weights]
    if len(parts) < 2:
        return (parts or changes)[-1]
    weights = sum(part.weights for part in parts)
    coded = sum(part.weights * (part.coded_bits or 8) for part in parts) / weights
    total = {
        "weights_before": sum(part.weights_before for part in parts),
        "weights": weights,
        "bits": max(part.bits or 0 for part in parts),
        "coded_bits": round(coded, 2) if any(part.coded_bits for part in parts) else None,
        "distilled": any(part.distilled for part in parts),
    }
    return parts[-1].model_copy(update=total)


def _is_unprunable_operator(network: Network, node: Node) -> bool:
    return node.weights is None and operators.find_numpy_implementation(network, node) is None


def unpruned_operator_notes(network: Network) -> tuple[str, ...]:
    """Return a note for the user that lists the operators which compression could not prune."""
    unprunable_nodes = (node for node in network.nodes if _is_unprunable_operator(network, node))
    counts = Counter(map(_layer_type, _group_by_source_operator(unprunable_nodes)))
    kinds = ", ".join(f"{count} {name}" for name, count in counts.items())
    return (f"these layers and their input channels were not pruned: {kinds}",) if counts else ()
