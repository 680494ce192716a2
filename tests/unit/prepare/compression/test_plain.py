"""Plain int8 with equalised channels and corrected biases; LiteRT runs the results."""

from dataclasses import replace

import numpy as np
import pytest

from tests.support.compression.networks import Builder, by_litert, npz
from tinymlaas.models.graph import constant, to_tflite
from tinymlaas.prepare.compression import plain
from tinymlaas.workers.build.models import quantised_model

X, OTHERS = np.random.default_rng(0).random((2, 128, 8, 8, 3), np.float32)


def separable(decades):
    """Return a network whose channels differ in size, as folded batch normalisation leaves them."""
    g = Builder(1, 8, 8, 3)
    x = g.conv(g.conv(g.conv(g.inputs[0], 16, (3, 3)), 16, (3, 3), each=True), 8, (1, 1), act=0)
    g.outputs = [x]
    first, depthwise, last = (each.inputs for each in g.operators)
    a, b = (10 ** g.random.uniform(-decades, 0, 16) for _ in range(2))
    first[1:] = constant(first[1].data * a[:, None, None, None]), constant(first[2].data * a)
    depthwise[1:] = constant(depthwise[1].data * b / a), constant(depthwise[2].data * b)
    last[1] = constant(last[1].data / b)
    return to_tflite.write(g, ["x", "y"])


@pytest.fixture
def both(tmp_path, monkeypatch):
    """Quantises a model as users get it, and with nothing but rounding."""

    def quantised(model, x=X):
        request = quantised_model.QuantisationRequest(model, "m.tflite", npz(x=x), "fit.npz")
        ours = quantised_model.quantise(request, tmp_path).model
        with monkeypatch.context() as patch:
            patch.setattr(quantised_model, "improve_for_int8", lambda *_: None)
            return ours, quantised_model.quantise(request, tmp_path).model

    return quantised


def errors(made, model):
    want = by_litert(model, OTHERS)
    return (by_litert(made, OTHERS) - want) / want.std()


def test_channel_equalisation_reduces_loss_on_held_out_samples(both):
    model = separable(2)
    ours, rounded = (np.sqrt(np.mean(errors(each, model) ** 2)) for each in both(model))
    assert ours < 0.03
    assert rounded > 5 * ours


def test_bias_correction_compensates_for_weights_rounded_to_zero(both):
    g = Builder(1, 8, 8, 3)
    g.outputs = [g.layer(g.inputs[0], 4)]
    weights = np.full((4, 192), 0.003)
    weights[range(4), range(4)] = 1
    g.operators[-1].inputs[1] = constant(weights)
    model = to_tflite.write(g, ["x", "y"])
    ours, rounded = (abs(errors(each, model).mean()) for each in both(model))
    assert rounded > 20 * ours


@pytest.mark.parametrize(("decades", "count"), [(0, 128), (2, 31)])
def test_accurate_model_or_few_samples_get_plain_rounding_only(both, decades, count):
    ours, rounded = both(separable(decades), X[:count])
    assert ours == rounded


def test_harmful_quantisation_correction_is_discarded(both, monkeypatch):
    def spoilt(network, _):
        return network.replace_nodes(replace(n, bias=n.bias_array + 0.5) for n in network.trainable)

    monkeypatch.setattr(plain, "_correct_biases", spoilt)
    ours, rounded = both(separable(2))
    assert ours == rounded
