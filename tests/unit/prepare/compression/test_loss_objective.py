"""A compression aims at what the evaluation will measure; LiteRT runs the results."""

import numpy as np
import pytest

from tests.support.compression.networks import by_litert, dense, npz
from tinymlaas.contract.models.evaluation import Criteria, Meaning
from tinymlaas.contract.module.compression import Goal, Measure
from tinymlaas.models.graph import from_tflite
from tinymlaas.prepare.compression import divergence, rare_classes, running
from tinymlaas.prepare.compression.network import OutputKind, from_graph
from tinymlaas.prepare.compression.request import CompressionRequest
from tinymlaas.prepare.compression.task import load_task
from tinymlaas.prepare.compression.variant_search import search_variants
from tinymlaas.targets import catalog

TARGET = catalog.get("nucleo-l4r5zi").capability_class()
X = np.random.default_rng(0).normal(size=(2000, 1, 4)).astype(np.float32)


def network_of(weights, bias, **heads):
    return from_graph(from_tflite.read(dense((weights, bias))), **heads)


def request(model, x, goal=None, **more):
    return CompressionRequest(
        model, "m", npz(x=x), "fit.npz", TARGET, goal or Goal(), judge=True, **more
    )


def test_each_output_error_is_scaled_by_its_own_variation():
    network = network_of(np.diag([100, 10, 10, 1]), np.zeros(4))
    (term,) = divergence.terms(network, [X], network.heads, {0: Meaning.VALUES})
    (want,) = running.run_in_batches(network, [X], network.outputs)
    errors = [term.mean_divergence(want, want + tenth) for tenth in np.diag([10, 1, 1, 0.1])]
    assert errors == pytest.approx([0.01 / 4 / 2] * 4, rel=0.1)


def test_autoencoder_with_low_reconstruction_error_tolerates_less():
    def loss(kept):
        network = network_of(kept * np.eye(4), np.zeros(4))
        terms = divergence.terms(network, [X], network.heads, {0: Meaning.RECONSTRUCTION})
        return divergence.to_loss(terms, 1e-4, Measure.ERROR)

    assert loss(0.99) > 0.01 > 0.003 > loss(0.8)


def test_only_rare_classes_are_oversampled():
    def with_threshold(least):
        network = network_of([[0, 0, 0, 0], [1, 0, 0, 0]], [least, 0], logits=[0])
        return rare_classes.oversample_rare_classes(network, [X], len(X))[0]

    assert with_threshold(0.5) is X
    assert np.mean(X[:, 0, 0] > 2.3) < 0.015
    assert np.mean(with_threshold(2.3)[:500, 0, 0] > 2.3) == pytest.approx(0.17, abs=0.05)


@pytest.mark.parametrize(
    ("stated", "kinds"),
    [
        ({}, [OutputKind.CLASSES, OutputKind.REAL]),
        ({"y": Meaning.LOGITS}, [OutputKind.CLASSES]),
        ({"*": Meaning.VALUES}, [OutputKind.REAL]),
    ],
)
def test_output_meaning_selects_what_compression_preserves(stated, kinds, tmp_path):
    model = dense((np.eye(4)[::-1], np.zeros(4)))
    task = load_task(request(model, X[:200], criteria=Criteria(meanings=stated)), tmp_path)
    assert [head.kind for head in task.original.heads] == kinds


def test_unlabelled_logit_loss_counts_samples_that_change_class(tmp_path):
    model = dense((np.eye(4), np.full(4, 20)))
    result = search_variants(
        request(model, X[:200], data=npz(x=X[200:]), data_name="d.npz"), tmp_path
    )
    (written,) = result.forms
    changed = np.mean(by_litert(written.model, X[200:, 0]).argmax(1) != X[200:, 0].argmax(1))
    assert written.form.loss.measure is Measure.DISAGREEMENT
    assert written.form.loss.value == pytest.approx(changed, abs=0.005)
    assert changed > 0.01


@pytest.mark.slow
def test_without_a_limit_the_search_goes_beyond_the_forecast(tmp_path):
    """The model has five copies of each channel, none of which can go without repair."""
    random = np.random.default_rng(2)
    axes = np.linalg.qr(random.normal(size=(64, 64)))[0][:8]
    first = np.tile(np.vstack([axes, -axes]), (5, 1)) + random.normal(size=(80, 64)) / 500
    model = dense((first, np.zeros(80)), ([np.zeros(80), np.full(80, 0.6)], [0, -24]))
    x = random.normal(size=(2500, 64)).astype(np.float32)
    labels = (np.abs(x @ axes.T).sum(axis=1) > 8).astype(int)
    data = {"data": npz(x=x[1000:], labels=labels[1000:]), "data_name": "check.npz"}
    asked = request(model, x[:1000], Goal(max_loss=0.02), smallest=True, effort=0.05, **data)
    result = search_variants(asked, tmp_path)
    assert result.forms[0].form.flash_bytes < 0.55 * result.plain.flash_bytes
    assert np.mean(by_litert(result.forms[0].model, x[1000:]).argmax(1) == labels[1000:]) > 0.97
