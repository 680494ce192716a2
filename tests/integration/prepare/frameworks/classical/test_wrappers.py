"""Searches, thresholds, samplers, targets and ensembles convert to what their `predict` gives."""

from __future__ import annotations

import pickle
import re
import subprocess
import zipfile

import numpy as np
import pytest

import tinymlaas
from tinymlaas.client.orders.model_files import serialise_model
from tinymlaas.contract.errors import UnsupportedModel, UsageError
from tinymlaas.models.reference import OnnxReference
from tinymlaas.prepare.frameworks.classical.convert import convert_model
from tinymlaas.prepare.frameworks.conversion import NO_SAMPLES

for _name in ("skl2onnx", "imblearn"):
    pytest.importorskip(_name, reason=f"{_name} (extra dev) is not installed")
import onnx  # noqa: E402
from imblearn import ensemble as balanced  # noqa: E402
from imblearn import pipeline as sampling  # noqa: E402
from imblearn.over_sampling import SMOTE  # noqa: E402
from sklearn import (  # noqa: E402
    calibration,
    compose,
    ensemble,
    feature_selection,
    frozen,
    metrics,
    model_selection,
    multioutput,
    pipeline,
    preprocessing,
    semi_supervised,
    svm,
)
from sklearn.linear_model import LogisticRegression, RANSACRegressor, Ridge  # noqa: E402
from sklearn.model_selection import FixedThresholdClassifier as Fixed  # noqa: E402

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning", "ignore::FutureWarning")
X, FRESH = np.random.default_rng(0).normal(size=(2, 200, 3)).astype(np.float32)
Z = X[:, 0] + X[:, 1] * X[:, 2]
RARE, LIFE = np.where(Z > 1, 7, 3), np.exp(Z / 3)
FOREST = ensemble.RandomForestClassifier(10, random_state=0)
SCALER = preprocessing.StandardScaler()


def assert_same_predictions(model) -> None:
    before = pickle.dumps(model.predict(FRESH))
    reference = OnnxReference(serialise_model(model))
    got = np.squeeze([reference.run([row[None]])[0] for row in FRESH])
    np.testing.assert_allclose(got, model.predict(FRESH), rtol=1e-4, atol=1e-5)
    assert pickle.dumps(model.predict(FRESH)) == before


@pytest.mark.parametrize(
    "model",
    [
        Fixed(FOREST, threshold=0.3),  # three votes of ten are enough
        Fixed(FOREST, threshold=0.1 + 0.2),  # and here they are not
        Fixed(LogisticRegression(), threshold=0.9, pos_label=3),
        Fixed(LogisticRegression(), threshold=2, pos_label=3, response_method="decision_function"),
        Fixed(svm.SVC(), threshold=-0.8),
        model_selection.TunedThresholdClassifierCV(
            LogisticRegression(), scoring=metrics.make_scorer(metrics.f1_score, pos_label=7), cv=2
        ),
        ensemble.VotingClassifier([("low", Fixed(LogisticRegression(), threshold=0.1))]),
    ],
)
def test_a_threshold_decides_in_place_of_the_estimator_in_it(model):
    assert_same_predictions(model.fit(X, RARE))
    inner = model.estimator_ if hasattr(model, "estimator_") else model.estimators_[0].estimator_
    assert (inner.predict(FRESH) != model.predict(FRESH)).any()


@pytest.mark.parametrize(
    "model",
    [
        model_selection.RandomizedSearchCV(
            sampling.make_pipeline(SCALER, SMOTE(), LogisticRegression()), {}, n_iter=1, cv=2
        ),
        balanced.BalancedBaggingClassifier(n_estimators=2, max_features=2, random_state=0),
        balanced.RUSBoostClassifier(n_estimators=3, random_state=0),
        feature_selection.RFE(LogisticRegression(), n_features_to_select=2),
        semi_supervised.SelfTrainingClassifier(LogisticRegression()),
        calibration.CalibratedClassifierCV(frozen.FrozenEstimator(svm.LinearSVC().fit(X, RARE))),
        pipeline.make_pipeline(
            pipeline.make_union("passthrough", preprocessing.FunctionTransformer(np.square)),
            compose.make_column_transformer((SCALER, [0, 4, 5])),
            LogisticRegression(),
        ),
    ],
    ids=lambda model: type(model).__name__,
)
def test_a_wrapped_classifier_gives_its_own_classes(model):
    assert_same_predictions(model.fit(X, RARE))


