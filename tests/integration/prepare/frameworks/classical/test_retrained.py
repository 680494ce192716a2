"""The module of one fitted model gives the library's own predictions of models fitted later."""

from __future__ import annotations

import warnings

import numpy as np
import pytest

from tests.support.compiler.int8_graphs import S3
from tests.support.compiler.operators.running import HOST
from tests.support.compiler.operators.simulate import CORES
from tests.support.compiler.updatable.running import lowered, updatable
from tests.support.optional import optional
from tests.support.updatable import build_updatable, run_with_weights_of
from tinymlaas.client.orders.model_files import serialise_model
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.targets import xtensa

for _name in ("skl2onnx", "xgboost", "lightgbm"):
    pytest.importorskip(_name, reason=f"{_name} (extra dev) is not installed")
from lightgbm import LGBMClassifier, LGBMRegressor  # noqa: E402
from sklearn import ensemble, linear_model, neighbors, pipeline, preprocessing, svm  # noqa: E402
from threadpoolctl import threadpool_limits  # noqa: E402
from xgboost import XGBClassifier  # noqa: E402

TARGETS = {"xtensa": S3, **CORES}
_QUIET = {"verbose": -1, "n_jobs": 1, "min_child_samples": 3}
# Each gives the estimator for a size, and has so many classes; 0 is a regression.
ESTIMATORS = {
    "forest": (lambda n: ensemble.RandomForestClassifier(4 * n * n, max_depth=12 // n), 3),
    "many-classes": (lambda n: ensemble.ExtraTreesClassifier(3 * n, min_samples_leaf=n), 20),
    "binary-forest": (lambda n: ensemble.RandomForestClassifier(5 * n, max_depth=2 * n), 2),
    "histograms": (lambda n: ensemble.HistGradientBoostingClassifier(max_iter=3 * n), 3),
    "xgboost": (lambda n: XGBClassifier(n_estimators=4 * n, max_depth=1 + n, n_jobs=1), 2),
    "lightgbm": (lambda n: LGBMClassifier(n_estimators=3 * n, num_leaves=4 * n, **_QUIET), 4),
    "regression": (lambda n: LGBMRegressor(n_estimators=5 * n, **_QUIET), 0),
    "isolation": (lambda n: ensemble.IsolationForest(n_estimators=3 * n), 0),
    "svm": (lambda n: svm.SVC(C=n), 3),
    "linear": (
        lambda n: pipeline.make_pipeline(preprocessing.StandardScaler(), linear_model.Ridge(n)),
        0,
    ),
}
_WITHOUT_GAPS = ("isolation", "svm", "linear")


def fit(name: str, size: int):
    """Return a fitted model and unseen rows. The first has balanced classes from 0, and no gaps."""
    (make, classes), rng = ESTIMATORS[name], np.random.default_rng(size)
    x = (rng.normal(size=(120 * size + 30, 6)) * size).astype(np.float32)
    y = (x @ rng.normal(size=6) + x[:, size] ** 2)[30:]
    if classes:
        y = (classes * (y.argsort().argsort() / len(y)) ** (size**0.5)).astype(int)
        y = y if size == 1 or name in ("xgboost", "svm") else size * y + 5
    if size == 3 and name not in _WITHOUT_GAPS:
        x[rng.random(x.shape) < 0.1] = np.nan
    state = np.random.get_state()
    with warnings.catch_warnings(action="ignore"), threadpool_limits(1):
        np.random.seed(size)  # estimators without a random_state draw from it
        model = make(size).fit(x[30:], y)
    np.random.set_state(state)
    return model, x[:30]


def check(name: str, target) -> None:
    switches = updatable(capacity=60_000)
    first = build_updatable(lowered(serialise_model(fit(name, 1)[0])), target, switches)
    for model, rows in (fit(name, 2), fit(name, 3)):
        program = lowered(serialise_model(model))
        assert build_updatable(program, target, switches).source == first.source
        ran = run_with_weights_of(first, program, target, [[row[None]] for row in rows])
        predictions, *scores = (np.concatenate(each) for each in zip(*ran.outputs, strict=True))
        with warnings.catch_warnings(action="ignore"), threadpool_limits(1):
            if hasattr(model, "predict_proba"):  # rounded votes may break a tie in another way
                shares, chosen = model.predict_proba(rows), predictions[:, None] == model.classes_
                np.testing.assert_allclose(shares[chosen], shares.max(axis=1), atol=5e-5)
            else:
                np.testing.assert_allclose(predictions.ravel(), model.predict(rows), 1e-4, 1e-4)
            method = getattr(model, "predict_proba", None) or getattr(model, "decision_function", 0)
            for each in scores:
                np.testing.assert_allclose(each, method(rows).reshape(each.shape), atol=3e-5)


@pytest.mark.slow
@pytest.mark.pairwise(each=1)
@pytest.mark.parametrize("core", ["m4", "rv32", "xtensa"])
@pytest.mark.parametrize("name", ESTIMATORS)
def test_models_fitted_later_run_on_simulated_cores(name, core):
    if core == "xtensa" and not xtensa.tools_installed():
        pytest.skip(optional("this distribution has no clang-22"))
    check(name, TARGETS[core])


@pytest.mark.slow
def test_nearest_neighbours_must_keep_their_number_of_samples():
    x = np.random.default_rng(0).normal(size=(30, 4))
    first, later = (
        lowered(serialise_model(neighbors.KNeighborsRegressor().fit(x[:n], x[:n, 0])))
        for n in (20, 30)
    )
    built = build_updatable(first, HOST)
    assert "as many samples as this one, 20" in built.module.codes[0].notes[0]
    with pytest.raises(UnsupportedModel, match=r"\[30, 1\], and the module float32\[20, 1\]"):
        run_with_weights_of(built, later, HOST, [])
