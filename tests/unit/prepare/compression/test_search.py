"""Whole compressions of small models; LiteRT and onnxruntime run the results."""

from dataclasses import replace

import numpy as np
import pytest

from tests.support.compression.networks import Builder, autoencoder, by_litert, npz, wave_classifier
from tests.unit.prepare.compression.labelled_task import (
    LABELS,
    TARGET,
    X,
    accuracy,
    by_onnxruntime,
    request,
)
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.module.compression import Goal, Measure
from tinymlaas.models.graph import Tensor, to_tflite
from tinymlaas.prepare.compression.request import CompressionRequest, Watcher
from tinymlaas.prepare.compression.variant_search import search_variants


@pytest.fixture(scope="module")
def plain(tmp_path_factory):
    (only,) = search_variants(request(), tmp_path_factory.mktemp("plain")).forms
    return only


def test_a_model_that_fits_keeps_all_channels_and_bits(plain):
    assert (plain.form.name, plain.form.fits) == ("8-bit", True)
    assert accuracy(plain.model) > 0.97


def test_time_limit_is_met_by_pruning_and_each_layer_is_recorded(plain, tmp_path):
    class Seen(Watcher, list):
        found = list.append

    limit, seen = plain.form.instructions // 3, Seen()
    result = search_variants(replace(request(instructions=limit), effort=0.05), tmp_path, seen)
    best = result.forms[0]
    assert best.form.fits
    assert best.form.instructions <= limit
    assert accuracy(best.model) > 0.95
    assert best.form.loss.accuracy == pytest.approx(accuracy(best.model), abs=0.01)
    first, residual, joined, last = best.form.layers
    assert first.channels == residual.channels < 32
    assert last.weights == 4 * (residual.channels + joined.channels)
    assert "output" in last.whole
    assert seen[0].form.fits, "there was something to keep before the training"
    assert not seen[0].form.layers[0].distilled


@pytest.mark.slow
def test_flash_limit_is_met_by_fewer_bits_and_is_reproducible(plain, tmp_path):
    asked = replace(request(flash_bytes=plain.form.flash_bytes - 3000), effort=0)
    first, again = (search_variants(asked, tmp_path).forms for _ in range(2))
    assert first == again
    assert first[0].form.flash_bytes <= asked.goal.flash_bytes
    assert min(layer.coded_bits or 8 for layer in first[0].form.layers) < 5
    assert accuracy(first[0].model) > 0.95


@pytest.mark.slow
def test_compressed_onnx_has_the_same_integers_and_both_formats_load(plain, tmp_path):
    (written,) = search_variants(replace(request(), format=ModelFormat.ONNX), tmp_path).forms
    theirs, ours = by_onnxruntime(written.model), by_litert(plain.model, X)
    assert np.abs(theirs - ours).max() < 0.02 * np.ptp(ours)
    for model in (written.model, plain.model):
        result = search_variants(request(model), tmp_path)
        assert "was quantised already" in result.notes[0]
        assert np.abs(by_litert(result.forms[0].model, X) - ours).max() < 0.04 * np.ptp(ours)


def test_loose_loss_limit_does_not_prune_beyond_the_time_limit(plain, tmp_path):
    limit = plain.form.instructions * 9 // 10
    asked = replace(request(instructions=limit, max_loss=0.9), effort=0, judge=False)
    assert search_variants(asked, tmp_path).forms[0].form.instructions > 0.7 * limit


def test_distillation_learns_from_the_teacher_alone(tmp_path):
    student = wave_classifier(8, fitted=False)
    assert np.mean(by_onnxruntime(student).argmax(axis=1) == LABELS) < 0.5
    asked = replace(request(), student=student, student_name="small.onnx", effort=0.06)
    (best,) = search_variants(asked, tmp_path).forms
    assert best.form.layers[0].channels == 8
    assert accuracy(best.model) > 0.95
    with pytest.raises(UsageError, match=r"small.onnx: its inputs are float32 1×8×8×1, and"):
        search_variants(replace(asked, student=autoencoder()), tmp_path)


def test_autoencoder_is_evaluated_by_error_and_resize_is_not_pruned(tmp_path):
    random = np.random.default_rng(0)
    x = random.normal(size=(400, 8, 8, 1)).cumsum(axis=1).astype(np.float32)
    anomalies = npz(x=x[300:], labels=random.integers(2, size=100))
    asked = replace(request(autoencoder(), instructions=80_000), calibration=npz(x=x[:300]))
    result = search_variants(replace(asked, data=anomalies), tmp_path)
    best = result.forms[0]
    want, got = (by_litert(each, x[300:]) for each in (autoencoder(), best.model))
    assert best.form.loss.measure is Measure.ERROR
    error = np.sqrt(np.mean((got - want) ** 2)) / np.ptp(want)
    assert best.form.loss.value == pytest.approx(error, rel=0.05)
    assert error < 0.05
    assert (
        "these layers and their input channels were not pruned: 1 RESIZE_NEAREST_NEIGHBOR"
        in result.notes
    )
    _, before, resize, *_ = best.form.layers
    assert before.channels == resize.channels == 8
    assert sum(layer.channels for layer in best.form.layers) < 65


@pytest.mark.slow
def test_closest_variant_is_returned_if_none_fits(tmp_path):
    forms = [each.form for each in search_variants(request(flash_bytes=500), tmp_path).forms]
    assert not any(form.fits for form in forms)
    assert forms[0].flash_bytes == min(form.flash_bytes for form in forms)


def test_only_the_labelled_output_of_a_two_output_model_is_evaluated(tmp_path):
    g = Builder(1, 6)
    g.inputs.append(Tensor((1, 2)))
    both = g.add("CONCATENATION", *g.inputs, shape=(1, 8), axis=-1)
    g.outputs = [g.layer(both, 3), g.layer(both, 1)]
    x = np.random.default_rng(0).normal(size=(100, 8)).astype(np.float32)
    weights, bias = (each.data for each in g.writers[g.outputs[0]].inputs[1:])
    samples = npz(a=x[:, :6], b=x[:, 6:], labels=(x @ weights.T + bias).argmax(axis=1))
    model = to_tflite.write(g, ["a", "b", "kind", "speed"])
    result = search_variants(
        CompressionRequest(model, "m", samples, "fit.npz", TARGET, Goal(), judge=True), tmp_path
    )
    assert result.forms[0].form.loss.accuracy > 0.9
    assert "the loss is that of the labelled output 'kind', and of no other" in result.notes