@pytest.mark.parametrize(
    "how",
    [
        {"transformer": preprocessing.RobustScaler()},
        {"transformer": preprocessing.PowerTransformer()},
        {"transformer": preprocessing.PowerTransformer("box-cox")},
        {"transformer": preprocessing.QuantileTransformer(n_quantiles=30)},
        {"func": np.log1p, "inverse_func": np.expm1},
        {"func": lambda y: 20 * y - 3, "inverse_func": lambda y: (y + 3) / 20},
    ],
)
def test_a_transformed_target_is_given_in_its_own_unit(how):
    model = compose.TransformedTargetRegressor(Ridge(), **how)
    assert_same_predictions(model.fit(X, np.c_[LIFE, 5 + X[:, 2]]))


def test_targets_are_transformed_back_from_the_inside_out():
    inner = compose.TransformedTargetRegressor(RANSACRegressor(random_state=0), transformer=SCALER)
    outer = compose.TransformedTargetRegressor(inner, func=np.log, inverse_func=np.exp)
    assert_same_predictions(multioutput.MultiOutputRegressor(outer).fit(X, np.c_[LIFE, 1 / LIFE]))


@pytest.mark.parametrize(
    "steps",
    [
        (preprocessing.PolynomialFeatures(2), ensemble.RandomForestRegressor(5, random_state=0)),
        (ensemble.BaggingRegressor(n_estimators=5, max_features=2, random_state=0),),
    ],
    ids=["polynomial", "bagging"],
)
def test_rounded_readings_on_a_threshold_go_to_the_side_that_the_trees_choose(steps):
    rows, fresh = ((300 + 8 * each.astype(float)).round(1) for each in (X, FRESH))
    model = pipeline.make_pipeline(SCALER, *steps).fit(rows, Z)
    reference = OnnxReference(serialise_model(model))
    got = np.squeeze([reference.run([row[None]]) for row in fresh.astype(np.float32)])
    np.testing.assert_allclose(got, model.predict(fresh), atol=1e-5)


@pytest.mark.parametrize(
    "trees",
    [
        ensemble.RandomForestRegressor(10, random_state=0),
        ensemble.GradientBoostingRegressor(n_estimators=20, max_depth=5, random_state=0),
        ensemble.HistGradientBoostingRegressor(max_iter=20, min_samples_leaf=3),
    ],
    ids=["forest", "boosting", "histogram"],
)
def test_rounded_readings_times_a_code_go_to_the_side_that_the_trees_choose(trees):
    rows, fresh = (
        np.c_[(300 + 4 * each[:, 0].astype(float)).round(1), each[:, 1:] > 0] for each in (X, FRESH)
    )
    columns = compose.make_column_transformer(
        (SCALER, [0, 1]), (preprocessing.OneHotEncoder(), [2])
    )
    model = pipeline.make_pipeline(columns, preprocessing.PolynomialFeatures(2), trees)
    reference = OnnxReference(serialise_model(model.fit(rows, Z)))
    got = np.squeeze([reference.run([row[None]]) for row in fresh.astype(np.float32)])
    np.testing.assert_allclose(got, model.predict(fresh), atol=1e-5)


@pytest.mark.parametrize("kind", [svm.SVC, svm.NuSVC])
@pytest.mark.parametrize("edges", [[0], [-0.5, 0.5]], ids=["two", "three"])
def test_calibration_takes_the_decisions_of_an_svm_that_has_probabilities(kind, edges):
    model = calibration.CalibratedClassifierCV(kind(probability=True, random_state=0), cv=2)
    assert_same_predictions(model.fit(X, np.digitize(Z, edges)))


def test_the_steps_before_an_ensemble_are_computed_once():
    members = [(name, Ridge(alpha)) for name, alpha in (("a", 1), ("b", 50), ("c", 900))]
    root = preprocessing.FunctionTransformer(np.tanh)
    model = pipeline.make_pipeline(root, ensemble.VotingRegressor(members)).fit(X, Z)
    nodes = onnx.load_from_string(serialise_model(model)).graph.node
    assert [each.op_type for each in nodes].count("Tanh") == 1


