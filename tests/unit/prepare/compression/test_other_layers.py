"""Grouped, transposed, shared, element-wise and recurrent layers, each against LiteRT."""

from dataclasses import replace

import numpy as np
import pytest

from tests.support.compiler.onnx_networks import Net
from tests.support.compression.networks import (
    SAME,
    VALID,
    Builder,
    by_litert,
    in_groups,
    npz,
    shared,
    transposed,
)
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.module.compression import Goal
from tinymlaas.models.graph import constant, from_tflite, indices
from tinymlaas.models.graph.operators import OPERATORS, WEIGHTED
from tinymlaas.models.onnx.ort import ort
from tinymlaas.models.weight_entropy import entropy
from tinymlaas.prepare.compression import channels, distillation, divergence, running
from tinymlaas.prepare.compression.network import from_graph
from tinymlaas.prepare.compression.request import CompressionRequest
from tinymlaas.prepare.compression.variant_search import search_variants
from tinymlaas.prepare.compression.variation import Augmentation
from tinymlaas.targets import catalog

TARGET = catalog.get("nucleo-l4r5zi").capability_class()
X = np.random.default_rng(0).normal(size=(4, 1, 5, 4, 3)).astype(np.float32)
# Comparisons give no real numbers, and LiteRT has no reference kernel for ELU.
LEFT_OUT = {"ELU", "EQUAL", "NOT_EQUAL", "GREATER", "GREATER_EQUAL", "LESS", "LESS_EQUAL"}
ELEMENTWISE = [
    name
    for name, each in OPERATORS.items()
    if each.elementwise and not each.own and name not in LEFT_OUT and (each.function or each.types)
]


def between_layers(middle):
    g = Builder(1, 5, 4, 3)
    g.outputs = [g.layer(middle(g, g.conv(g.inputs[0], 6, (2, 2), act=0)), 3)]
    return from_graph(g)


def assert_results_and_gradients_are_litert_s(network):
    (ours,) = running.run_in_batches(network, [X], network.outputs)
    np.testing.assert_allclose(ours[:, 0], by_litert(network, X), rtol=1e-4, atol=5e-5)
    part, want = divergence.DivergenceTerm(network.heads[0]), np.ones((4, 1, 3), np.float32)
    found = distillation.gradients(network, [part], [X, want])
    assert len(found) == len(network.trainable)
    for node, (weights, bias) in found.items():
        length = float(np.sqrt((weights**2).sum() + (bias**2).sum()))

        def loss(by, node=node, weights=weights, bias=bias):
            moved = replace(
                node, weights=node.weight_array + by * weights, bias=node.bias_array + by * bias
            )
            return part.mean_divergence(want, by_litert(network.replace_nodes([moved]), X))

        slope = (loss(2e-3 / length) - loss(-2e-3 / length)) / 4e-3
        assert slope == pytest.approx(length, rel=0.05), node.name


def test_grouped_convolution_outputs_and_gradients_match_litert():
    def grouped(g, x):
        given = x, g.weights(9, 3, 2, 2, fan=12), g.weights(9, fan=50)
        options = {"stride_h": 2, "stride_w": 1, "dilation_h_factor": 1, "dilation_w_factor": 1}
        return g.add("CONV_2D", *given, shape=(1, 3, 4, 9), padding=SAME, **options)

    assert_results_and_gradients_are_litert_s(between_layers(grouped))


@pytest.mark.parametrize(
    ("kernel", "stride", "padding", "size"),
    [
        ((3, 4), (2, 2), SAME, (10, 8)),
        ((3, 3), (2, 1), SAME, (9, 4)),
        ((2, 3), (2, 3), VALID, (10, 12)),
        ((4, 1), (1, 2), VALID, (8, 7)),
        ((1, 2), (3, 2), VALID, (15, 9)),
    ],
)
def test_transposed_convolution_outputs_and_gradients_match_litert(kernel, stride, padding, size):
    def transposed(g, x):
        shape, options = (1, *size, 5), {"stride_h": stride[0], "stride_w": stride[1]}
        given = indices(shape), g.weights(5, *kernel, 6, fan=20), x, g.weights(5, fan=50)
        return g.add("TRANSPOSE_CONV", *given, shape=shape, dtype="f4", padding=padding, **options)

    network = between_layers(transposed)
    assert_results_and_gradients_are_litert_s(network)
    assert sorted(map(len, channels.trace_channels(network).groups)) == [5, 6]


