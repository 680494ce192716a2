"""The steps of a compression, each against LiteRT."""

from dataclasses import replace

import numpy as np
import pytest

from tests.support.compression.networks import RELU, Builder, by_litert, of_all_kinds
from tinymlaas.prepare.compression import (
    bit_allocation,
    channels,
    distillation,
    divergence,
    ranking,
    repair,
    rounding,
    running,
    weighted,
)
from tinymlaas.prepare.compression.equalising import equalise
from tinymlaas.prepare.compression.network import OutputKind, from_graph

NETWORK = from_graph(of_all_kinds())
X, OTHERS = np.random.default_rng(0).normal(size=(2, 200, 1, 11, 9, 3)).astype(np.float32)
PARTS = divergence.terms(NETWORK, [X], NETWORK.heads)


def error(network):
    return np.mean((by_litert(network, OTHERS) - by_litert(NETWORK, OTHERS)) ** 2)


def test_training_forward_pass_matches_litert():
    (ours,) = running.run_in_batches(NETWORK, [X], NETWORK.outputs)
    np.testing.assert_allclose(ours[:, 0], by_litert(NETWORK, X), atol=2e-5)


@pytest.mark.parametrize("kind", OutputKind)
def test_gradients_match_finite_differences_of_litert(kind):
    random, x = np.random.default_rng(1), X[:4]
    part = divergence.DivergenceTerm(replace(NETWORK.heads[0], kind=kind))
    want = part.transform(random.normal(size=(4, 1, 4)).astype(np.float32) * 3)
    found = distillation.gradients(NETWORK, [part], [x, want])
    assert len(found) == len(NETWORK.trainable)
    for node, (weights, bias) in found.items():
        length = float(np.sqrt((weights**2).sum() + (bias**2).sum()))

        def loss(by, node=node, weights=weights, bias=bias):
            moved = replace(
                node, weights=node.weight_array + by * weights, bias=node.bias_array + by * bias
            )
            return part.mean_divergence(
                want, part.transform(by_litert(NETWORK.replace_nodes([moved]), x))
            )

        slope = (loss(2e-3 / length) - loss(-2e-3 / length)) / 4e-3
        assert slope == pytest.approx(length, rel=0.03), node.name


def test_equalisation_rescales_channels_without_changing_outputs():
    first, *_ = NETWORK.trainable
    even = equalise(NETWORK, [X])
    np.testing.assert_allclose(by_litert(even, OTHERS), by_litert(NETWORK, OTHERS), atol=1e-4)
    last = NETWORK.trainable[-1].inputs[0]
    before, after = (running.channel_moments(each, [X])[last].square for each in (NETWORK, even))
    assert after.max() / after.min() < before.max() / before.min() / 4
    assert not np.allclose(even.trainable[0].weight_array, first.weight_array)


def test_equalisation_does_not_blow_up_a_barely_used_channel():
    g = Builder(1, 6)
    g.outputs = [g.layer(g.layer(g.inputs[0], 8, RELU), 2)]
    network = from_graph(g)
    x, first = X.reshape(-1, 1, 6)[:64], network.trainable[0]
    bias = first.bias_array.copy()
    bias[0] = 1e-3 - (x @ first.weight_array[0]).max()
    even = equalise(network.replace_nodes([replace(first, bias=bias)]), [x])
    assert np.abs(even.trainable[0].weight_array[0] / first.weight_array[0]).max() < 4


def test_equalisation_limits_the_gain_of_inactive_channels():
    g = Builder(1, 6)
    g.outputs = [g.layer(g.layer(g.inputs[0], 40, RELU), 2)]
    network = from_graph(g)
    first = replace(network.trainable[0], bias=np.float32([0] + [-100] * 39))
    even = equalise(network.replace_nodes([first]), [X.reshape(-1, 1, 6)[:64]])
    gains = even.trainable[0].weight_array[:, 0] / first.weight_array[:, 0]
    assert gains.max() < 4 * gains[0]


def test_repair_does_not_alter_an_output_to_compensate_another_branch():
    g = Builder(1, 6)
    other, shown = g.layer(g.layer(g.inputs[0], 16, RELU), 4), g.layer(g.inputs[0], 4)
    g.outputs = [shown, g.add("ADD", other, shown)]
    network, x = from_graph(g), [X.reshape(-1, 1, 6)[:200]]
    found = channels.trace_channels(network)
    kept = found.kept_masks(group[2:] for group in found.groups)
    repaired = repair.refit_weights(network, channels.prune(network, kept), x, kept)
    got, want = (
        running.run_in_batches(each, x, network.outputs)[0] for each in (repaired, network)
    )
    np.testing.assert_allclose(got, want, atol=1e-4)


def test_pruning_channels_equals_zeroing_their_weights():
    found = channels.trace_channels(NETWORK)
    assert sorted(map(len, found.groups)) == [4, 5, 6, 8, 10, 12]
    kept = found.kept_masks(group[1::2] for group in found.groups)
    blind = NETWORK.replace_nodes(
        replace(
            node, weights=node.weight_array * weighted.broadcast_inputs(node, kept[node.inputs[0]])
        )
        for node in NETWORK.trainable
    )
    cut = channels.prune(NETWORK, kept)
    assert sum(n.weight_array.size for n in cut.trainable) < 0.4 * sum(
        n.weight_array.size for n in NETWORK.trainable
    )
    np.testing.assert_allclose(by_litert(cut, X), by_litert(blind, X), atol=2e-5)


def test_ranking_and_repair_each_lower_the_pruning_error():
    found = channels.trace_channels(NETWORK)
    ranks = ranking.rank_channels(
        NETWORK, found, PARTS, [X], divergence.Probe(NETWORK, PARTS, [X[:50]])
    )
    least = found.kept_masks(each.order[: len(each.order) // 3] for each in ranks)
    most = found.kept_masks(each.order[-(len(each.order) // 3) :] for each in ranks)
    best, worst = (
        error(repair.refit_weights(NETWORK, channels.prune(NETWORK, kept), [X], kept))
        for kept in (least, most)
    )
    assert best < worst / 1.5
    assert best < error(channels.prune(NETWORK, least)) / 3


def test_error_feedback_rounding_beats_nearest_rounding():
    ranges = dict.fromkeys(range(len(NETWORK.shapes)), (0.0, 1.0))
    grids = bit_allocation.build_quantisation_grids(NETWORK, PARTS, [X], ranges)
    rounders = {key: grid.make_rounder(0.5) for key, grid in grids.items()}
    rounded = repair.refit_weights(NETWORK, NETWORK, [X], None, rounders)
    nearest = NETWORK.replace_nodes(
        repair.round_nearest(n, rounders[n.output][0]) for n in NETWORK.trainable
    )
    assert error(rounded) < error(nearest) / 2
    for node in rounded.trainable:
        whole = rounding.int8_weights(node)
        np.testing.assert_allclose(
            whole * weighted.broadcast_outputs(node, node.steps), node.weight_array, rtol=1e-5
        )
    assert rounding.huffman_bits(rounding.int8_weights(rounded.trainable[1])) < 3.5