FIRMWARE = """
#include <stdio.h>
#include "pump.h"
static _Alignas(PUMP_ARENA_ALIGN) unsigned char arena[PUMP_ARENA_BYTES];
int main(void) {
  if (pump_setup(arena)) return 1;
  while (fread(arena + PUMP_INPUT0_OFFSET, sizeof(float), 3, stdin) == 3 && !pump_run(arena)) {
    _Static_assert(PUMP_SCORES_OUTPUT == 1, "after the label");
    const void *scores = arena + PUMP_OUTPUT1_OFFSET;
    printf("%s %f\\n", pump_class_name(pump_best_class(scores)), pump_class_score(scores, 1));
  }
}
"""


@pytest.mark.parametrize(
    ("truth", "how"),
    [
        (np.where(Z > 1, "worn", "ok"), {"threshold": 0.1}),
        pytest.param(RARE, {"threshold": 0.9, "pos_label": 3}, marks=pytest.mark.slow),
        pytest.param(
            RARE, {"threshold": -2, "response_method": "decision_function"}, marks=pytest.mark.slow
        ),
    ],
    ids=["text", "first", "decision"],
)
def test_best_class_in_firmware_follows_the_threshold(truth, how, tmp_path):
    model = Fixed(LogisticRegression(), **how).fit(X, truth)
    wanted, scores = model.predict(FRESH), model.predict_proba(FRESH)[:, 1]
    assert (wanted != model.estimator_.predict(FRESH)).sum() > 20
    options = {"name": "pump", "classes": ["ok", "worn"], "compiler": "native", "first": True}
    module = tinymlaas.compile(model, "host", tmp_path, data=(FRESH, wanted), **options)
    assert module.report.accuracy == 1
    zipfile.ZipFile(module.path).extractall(tmp_path)
    (tmp_path / "main.c").write_text(FIRMWARE)
    build = ["gcc", "-Wall", "-Wextra", "-Wconversion", "-Werror", "-Iinclude", "main.c"]
    subprocess.run([*build, *tmp_path.glob("lib/*.a"), "-lm"], cwd=tmp_path, check=True)
    printed = subprocess.check_output([tmp_path / "a.out"], input=FRESH.tobytes())
    names, got = np.reshape(printed.decode().split(), (-1, 2)).T
    assert names.tolist() == np.where(wanted == model.classes_[1], "worn", "ok").tolist()
    np.testing.assert_allclose(got.astype(float), scores, atol=1e-5)


@pytest.mark.slow
def test_a_quantised_module_keeps_the_threshold_in_best_class(tmp_path):
    model = Fixed(LogisticRegression(), threshold=0.1).fit(X, np.where(Z > 1, "worn", "ok"))
    how = {"calibration": FRESH, "quantised_only": True, "compiler": "native", "first": True}
    module = tinymlaas.compile(model, "host", tmp_path, name="pump", **how)
    header = zipfile.ZipFile(module.path).read("include/pump.h").decode()
    assert "PUMP_CLASS_WORN" in header
    (threshold,) = re.findall(r"pump_best_class[^}]*score >= (\S+)f \? 1 :", header)
    assert float(threshold) == pytest.approx(0.1, abs=1e-5)


def test_a_wrapper_that_cannot_be_converted_is_refused_with_its_cause():
    search = model_selection.GridSearchCV(Ridge(), {}, refit=False)
    with pytest.raises(UsageError, match="GridSearchCV is not fitted: call its fit method"):
        serialise_model(search)
    with pytest.raises(UsageError, match="fit it with refit=True"):
        serialise_model(search.fit(X, Z))
    model = compose.TransformedTargetRegressor(Ridge(), func=np.arctan, inverse_func=np.tan)
    with pytest.raises(UnsupportedModel, match="the function of the target is not supported"):
        serialise_model(model.fit(X, Z))


def test_layers_have_the_names_of_the_steps_inside_a_wrapper():
    steps = pipeline.Pipeline([("scale", SCALER), ("decide", LogisticRegression())])
    names = convert_model(Fixed(steps).fit(X, RARE), NO_SAMPLES).layer_names
    assert {name for key, name in names if key} == {"scale", "decide"}
