"""Mixtures and envelopes give scikit-learn's labels and anomaly scores."""

from __future__ import annotations

import numpy as np
import pytest

import tinymlaas
from tests.integration.prepare.frameworks.classical.judging import draw_readings, run_outputs
from tinymlaas.module.archive import read_archive
from tinymlaas.prepare.frameworks.classical.convert import convert_model
from tinymlaas.prepare.frameworks.conversion import NO_SAMPLES

# isort: split
from sklearn import covariance, mixture, pipeline, preprocessing

X, FRESH = draw_readings(300, 0)[0], draw_readings(100, 1)[0]
HERE = {"compiler": "native", "first": True}


@pytest.mark.parametrize("kind", [mixture.GaussianMixture, mixture.BayesianGaussianMixture])
@pytest.mark.parametrize("shape", ["full", "tied", "diag", "spherical"])
@pytest.mark.parametrize("count", [1, 3])
@pytest.mark.wide(every=5)
@pytest.mark.filterwarnings("ignore")
def test_a_mixture_gives_its_label_probabilities_and_log_likelihood(kind, shape, count):
    model = kind(n_components=count, covariance_type=shape, random_state=0).fit(X)
    converted = convert_model(model, NO_SAMPLES)
    labels, probabilities, scores = run_outputs(converted.model, FRESH)
    assert labels.ravel().tolist() == model.predict(FRESH).tolist()
    np.testing.assert_allclose(probabilities, model.predict_proba(FRESH), atol=1e-4)
    np.testing.assert_allclose(scores.ravel(), model.score_samples(FRESH), rtol=1e-5)
    assert count > 1 or not converted.notes


@pytest.mark.filterwarnings("ignore")
def test_an_envelope_of_dependent_columns_reaches_inliers_and_outliers():
    rows = np.c_[X, X[:, 0] + X[:, 1], np.full(len(X), 7.0)]
    model = covariance.EllipticEnvelope(random_state=0).fit(rows)
    converted = convert_model(model, NO_SAMPLES)
    labels, scores = run_outputs(converted.model, rows)
    assert labels.ravel().tolist() == model.predict(rows).tolist()
    np.testing.assert_allclose(scores.ravel(), model.decision_function(rows), atol=1e-3)
    assert not converted.notes


def test_the_module_of_a_mixture_has_predict_proba(tmp_path):
    steps = preprocessing.StandardScaler(), mixture.GaussianMixture(3, random_state=0)
    model = pipeline.make_pipeline(*steps).fit(X)
    compiled = tinymlaas.compile(model, "host", tmp_path, data=FRESH, **HERE)
    module = tinymlaas.load(compiled.path)
    outputs = read_archive(compiled.path.read_bytes()).manifest.outputs
    # Firmware reads the first two by their numbers.
    assert [(each.spec.name, each.spec.shape) for each in outputs] == [
        ("label", (1, 1)),
        ("probabilities", (1, 3)),
        ("scores", (1, 1)),
    ]
    assert module.predict(FRESH).tolist() == model.predict(FRESH).tolist()
    np.testing.assert_allclose(module.predict_proba(FRESH), model.predict_proba(FRESH), atol=1e-4)
    scores = module.predict(FRESH, output="scores")
    np.testing.assert_allclose(scores.ravel(), model.score_samples(FRESH), atol=1e-3)


@pytest.mark.slow
def test_the_module_of_an_envelope_marks_outliers_and_has_no_predict_proba(tmp_path):
    model = covariance.EllipticEnvelope(random_state=0).fit(X)
    module = tinymlaas.compile(model, "host", tmp_path, data=FRESH, **HERE)
    assert module.predict(FRESH).tolist() == model.predict(FRESH).tolist()
    assert not hasattr(module, "predict_proba")
