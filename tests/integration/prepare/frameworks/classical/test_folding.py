"""Trees take the side that their library takes for the user's table, also after scalers."""

from __future__ import annotations

import pickle

import numpy as np
import onnx
import pytest

from tests.integration.prepare.frameworks.classical.judging import (
    convert_with,
    draw_readings,
    run_outputs,
)

# isort: split
import catboost
import lightgbm
import xgboost
from sklearn import base, compose, ensemble, feature_selection, impute, pipeline
from sklearn import preprocessing as pre

TREES = {
    "forest": ensemble.RandomForestClassifier(8, random_state=0),
    "boosting": ensemble.GradientBoostingClassifier(n_estimators=8, max_depth=6, random_state=0),
    "histogram": ensemble.HistGradientBoostingClassifier(max_iter=8, min_samples_leaf=2),
    "xgboost": xgboost.XGBClassifier(n_estimators=8, n_jobs=1),
    "lightgbm": lightgbm.LGBMClassifier(n_estimators=8, min_child_samples=2, n_jobs=1, verbose=-1),
    "catboost": catboost.CatBoostClassifier(
        8, thread_count=1, verbose=0, allow_writing_files=False
    ),
}
STEPS = {
    "none": [],
    "standard": [pre.StandardScaler()],
    "clipped": [pre.MinMaxScaler(clip=True)],
    "two": [pre.RobustScaler(), pre.MaxAbsScaler()],
    "quantiles": [pre.QuantileTransformer(n_quantiles=20)],
    "selected": [pre.StandardScaler(), feature_selection.SelectKBest(k=3)],
    "columns": [
        compose.make_column_transformer(
            (pipeline.make_pipeline(impute.SimpleImputer(), pre.StandardScaler()), [3, 0]),
            (pre.MinMaxScaler(), [2]),
            remainder="passthrough",
        )
    ],
}


def fit(trees: str, steps: str, rows: np.ndarray, labels: np.ndarray):
    parts = [base.clone(each) for each in (*STEPS[steps], TREES[trees])]
    return (pipeline.make_pipeline(*parts) if STEPS[steps] else parts[0]).fit(rows, labels)


@pytest.mark.parametrize("steps", STEPS)
@pytest.mark.parametrize("trees", TREES)
@pytest.mark.wide("forest-standard", "xgboost-columns", "lightgbm-none")
@pytest.mark.filterwarnings("ignore:X does not have valid feature names")
def test_no_rounded_reading_takes_another_side_than_in_the_library(trees, steps):
    model, rows = fit(trees, steps, *draw_readings(600, 0)), draw_readings(500, 1)[0]
    before = pickle.dumps(model[:-1]) if STEPS[steps] else None
    converted = convert_with(model, rows)
    got = run_outputs(converted.model, rows)[1]
    np.testing.assert_allclose(got, model.predict_proba(rows), atol=1e-5)
    assert converted.samples > 0.9 * len(rows)  # the others are ties
    assert "Scaler" not in {
        node.op_type for node in onnx.load_from_string(converted.model).graph.node
    }
    assert before is None or pickle.dumps(model[:-1]) == before


@pytest.mark.parametrize("trees", ["xgboost", "histogram"])
@pytest.mark.parametrize("steps", ["none", "standard"])
@pytest.mark.parametrize(("kind", "digits"), [("f4", 1), ("f4", 12), ("f8", 12)])
@pytest.mark.wide("f4-1-standard-xgboost")
def test_training_rows_that_are_thresholds_keep_their_side(trees, steps, kind, digits):
    rows, labels = draw_readings(510, 2, digits)
    model = fit(trees, steps, rows := rows.astype(kind), labels)
    got = run_outputs(convert_with(model, rows).model, rows)[1]
    np.testing.assert_allclose(got, model.predict_proba(rows), atol=1e-5)


def test_missing_values_keep_their_side_after_a_scaler():
    rows, labels = draw_readings(400, 3)
    rows[(labels == 1) & (rows[:, 0] > 301), 1] = np.nan
    model = fit("forest", "standard", rows, labels)
    got = run_outputs(convert_with(model, rows).model, rows)[1]
    np.testing.assert_allclose(got, model.predict_proba(rows), atol=1e-5)


def encode_last_column(others):
    encoder = pre.OneHotEncoder(handle_unknown="ignore")
    return compose.make_column_transformer((encoder, [2]), remainder=others)


SPARSE_STEPS = {
    "standard": [encode_last_column(pre.StandardScaler())],
    "minimum": [encode_last_column(pre.MinMaxScaler())],
    "unscaled": [encode_last_column("passthrough")],
    "scaled-after": [encode_last_column("passthrough"), pre.MaxAbsScaler()],
    "selected": [encode_last_column(pre.RobustScaler()), feature_selection.SelectKBest(k=9)],
    "only-encoded": [pre.OneHotEncoder(handle_unknown="ignore")],
    "dense": [encode_last_column("passthrough").set_params(sparse_threshold=0)],
}


@pytest.mark.parametrize("steps", SPARSE_STEPS)
@pytest.mark.parametrize("trees", ["xgboost", "lightgbm", "catboost"])
@pytest.mark.wide("xgboost-minimum", "xgboost-dense")
@pytest.mark.filterwarnings("ignore:X does not have valid feature names")
def test_booster_behind_a_sparse_matrix_keeps_its_answers(trees, steps):
    """XGBoost takes its zeros for missing values, also those that a scaler has made."""
    random = np.random.default_rng(0)
    rows = (random.integers([-3, 3, 0], [4, 9, 16], (600, 3)) * [1, 0.1, 1]).round(1)
    if steps == "only-encoded":
        rows = (10 * rows).round()
    labels = (rows[:, 0] == 0) ^ (rows[:, 1] == 0.3) ^ (rows[:, 2] % 3 == 0)
    parts = [base.clone(each) for each in (*SPARSE_STEPS[steps], TREES[trees])]
    model = pipeline.make_pipeline(*parts).fit(rows[:400], labels[:400].astype(int))
    got = run_outputs(convert_with(model, rows[:400]).model, rows[400:])[1]
    np.testing.assert_allclose(got, model.predict_proba(rows[400:]), atol=1e-5)
