"""Chooses how many channels each group keeps, and how much flash is left for the weights.

RAM and time can only be saved by pruning, so they are met first. Then flash is saved by whichever
costs less divergence: fewer channels, or fewer bits.

A group is a set of channels that occur in the same tensors; see `channels`. The divergence is the
distance of the outputs from the original's. A "path" is a sequence of ever smaller widths.
"Packed" weights are stored with a Huffman code, so that coarser rounding makes them smaller.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.prepare.compression import channels, costs, repair, rounding
from tinymlaas.prepare.compression.bit_allocation import RoundingCosts
from tinymlaas.prepare.compression.costs import ModuleCosts, Options
from tinymlaas.prepare.compression.network import DEPTHWISE, Network
from tinymlaas.prepare.compression.ranking import ChannelRanking

Widths = tuple[int, ...]
"""For each group, the number of channels that stay."""
_SHARE_AFTER_DISTILLATION = 0.25
"""The share of the divergence from pruning that is expected to remain after distillation."""
# The coarseness of rounding that size estimates assume for packed weights; see `rounding`.
_TYPICAL_LEVEL = 0.4
# After pruning for RAM, this many groups are tried with some of their channels restored.
_MAX_RESTORED_GROUPS = 8
# If a limit cannot be met, the aim is this multiple of the least that is possible.
_UNREACHABLE_LIMIT_SLACK = 1.1
# How much run time counts beside the number of weights, when channels are removed for flash.
_TIME_WEIGHT = 0.3


@dataclass(frozen=True)
class CompressionPlan:
    """A proposed compression: the channels to keep, the compiler options, and predicted sizes.

    `overhead` is the module's flash without its weights, and `divergence` the predicted output
    error.
    """

    widths: Widths
    options: Options
    overhead: float
    divergence: float
    sizes: ModuleCosts


class Planner:
    """Chooses how far to prune a network to meet limits on flash, RAM and instructions.

    `estimate` gives the sizes of a quantised network.
    """

    def __init__(
        self,
        network: Network,
        channel_map: channels.ChannelMap,
        rankings: Sequence[ChannelRanking],
        prices: RoundingCosts,
        estimate: Callable[[Network, Options], ModuleCosts],
        preferred: Callable[[Sequence[tuple[float, float]]], int],
    ) -> None:
        """Prepare to plan the pruning of `network`.

        `rankings` order the channels of each group of `channel_map`. `preferred` picks the best of
        several (divergence, time) pairs.
        """
        self._network = network
        self._channels = channel_map
        self._rankings = rankings
        self._prices = prices
        self._estimate = estimate
        self._preferred = preferred
        # The results of `_estimate_sizes`, by widths and options.
        self._size_cache: dict[tuple[Widths, str], tuple[ModuleCosts, float]] = {}
        # The widths of the unpruned network.
        self.whole: Widths = tuple(len(group) for group in channel_map.groups)
        layers = network.trainable
        # Both are (layers, groups): the share of a layer's input, or of its output, that one
        # channel of the group makes up.
        self._reads = self._tensor_share_per_channel([node.inputs[0] for node in layers])
        # A depthwise layer's inputs and outputs are the same channels, which must count only once.
        self._reads[[node.name == DEPTHWISE for node in layers]] = 0
        self._writes = self._tensor_share_per_channel([node.output for node in layers])
        # Each layer's numbers of weights and output channels before pruning.
        self._weights = np.array([node.weight_array.size for node in layers], float)
        self._outputs = np.array([len(node.bias_array) for node in layers], float)
        # The pixels at which each layer applies its weights: weights × positions is its MACs.
        self._positions = np.array([network.channel_size(node.output) for node in layers], float)

    def kept_masks(self, widths: Widths) -> dict[int, Array]:
        """Return for each tensor a mask of the channels that remain after pruning to `widths`."""
        pairs = zip(self._rankings, widths, strict=True)
        return self._channels.kept_masks(ranking.order[:-width] for ranking, width in pairs)

    def plan(self, limits: ModuleCosts, options: Options, start: Widths) -> CompressionPlan:
        """Return the pruning plan with the minimum divergence that meets `limits`, or comes
        closest.

        It keeps only channels that `start` keeps.
        """
        widths = self._prune_to_fit_ram(limits.ram, options, start)
        path = self._greedy_path(widths, lambda weights: float(weights @ self._positions))
        widths = self._first_fit(
            path, options, lambda sizes: sizes.instructions, limits.instructions
        )
        return self._plan_to_fit_flash(limits.flash, options, widths)

    def _tensor_share_per_channel(self, values: Sequence[int]) -> Array:
        """Return, for each tensor and group, the fraction of the tensor that one channel
        makes up.
        """
        firsts = [group[0] for group in self._channels.groups]
        rows = [np.mean(self._channels.of[v][:, None] == firsts, axis=0) for v in values]
        return np.array(rows).reshape(len(values), len(firsts))

    def _layer_counts(self, widths: Widths) -> tuple[Array, Array]:
        """Return each layer's numbers of weights and of output channels."""
        removed_channels = np.subtract(self.whole, widths)
        output_share_left = 1 - self._writes @ removed_channels
        return self._weights * output_share_left * (
            1 - self._reads @ removed_channels
        ), self._outputs * output_share_left

    def _cost(self, group: int, width: int) -> float:
        """Return the divergence that is expected, after distillation, from pruning one group."""
        return _SHARE_AFTER_DISTILLATION * float(
            self._rankings[group].divergence[self.whole[group] - width]
        )

    def _divergence(self, widths: Widths) -> float:
        return sum(self._cost(group, width) for group, width in enumerate(widths))

    def _widths_for(self, group: int, max_width: int) -> list[int]:
        """Return the channel counts that a group may be pruned to, largest first.

        Multiples of four are favoured, since kernels are fastest with them.
        """
        count = self.whole[group]
        # A large group has at most 32 steps, each a multiple of 4. Small groups have finer steps.
        step = 4 * -(-count // 128) if count >= 16 else 2 if count >= 8 else 1
        finer = {*range(step, max_width, step), *range(4, min(max_width, 4 * step), 4)}
        return sorted({max_width, *finer}, reverse=True)

    def _greedy_path(self, start: Widths, size: Callable[[Array], float]) -> Iterator[Widths]:
        """Yield ever smaller channel counts, greedily pruning what saves most `size` per
        divergence.
        """
        widths = start
        while True:
            yield widths
            current_size = size(self._layer_counts(widths)[0])
            cuts = []
            for group, width in enumerate(widths):
                # The next smaller width, if there is one.
                for next_width in self._widths_for(group, width)[1:2]:
                    cut = _replace_group_width(widths, group, next_width)
                    saved = max(current_size - size(self._layer_counts(cut)[0]), 1e-12)
                    cuts.append(
                        ((self._cost(group, next_width) - self._cost(group, width)) / saved, cut)
                    )
            if not cuts:
                return
            widths = min(cuts)[1]

    def _estimate_sizes(self, widths: Widths, options: Options) -> tuple[ModuleCosts, float]:
        """Estimate a pruned network's sizes with typical weight rounding, and its
        non-weight flash.
        """
        key = widths, repr(sorted(options.items()))
        if key not in self._size_cache:
            keep_masks = self.kept_masks(widths)
            level = _TYPICAL_LEVEL * costs.packs_weights(options)
            network = channels.prune(self._network, keep_masks)
            network = network.replace_nodes(
                repair.round_nearest(
                    n, self._prices.grids[n.output].step_sizes(level)[keep_masks[n.output]]
                )
                for n in network.trainable
            )
            sizes = self._estimate(network, options)
            self._size_cache[key] = sizes, sizes.flash - estimate_weight_bytes(network, sizes)
        return self._size_cache[key]

    def _first_fit(
        self,
        path: Iterator[Widths],
        options: Options,
        need: Callable[[ModuleCosts], int],
        limit: int,
    ) -> Widths:
        """Return the least pruned widths on `path` whose resource `need` is within `limit`.

        If none is, return the first that comes close to the minimum.
        """
        first = next(path)
        if need(self._estimate_sizes(first, options)[0]) <= limit:
            return first
        all_widths = [first, *path]
        min_need = need(self._estimate_sizes(all_widths[-1], options)[0])
        aim = limit if min_need <= limit else min_need * _UNREACHABLE_LIMIT_SLACK
        return all_widths[
            bisect_left(
                all_widths, True, key=lambda w: need(self._estimate_sizes(w, options)[0]) <= aim
            )
        ]

    def _prune_to_fit_ram(self, limit: int, options: Options, start: Widths) -> Widths:
        """Prune channels until the module fits `limit` bytes of RAM.

        Either the largest tensors shrink, or all alike. Channels for which the arena still has room
        are then restored.
        """

        def ram(sizes: ModuleCosts) -> int:
            return sizes.ram

        # For each group, the elements of the largest tensor that has its channels.
        sizes = np.zeros(len(start))
        for value, numbers in self._channels.of.items():
            has_group = np.isin([group[0] for group in self._channels.groups], numbers)
            sizes = np.maximum(sizes, self._network.element_count(value) * has_group)
        paths = (
            self._capped_path(start, group_sizes) for group_sizes in (sizes, np.ones(len(start)))
        )
        candidates = [self._first_fit(path, options, ram, limit) for path in paths]
        widths = min(
            candidates, key=lambda w: (max(self._ram(w, options), limit), self._divergence(w))
        )
        aim = max(limit, self._ram(widths, options))
        # Give channels back to the groups whose pruning costs most, as far as the RAM allows.
        costliest = sorted(range(len(start)), key=lambda group: -self._cost(group, widths[group]))
        for group in costliest[:_MAX_RESTORED_GROUPS]:
            wider = [
                width for width in self._widths_for(group, start[group]) if width > widths[group]
            ]
            wider_candidates = [_replace_group_width(widths, group, width) for width in wider]
            if wider_candidates and self._ram(wider_candidates[-1], options) <= aim:
                widths = wider_candidates[
                    bisect_left(wider_candidates, True, key=lambda w: self._ram(w, options) <= aim)
                ]
        return widths

    def _ram(self, widths: Widths, options: Options) -> int:
        return self._estimate_sizes(widths, options)[0].ram

    def _capped_path(self, start: Widths, sizes: Array) -> Iterator[Widths]:
        """Yield ever smaller channel counts by lowering a common cap on each group's
        tensor size.
        """
        yield start
        choices = [self._widths_for(group, width) for group, width in enumerate(start)]
        channel_sizes = sizes / np.array(self.whole)
        limits = {
            width * channel_sizes[group] for group, widths in enumerate(choices) for width in widths
        }
        for limit in sorted(limits, reverse=True)[1:]:
            yield tuple(
                next(
                    (width for width in widths if width * channel_sizes[group] <= limit), widths[-1]
                )
                for group, widths in enumerate(choices)
            )

    def _plan_to_fit_flash(self, limit: int, options: Options, start: Widths) -> CompressionPlan:
        """Return the best trade of channels against bits per weight for `limit` bytes of flash.

        Estimating sizes is slow. So one plan is estimated, and the others are forecast from it. The
        best of them is estimated next, until the best is one that has been estimated.
        """

        def size(weights: Array) -> float:
            time = weights @ self._positions / (self._weights @ self._positions)
            return float(weights.sum() / self._weights.sum() + _TIME_WEIGHT * time)

        path = list(self._greedy_path(start, size))
        plans = dict[Widths, CompressionPlan]()
        widths = start
        while widths not in plans:  # the overhead is known exactly only where it was estimated
            sizes, overhead = self._estimate_sizes(widths, options)
            plans[widths] = self.forecast(
                CompressionPlan(widths, options, overhead, 0, sizes), limit
            )
            if not sizes.possible:  # nor is any that is larger
                path = path[path.index(widths) + 1 :] or path[-1:]
            # A forecast takes this plan's overhead, less the bytes of the channels it removes.
            outputs = self._layer_counts(widths)[1].sum()
            forecasts = (
                plans.get(path_widths)
                or self.forecast(
                    replace(
                        plans[widths],
                        widths=path_widths,
                        overhead=overhead
                        - costs.FOR_A_CHANNEL
                        * (outputs - self._layer_counts(path_widths)[1].sum()),
                        sizes=replace(sizes, possible=True),
                    ),
                    limit,
                )
                for path_widths in path
            )
            widths = self._choose_best_plan(list(forecasts), limit).widths
        return plans[widths]

    def _choose_best_plan(self, plans: Sequence[CompressionPlan], limit: int) -> CompressionPlan:
        """Return the preferred plan among those that fit `limit` bytes of flash, or
        come closest.
        """
        excess = [(not plan.sizes.possible, max(plan.sizes.flash, limit)) for plan in plans]
        min_excess = min(excess)
        closest_plans = [
            plan
            for plan, plan_excess in zip(plans, excess, strict=True)
            if plan_excess == min_excess
        ]
        macs = (
            float(self._layer_counts(plan.widths)[0] @ self._positions) for plan in closest_plans
        )
        return closest_plans[
            self._preferred([(p.divergence, n) for p, n in zip(closest_plans, macs, strict=True)])
        ]

    def forecast(self, plan: CompressionPlan, limit: int) -> CompressionPlan:
        """Return `plan` with its predicted flash and divergence, for weights rounded to fit
        `limit`.
        """
        weights, outputs = self._layer_counts(plan.widths)
        # Without packing, all layers are unpacked: `grids` has a key for each of them.
        unpacked = plan.sizes.unpacked if costs.packs_weights(plan.options) else self._prices.grids
        allocation = self._prices.allocate_bits(weights, outputs, limit - plan.overhead, unpacked)
        sizes = replace(plan.sizes, flash=int(plan.overhead + allocation.size))
        return replace(
            plan, sizes=sizes, divergence=self._divergence(plan.widths) + allocation.divergence
        )


def estimate_weight_bytes(network: Network, sizes: ModuleCosts) -> float:
    """Estimate the flash bytes of a quantised network's weights, packed where the module packs."""
    bits = np.array(
        [
            [8 if n.output in sizes.unpacked else rounding.huffman_bits(rounding.int8_weights(n))]
            for n in network.trainable
        ]
    )
    counts = np.array(
        [(node.weight_array.size, len(node.bias_array)) for node in network.trainable]
    )
    return float(
        RoundingCosts.layer_bytes(counts[:, 0], counts[:, 1], network.weight_uses, bits).sum()
    )


def _replace_group_width(widths: Widths, group: int, width: int) -> Widths:
    return (*widths[:group], width, *widths[group + 1 :])
