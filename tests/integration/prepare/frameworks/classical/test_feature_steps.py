"""Steps that compute features convert to what their own `transform` gives, on fresh readings."""

from __future__ import annotations

import numpy as np
import pytest

import tinymlaas
from tinymlaas.client.orders.model_files import serialise_model
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.reference import OnnxReference

for _name in ("skl2onnx", "pandas"):
    pytest.importorskip(_name, reason=f"{_name} (extra dev) is not installed")
import pandas as pd  # noqa: E402
from sklearn.base import BaseEstimator, TransformerMixin  # noqa: E402
from sklearn.compose import make_column_transformer  # noqa: E402
from sklearn.decomposition import FastICA  # noqa: E402
from sklearn.discriminant_analysis import LinearDiscriminantAnalysis  # noqa: E402
from sklearn.linear_model import Ridge  # noqa: E402
from sklearn.pipeline import make_pipeline  # noqa: E402
from sklearn.preprocessing import (  # noqa: E402
    FunctionTransformer,
    KBinsDiscretizer,
    PowerTransformer,
    SplineTransformer,
    StandardScaler,
)
from sklearn.utils.validation import validate_data  # noqa: E402

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning", "ignore::FutureWarning")


def draw_weather(seed: int, spread: float) -> pd.DataFrame:
    z = np.random.default_rng(seed).normal(0, spread, (3, 150))
    columns = {"celsius": 3 + 6 * z[0], "wind": np.exp(z[1] / 2), "hpa": 1020 - 5 * np.abs(z[2])}
    return pd.DataFrame(columns).astype(np.float32).astype(float)


X, FRESH = draw_weather(0, 1.0), draw_weather(1, 1.5)  # some are beyond the training range
Y = np.digitize(X.celsius / 6 + X.wind + (X.hpa - 1016) / 3, (0.5, 1.5))


class Chill(TransformerMixin, BaseEstimator):
    def fit(self, x, y=None):
        return self

    def transform(self, x):
        return x.assign(chill=x["celsius"] - 2 * x["wind"] ** 2)


class RecordingChill(Chill):
    def fit(self, x, y=None):
        validate_data(self, x)
        return self


@pytest.mark.parametrize(
    "step",
    [
        FunctionTransformer(lambda x: np.sin(x / 24 * 2 * np.pi)),
        FunctionTransformer(lambda x: x.assign(ratio=x.celsius / x.hpa).drop(columns="wind")),
        FunctionTransformer(lambda x: np.c_[np.hypot(x[:, 0], x[:, 1]), 1 - x], validate=True),
        FunctionTransformer(lambda x, by: x.to_numpy() * by, kw_args={"by": np.arange(1, 4)}),
        RecordingChill(),
        make_column_transformer((Chill(), ["wind", "celsius"]), remainder="passthrough"),
        PowerTransformer(),
        make_column_transformer((PowerTransformer("box-cox"), ["wind"])),
        make_column_transformer((PowerTransformer(standardize=False), ["wind", "celsius"])),
        SplineTransformer(),
        SplineTransformer(extrapolation="periodic", include_bias=False),
        SplineTransformer(degree=2, extrapolation="linear", knots="quantile"),
        SplineTransformer(degree=1, extrapolation="continue"),
        LinearDiscriminantAnalysis(),
        FastICA(2, random_state=0),
        make_pipeline(StandardScaler(), KBinsDiscretizer()),
    ],
    ids=lambda step: type(step).__name__,
)
def test_a_pipeline_with_computed_features_predicts_as_in_scikit_learn(step):
    model = make_pipeline(step, Ridge()).fit(X, Y)
    reference = OnnxReference(serialise_model(model))
    got = np.ravel([reference.run([row[None]])[0] for row in FRESH.to_numpy(np.float32)])
    np.testing.assert_allclose(got, model.predict(FRESH), rtol=1e-4, atol=2e-4)


@pytest.mark.slow
def test_a_module_computes_formulas_powers_and_splines(tmp_path):
    features = make_column_transformer(
        (FunctionTransformer(lambda x: np.cos(x / 4)), ["celsius"]),
        (Chill(), ["wind", "celsius"]),
        (PowerTransformer(), ["hpa", "celsius"]),
        (SplineTransformer(extrapolation="periodic"), ["wind"]),
        (SplineTransformer(extrapolation="linear"), ["hpa"]),
    )
    model = make_pipeline(features, Ridge()).fit(X, Y)
    module = tinymlaas.compile(model, "host", tmp_path, compiler="native", sandbox=False)
    np.testing.assert_allclose(module.predict(FRESH), model.predict(FRESH), atol=2e-4)


@pytest.mark.parametrize(
    "function", [lambda x: np.where(x == 0, 1, x), lambda x: np.where(x > 2000, 0, x)]
)
def test_a_function_with_a_condition_is_refused_and_not_traced_on_one_side(function):
    model = make_pipeline(FunctionTransformer(function), Ridge()).fit(X, Y)
    with pytest.raises(UnsupportedModel, match="without that step"):
        serialise_model(model)


@pytest.mark.parametrize(
    "function",
    [
        lambda x: np.where(x == -999, 0, x),
        lambda x: x.replace(-999, 0),
        lambda x: x.assign(calm=x.wind.isin([1, 2])),
        lambda x: x.assign(calm=(x.wind * 2).isin(range(100))),
        lambda x: x.assign(force=x.wind.map({1: 5, 2: 7}).fillna(0)),
    ],
)
def test_a_function_that_looks_for_values_is_refused_though_no_generated_row_has_them(function):
    model = make_pipeline(FunctionTransformer(function), Ridge()).fit(X, Y)
    with pytest.raises(UnsupportedModel, match="looks for certain values"):
        serialise_model(model)


@pytest.mark.parametrize("code", [-999, -1, 255, 9999])
def test_a_code_for_missing_readings_is_noticed_in_a_function_that_takes_only_numbers(code):
    step = FunctionTransformer(lambda x: np.where(np.asarray(x, float) == code, 0, x))
    with pytest.raises(UnsupportedModel, match="without that step"):
        serialise_model(make_pipeline(step, Ridge()).fit(X, Y))


def test_a_first_step_that_does_not_record_its_columns_is_told_how_to():
    with pytest.raises(UnsupportedModel, match=r"Chill, does not record .*validate_data"):
        serialise_model(make_pipeline(Chill(), Ridge()).fit(X, Y))
