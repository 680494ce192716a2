"""Generated inputs reach what a model has learnt, and the result says so if they do not."""

from __future__ import annotations

import numpy as np
import pytest

import tinymlaas
from tests.integration.prepare.frameworks.classical.judging import (
    convert_with,
    draw_readings,
    run_outputs,
)
from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.prepare.frameworks.classical import probes
from tinymlaas.prepare.frameworks.classical.convert import convert_model
from tinymlaas.prepare.frameworks.conversion import NO_SAMPLES

# isort: split
import catboost
import joblib
import lightgbm
import xgboost
from sklearn import (
    calibration,
    compose,
    covariance,
    decomposition,
    ensemble,
    feature_selection,
    impute,
    linear_model,
    model_selection,
    naive_bayes,
    neighbors,
    svm,
    tree,
)
from sklearn import preprocessing as pre
from sklearn.pipeline import make_pipeline

X, Y = draw_readings(400, 0)
HERE = {"compiler": "native", "first": True}


def make_forest():
    return ensemble.RandomForestClassifier(5, max_depth=5, random_state=0)


@pytest.mark.parametrize(
    "model",
    [
        model_selection.TunedThresholdClassifierCV(make_forest(), cv=2, thresholds=5),
        calibration.CalibratedClassifierCV(make_forest(), cv=2),
        ensemble.BaggingClassifier(n_estimators=6, max_features=2, random_state=0),
        make_pipeline(pre.MaxAbsScaler(), make_forest()),
        make_pipeline(impute.SimpleImputer(), feature_selection.SelectKBest(k=4), svm.SVC()),
        make_pipeline(decomposition.PCA(), linear_model.RidgeClassifier()),
        make_pipeline(pre.PolynomialFeatures(), pre.StandardScaler(), linear_model.Perceptron()),
        make_pipeline(
            compose.make_column_transformer((pre.MinMaxScaler(), [2]), remainder="passthrough"),
            neighbors.KNeighborsClassifier(),
        ),
        naive_bayes.GaussianNB(),
        covariance.EllipticEnvelope(random_state=0),
    ],
    ids=lambda model: type(model[0] if hasattr(model, "steps") else model).__name__,
)
def test_ordinary_inputs_lie_where_the_training_data_did(model):
    features = [probes.Feature() for _ in X.T]
    probes.describe_estimator(model.fit(X, Y), features)
    rows = next(probes.generate_rows(features))[1]
    assert (np.abs(rows.mean(axis=0) - X.mean(axis=0)) < X.std(axis=0)).all()
    assert (np.abs(np.log(rows.std(axis=0) / X.std(axis=0))) < np.log(3)).all()


def test_a_class_in_one_corner_of_many_features_is_reached():
    rows = np.random.default_rng(0).uniform(size=(3000, 14))
    rows[:40] = 0.5 + rows[:40] / 2
    model = make_pipeline(pre.StandardScaler(), linear_model.LogisticRegression())
    model.fit(rows, np.arange(len(rows)) < 40)
    model[-1].intercept_ -= 15
    assert not model.predict(rows).any()
    assert convert_model(model, NO_SAMPLES).notes == ()


@pytest.mark.parametrize(
    "kind",
    [xgboost.XGBClassifier, lightgbm.LGBMClassifier, linear_model.LogisticRegression],
    ids=lambda kind: kind.__name__,
)
@pytest.mark.filterwarnings("ignore")
def test_an_object_whose_predict_has_a_threshold_of_its_own_is_refused(kind):
    how = {"n_estimators": 20, "n_jobs": 1} if kind is not linear_model.LogisticRegression else {}
    model = kind(**how).fit(X, Y)
    model.predict = lambda rows: (model.predict_proba(rows)[:, 1] > 0.45).astype(int)
    with pytest.raises(UnsupportedModel, match="differs from the original's predict on"):
        convert_model(model, NO_SAMPLES)


def test_the_threshold_of_a_catboost_classifier_is_kept():
    model = catboost.CatBoostClassifier(8, thread_count=1, verbose=0, allow_writing_files=False)
    usual = model.fit(X, Y).predict(X)
    model.set_probability_threshold(0.2)
    labels = run_outputs(convert_model(model, NO_SAMPLES).model, X)[0]
    assert labels.ravel().tolist() == model.predict(X).tolist() != usual.tolist()


@pytest.mark.slow
def test_a_class_that_no_input_reaches_gets_a_note_until_samples_reach_it(tmp_path):
    # Only a missing value gives the class, and only in all columns at once.
    rows = np.ones((60, 12))
    rows[:24][np.tile(np.eye(12, dtype=bool), (2, 1)) == 0] = rows[-6:] = np.nan
    model = tree.DecisionTreeClassifier().fit(rows, np.where(np.arange(60) < 54, "ok", "dead"))
    joblib.dump(model, path := tmp_path / "tree.joblib")
    module = tinymlaas.compile(path, "host", tmp_path, **HERE)
    (note,) = (each for each in module.remarks if "no input got the class dead" in each)
    assert Code.WEAK_CHECK.matches(note)
    assert "give samples of each class" in note
    assert convert_with(model, rows).notes == ()


@pytest.mark.parametrize("steps", [(), (pre.StandardScaler(),)], ids=["alone", "scaled"])
def test_a_class_in_one_narrow_leaf_is_reached(steps):
    # Each row but the last leaves a small box on one side.
    rows = 300 + np.r_[np.eye(16), -np.eye(16), np.eye(16) / 50, -np.eye(16) / 50, [[0] * 16]]
    model = make_pipeline(*steps, tree.DecisionTreeClassifier(random_state=0))
    model.fit(rows, np.arange(len(rows)) == len(rows) - 1)
    assert convert_model(model, NO_SAMPLES).notes == ()


def test_a_regressor_with_one_answer_gets_a_note():
    (note,) = convert_model(linear_model.Lasso(1e9).fit(X, Y), NO_SAMPLES).notes
    assert "all inputs got the same answer" in note


@pytest.mark.parametrize(
    ("model", "class_count"),
    [
        (svm.SVC(kernel="linear"), 2),
        (svm.SVC(kernel="linear", C=20), 4),
        (svm.NuSVC(kernel="linear"), 3),
        (svm.SVR(kernel="linear"), 3),
        (calibration.CalibratedClassifierCV(svm.SVC(kernel="linear"), cv=2), 2),
    ],
    ids=lambda value: value if isinstance(value, int) else type(value).__name__,
)
def test_a_linear_svm_on_unscaled_columns_keeps_its_predictions(model, class_count):
    random = np.random.default_rng(class_count)
    labels = np.repeat(np.arange(class_count), 20)
    centres = random.normal([310, 55, 120], 5, (class_count, 3))
    rows = random.normal(centres[labels], 4).round()
    fresh = random.uniform(rows.min(axis=0), rows.max(axis=0), (200, 3)).astype(np.float32)
    answers = run_outputs(convert_model(model.fit(rows, labels), NO_SAMPLES).model, fresh)[0]
    np.testing.assert_allclose(answers.ravel(), model.predict(fresh), atol=1e-4)


def test_a_linear_svm_whose_export_has_another_border_is_refused():
    model = svm.SVC(kernel="linear").fit(X[:60, :2], X[:60, 0] > 300)
    model.intercept_ = model.intercept_ + 0.02  # only the export reads this copy
    with pytest.raises(UnsupportedModel):
        convert_model(model, NO_SAMPLES)