@pytest.mark.parametrize("name", [*ELEMENTWISE, "GELU", "DIV"])
def test_every_element_wise_operator_is_trained_and_pruned_through(name):
    """Compression does not name most of them: their records are all it knows."""

    def middle(g, x):
        positive = g.add("LOGISTIC", x)
        if name == "LEAKY_RELU":
            return g.add(name, x, alpha=0.1)
        if OPERATORS[name].function or name == "GELU":
            return g.add(name, positive)
        return g.add(name, positive, constant(np.linspace(0.3, 0.8, 6)))

    network = between_layers(middle)
    assert_results_and_gradients_are_litert_s(network)
    found = channels.trace_channels(network)
    (group,) = found.groups
    smaller = channels.prune(network, found.kept_masks([group[:2]]))
    assert smaller.trainable[0].weight_array.shape[0] == 4
    assert by_litert(smaller, X).shape == (4, 3)


def test_distillation_repairs_grouped_and_transposed_but_not_shared_weights():
    def middle(g, x):
        options = {"stride_h": 1, "stride_w": 1, "padding": SAME}
        dilation = {"dilation_h_factor": 1, "dilation_w_factor": 1}
        both = g.weights(6, 1, 1, 6, fan=12)
        for weights in (both, g.weights(6, 2, 2, 3, fan=24), both):
            x = g.add(
                "CONV_2D", x, weights, g.weights(6, fan=50), shape=x.shape, **options, **dilation
            )
        given = indices(x.shape), g.weights(6, 2, 2, 6, fan=48), x
        return g.add("TRANSPOSE_CONV", *given, shape=x.shape, dtype="f4", **options)

    network, random = between_layers(middle), np.random.default_rng(0)
    _, tied, *others, _ = network.trainable
    noisy = (
        replace(n, weights=n.weight_array * random.uniform(0, 2, n.weight_array.shape).astype("f4"))
        for n in others
    )
    harmed, x = network.replace_nodes(noisy), random.normal(size=(300, 1, 5, 4, 3)).astype("f4")
    (part,) = divergence.terms(network, [x], network.heads)
    teacher = distillation.Teacher(network, [x], Augmentation(((),), ((),)))
    mended = distillation.distil_student(teacher, harmed, [(part, part)], 150, lambda step: None)
    before, after = (np.std(by_litert(n, X) - by_litert(network, X)) for n in (harmed, mended))
    assert after < before / 3
    assert [
        np.array_equal(n.weight_array, tied.weight_array)
        for n in mended.nodes
        if n.owner is not None
    ] == [True] * 2


def compressed(model, x, tmp_path, **goal):
    files = model, "net.onnx", npz(x=x), "fit.npz"
    return search_variants(
        CompressionRequest(*files, TARGET, Goal(**goal), effort=0, judge=True), tmp_path
    )


@pytest.mark.wide("shared")
@pytest.mark.parametrize("make", [in_groups, transposed, shared])
def test_weights_are_rounded_to_fewer_bits(make, tmp_path):
    n, x = Net(1, 4, 2, 2), np.random.default_rng(0).normal(size=(300, 4, 2, 2)).astype("f4")
    model = n.model(make(n))
    best = compressed(model, x[:200], tmp_path, flash_bytes=21_000, max_loss=0.1).forms[0]
    assert best.form.fits
    layers = [each for each in from_tflite.read(best.model).operators if each.name in WEIGHTED]
    largest = max((each.inputs[1].data for each in layers), key=np.size)
    assert entropy(largest) < 6
    if make is shared:
        assert sum(np.array_equal(each.inputs[1].data, largest) for each in layers) == 2
    session = ort.InferenceSession(model)
    want = np.concatenate([session.run(None, {"x": each[None]})[0] for each in x[200:]])
    assert np.std(by_litert(best.model, x[200:]) - want) < 0.05 * np.ptp(want)


def recurrent(steps, width):
    n = Net(steps, 1, 6)
    given = n.weights(1, 3 * width, 6), n.weights(1, 3 * width, width)
    _, last = n("GRU", "x", *given, hidden_size=width, linear_before_reset=1, results=2)
    x = np.random.default_rng(0).normal(size=(32, steps, 1, 6)).astype("f4")
    return n.model(n.dense(n("Reshape", last, [1, width]), 3, width)), x


def test_a_recurrent_layer_is_reported_as_one(tmp_path):
    result = compressed(*recurrent(3, 64), tmp_path, flash_bytes=100_000)
    gru, dense = result.forms[0].form.layers
    assert (gru.operator, gru.weights_before, dense.weights) == ("GRU", 192 * 70, 192)


def test_compression_refuses_variants_larger_than_the_float_module(tmp_path):
    with pytest.raises(UnsupportedModel, match="compressing makes it no smaller"):
        compressed(*recurrent(2, 4), tmp_path, flash_bytes=200_000)
