"""Adds distillation targets at each pixel for networks that end in a global average pool.

The layer after a global average can be applied before it. That gives an answer for each pixel, and
so far more to learn from each sample. Such an extra target is a "hint".

A "head" is a tensor at which the pruned network is compared with the original, such as the logits.
"""

from __future__ import annotations

from dataclasses import dataclass, field

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.prepare.compression import running
from tinymlaas.prepare.compression.divergence import DivergenceTerm
from tinymlaas.prepare.compression.network import (
    DEPTHWISE,
    ComparedOutput,
    Inputs,
    Network,
    Node,
    OutputKind,
)

# The factor on a hint's loss, which is the mean square error divided by the variance.
_HINT_LOSS_WEIGHT = 15.0


@dataclass(frozen=True)
class HintTerm(DivergenceTerm):
    """A distillation loss on a feature map: each pixel's logits, minus their average over the
    image.
    """

    # The weights of the layer after the pool, as (outputs, channels).
    weights: Array = field(kw_only=True)

    def transform(self, x: Array) -> Array:
        """Return the centred logits of each pixel of `x`, with shape (samples, pixels, outputs)."""
        logits = (x.reshape(-1, x.shape[-1]) @ self.weights.T).reshape(
            len(x), -1, len(self.weights)
        )
        return np.asarray(logits - logits.mean(axis=1, keepdims=True))

    def gradient(self, want: Array, x: Array) -> Array:
        """Return the gradient of the per-pixel distillation loss at the feature map `x`."""
        error = (self.transform(x) - want) * (_HINT_LOSS_WEIGHT / self.variance / want[0].size)
        return np.asarray(error.reshape(-1, len(self.weights)) @ self.weights).reshape(x.shape)


def build_hint_terms(
    original: Network, pruned: Network, inputs: Inputs
) -> list[tuple[HintTerm, HintTerm]]:
    """Return per-pixel distillation terms, as (original, pruned), for outputs after a global
    average.
    """
    term_pairs = []
    for head in original.heads[: len(original.outputs)]:
        if (pair := _layer_after_global_pool(original, head.value)) is None:
            continue
        layer, feature_map = pair
        terms = []
        for network in (original, pruned):
            (node,) = (candidate for candidate in network.nodes if candidate.output == layer.output)
            weights = node.weight_array.reshape(len(node.bias_array), -1)
            if head.kind is OutputKind.CLASSES:  # only differences between classes count
                weights = weights - weights.mean(axis=0)
            terms.append(HintTerm(ComparedOutput(feature_map, OutputKind.REAL), weights=weights))
        variance = float(
            terms[0].transform(running.run_in_batches(original, inputs, [feature_map])[0]).var()
        )
        # Only the pruned network's term computes gradients, so only it needs the variance.
        if variance > 0:
            term_pairs.append(
                (terms[0], HintTerm(terms[1].head, variance, weights=terms[1].weights))
            )
    return term_pairs


def _layer_after_global_pool(network: Network, value: int) -> tuple[Node, int] | None:
    """Return the layer that computes `value` from a global average pool, and that pool's input."""
    writers = {node.output: node for node in network.nodes}

    def writer(value: int) -> Node | None:
        while (node := writers.get(value)) and node.name == "RESHAPE":
            value = node.inputs[0]
        return node

    layer = writer(value)
    if layer is None or layer.weights is None or layer.name == DEPTHWISE:
        return None
    average = writer(layer.inputs[0])
    if average is None or average.name not in ("AVERAGE_POOL_2D", "MEAN"):
        return None
    # A pool is global if it leaves one value for each channel. The layer must read just these.
    sizes = {
        network.element_count(average.output),
        network.depth(average.output),
        layer.weight_array[0].size,
    }
    is_global_pool = sizes == {network.depth(average.inputs[0])}
    return (layer, average.inputs[0]) if is_global_pool else None
