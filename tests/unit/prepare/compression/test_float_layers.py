"""Compressing around layers that int8 would damage, judged by scikit-learn on fresh samples."""

import warnings

import numpy as np
import pytest

from tests.support.compression.networks import npz
from tinymlaas.contract.codes import Code
from tinymlaas.contract.module.compression import Goal
from tinymlaas.models.quantising import quantised
from tinymlaas.models.reference import open_reference
from tinymlaas.models.summary import summarise
from tinymlaas.prepare.compression.request import CompressionRequest
from tinymlaas.prepare.compression.variant_search import search_variants
from tinymlaas.targets import catalog

pytestmark = pytest.mark.full_setup
TARGET = catalog.get("nucleo-l4r5zi").capability_class()
FLASH = 9000


@pytest.fixture(scope="module")
def fitted():
    from sklearn.datasets import make_classification
    from sklearn.neural_network import MLPClassifier
    from sklearn.pipeline import make_pipeline
    from sklearn.preprocessing import StandardScaler

    x, y = make_classification(900, 12, n_informative=8, n_classes=3, class_sep=2, random_state=0)
    x = ((x + 5) * np.logspace(-3, 3, 12)).astype("f4")
    network = MLPClassifier((80, 80), max_iter=30, random_state=0)
    with warnings.catch_warnings(action="ignore"):
        return make_pipeline(StandardScaler(), network).fit(x[:600], y[:600]), x


def _export(model, x):
    from skl2onnx import to_onnx

    return to_onnx(model, x[:1], options={"zipmap": False}).SerializeToString()


def _compress(model, x, tmp_path, **more):
    goal = Goal(flash_bytes=FLASH, max_loss=0.03)
    request = CompressionRequest(
        _export(model, x), "m.onnx", npz(x=x[:600]), "c.npz", TARGET, goal, **more
    )
    result = search_variants(request, tmp_path)
    best = result.forms[0]
    summary, runner = (
        summarise(best.model, request.format),
        open_reference(best.model, request.format),
    )
    got = [runner.run([quantised(row[None], summary.inputs[0])])[0].item() for row in x[600:]]
    assert best.form.flash_bytes <= FLASH < result.plain.flash_bytes
    assert np.mean(got == model.predict(x[600:])) >= 0.96
    return summary, [note for note in result.notes if Code.COMPRESSED_AROUND_FLOATS.matches(note)]


def test_a_pipelines_scaler_stays_in_float_and_its_network_is_compressed(fitted, tmp_path):
    summary, (note,) = _compress(*fitted, tmp_path, effort=0.02)
    assert summary.inputs[0].dtype == "float32"
    assert "Sub" in note
    assert "MatMul" not in note


@pytest.mark.slow
def test_a_first_layer_that_takes_raw_features_stays_in_float(fitted, tmp_path):
    from copy import deepcopy

    (scaler, network), x = deepcopy(fitted[0]), fitted[1]
    network.coefs_[0] = (network.coefs_[0] / scaler.scale_[:, None]).astype("f4")
    network.intercepts_[0] = (network.intercepts_[0] - scaler.mean_ @ network.coefs_[0]).astype(
        "f4"
    )
    _, (note,) = _compress(network, x, tmp_path, effort=0.02)
    assert "MatMul" in note
