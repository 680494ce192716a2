"""The rules by which a converted classical model is read, and compared with its library."""

from __future__ import annotations

from types import SimpleNamespace

import numpy as np
import pytest

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.prepare.frameworks.classical import from_xgboost
from tinymlaas.prepare.frameworks.classical.library_comparison import (
    Prediction,
    PredictionComparison,
)

ROWS = np.linspace(0, 1, 101, dtype=np.float32)[:, None]


def count_agreeing(library, converted, *, strict: bool = True, exact: bool = False) -> int:
    reference = SimpleNamespace(run=lambda sample: [converted(sample[0].astype(float))])
    comparison = PredictionComparison(
        reference, [Prediction("y", "predict", library, exact)], strict
    )
    return comparison.count_agreeing(ROWS, "rows")


@pytest.mark.parametrize("strict", [True, False])
@pytest.mark.parametrize(
    ("library", "spread"),
    [(lambda x: np.hstack([x, 1 - x]) / 2, 1), (lambda x: 1000 * x, 900)],
    ids=["probabilities", "values"],
)
def test_predictions_may_differ_by_a_five_thousandth_of_their_spread(library, spread, strict):
    assert count_agreeing(library, lambda x: library(x) + 1.5e-4 * spread, strict=strict) == 101
    with pytest.raises(
        UnsupportedModel, match="differs from the original's predict on 101 of 101 rows"
    ):
        count_agreeing(library, lambda x: library(x) - 2.5e-4 * spread, strict=strict)


def test_one_wrong_label_is_refused() -> None:
    with pytest.raises(UnsupportedModel, match="on 1 of 101 rows"):
        count_agreeing(lambda x: 1.0 * (x > 0.505), lambda x: x > 0.515, strict=False, exact=True)


def test_nan_agrees_with_no_prediction() -> None:
    with pytest.raises(UnsupportedModel, match="on 1 of 101 rows"):
        count_agreeing(lambda x: x, lambda x: np.where(x == 1, np.nan, x))


@pytest.mark.full_setup
def test_xgboost_keeps_the_trees_up_to_its_best_round() -> None:
    import xgboost

    random = np.random.default_rng(0)
    x = random.normal(size=(300, 2))
    y = np.digitize(x[:, 0] + random.normal(size=300), (-0.5, 0.5))
    model = xgboost.XGBClassifier(
        n_estimators=30, max_depth=2, learning_rate=0.5, early_stopping_rounds=2, n_jobs=1
    ).fit(x[:200], y[:200], eval_set=[(x[200:], y[200:])], verbose=False)
    booster = model.get_booster()
    assert 0 < model.best_iteration < booster.num_boosted_rounds() - 1
    assert from_xgboost.read_trees(model)._trees == 3 * (model.best_iteration + 1)
    assert from_xgboost.read_trees(booster)._trees == 3 * booster.num_boosted_rounds()
