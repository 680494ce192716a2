"""Draws models in wrappers up to three deep, and tables like those that loggers and people make.

Sources: the API references of scikit-learn and imbalanced-learn. The draw does not look at what
tinymlaas can convert.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import lightgbm
import numpy as np
import pandas as pd
import xgboost
from imblearn import ensemble as balanced
from imblearn import over_sampling, under_sampling
from imblearn.pipeline import Pipeline as SamplingPipeline
from sklearn import (
    calibration,
    compose,
    decomposition,
    discriminant_analysis,
    ensemble,
    feature_selection,
    frozen,
    impute,
    linear_model,
    model_selection,
    multiclass,
    multioutput,
    naive_bayes,
    neighbors,
    neural_network,
    pipeline,
    preprocessing,
    svm,
    tree,
)

from tests.integration.prepare.frameworks.classical.cases import Draw

NUMBERS = ["air [K]", "speed", "torque", "wear"]
WORDS = (("L", "M", "H"), ("1st", "2nd", "night, late"), ("Zürich", "New York", "Oslo", "None"))
CLASSES = ([0, 1], [0, 1], ["ok", "failed"], [1, -1], [0, 1, 2], ["ok", "hot", "worn"], [2, 5, 9])


@dataclass(frozen=True)
class TableKind:
    """The kinds of value in a table. The last of its `classes` is rare; or it has `targets`."""

    rounded: bool
    offset: bool
    missing: bool
    words: tuple[str, ...]
    serial: bool
    frame: bool
    classes: list[Any] | None
    targets: int

    def draw_table(self, numbers: np.random.Generator, count: int) -> tuple[Any, np.ndarray]:
        z = numbers.normal(size=(count, 4))
        x = z * [2, 150, 10, 0.5] + self.offset * np.array([300, 1500, 40, 5])
        if self.rounded:
            x = np.stack([x[:, at].round(digits) for at, digits in enumerate((1, 0, 1, 2))], 1)
        if self.missing:
            x[numbers.random(x.shape) < 0.05] = np.nan
        table = pd.DataFrame(x, columns=NUMBERS)
        score = z[:, 0] - z[:, 1] + z[:, 2] * z[:, 3] / 2 + numbers.normal(0, 0.7, count)
        if self.words:
            codes = numbers.integers(len(self.words), size=count)
            absent = self.missing & (numbers.random(count) < 0.08)
            table["grade"] = pd.Series(np.array(self.words)[codes]).mask(absent)
            score += codes == 1
        if self.serial:
            table["serial"] = [
                f"{n}" if n % 3 else f"{n}/B" for n in numbers.integers(9999, size=count)
            ]
        return table if self.frame else table.to_numpy(), self._make_truth(score, z)

    def _make_truth(self, score: np.ndarray, z: np.ndarray) -> np.ndarray:
        if self.classes is not None:
            edges = np.quantile(score, (0.5, 0.9)[3 - len(self.classes) :])
            return np.array(self.classes)[np.digitize(score, edges)]
        life = 50 * np.exp(score / 3)
        return life if self.targets == 1 else np.c_[life, 20 + z[:, 2]]


class Models:
    """Draws a model for tables of a `kind`. It is `bare` if it gets only numbers, none missing."""

    def __init__(self, draw: Draw, kind: TableKind) -> None:
        self.draw, self.kind = draw, kind
        self.is_binary = len(kind.classes or ()) == 2

    def draw_model(self, depth: int, *, bare: bool) -> Any:
        draw = self.draw
        if not bare and (not depth or draw.random() < 0.4):
            return pipeline.make_pipeline(*self._draw_steps(), self.draw_model(depth, bare=True))
        if not depth:
            return self._draw_classifier() if self.kind.classes else self._draw_regressor()
        inner = self.draw_model(depth - 1, bare=bare)
        wrap = self._wrap_classifier if self.kind.classes else self._wrap_regressor
        return draw.choice([*wrap(inner, bare=bare), *self._list_searches(inner)])

    def _draw_steps(self) -> list[Any]:
        draw, kind = self.draw, self.kind
        scaler = draw.one(
            *[preprocessing.StandardScaler()] * 3, preprocessing.MinMaxScaler(),
            preprocessing.RobustScaler(),
        )  # fmt: skip
        options = draw.options(strategy=("mean", "median"), add_indicator=(False, False, True))
        numeric = [impute.SimpleImputer(**options)] * kind.missing + [scaler]
        after = draw.one(
            [], [], [], [], [decomposition.PCA(3)], [preprocessing.PolynomialFeatures(2)],
            [feature_selection.VarianceThreshold()],
        )  # fmt: skip
        if not (kind.words or kind.serial or draw.one(False, True)):
            return numeric + after
        used = draw.one(4, 4, 3)
        columns = NUMBERS[:used] if kind.frame else list(range(used))
        parts = [(pipeline.make_pipeline(*numeric), columns)]
        if kind.words and draw.random() < 0.9:
            parts.append((self._draw_encoder(), ["grade"] if kind.frame else [4]))
        return [compose.make_column_transformer(*parts, sparse_threshold=0), *after]

    def _draw_encoder(self) -> Any:
        draw = self.draw
        encoder = draw.one(
            preprocessing.OneHotEncoder(**draw.options(drop=(None, "first"))),
            preprocessing.OneHotEncoder(handle_unknown="ignore"),
            preprocessing.OneHotEncoder(handle_unknown="infrequent_if_exist", max_categories=3),
            preprocessing.OrdinalEncoder(encoded_missing_value=-1),
            preprocessing.OrdinalEncoder(
                handle_unknown="use_encoded_value", unknown_value=-1, encoded_missing_value=-2
            ),
            preprocessing.TargetEncoder()
            if self.kind.targets == 1
            else preprocessing.OneHotEncoder(),
        )
        imputer = impute.SimpleImputer(**draw.options(strategy=("most_frequent", "constant")))
        return draw.one(encoder, pipeline.make_pipeline(imputer, encoder))

    def _draw_classifier(self) -> Any:
        weights = self.draw.options(class_weight=(None, "balanced"))
        return self.draw.one(
            *[linear_model.LogisticRegression(**weights)] * 2,
            *[ensemble.RandomForestClassifier(self.draw.one(5, 10), max_depth=5, **weights)] * 2,
            tree.DecisionTreeClassifier(max_depth=4, **weights),
            ensemble.ExtraTreesClassifier(5, max_depth=5),
            ensemble.GradientBoostingClassifier(n_estimators=5),
            ensemble.HistGradientBoostingClassifier(max_iter=5, max_depth=3, **weights),
            ensemble.AdaBoostClassifier(n_estimators=4),
            lightgbm.LGBMClassifier(n_estimators=5, num_leaves=5, n_jobs=1, verbose=-1),
            balanced.BalancedRandomForestClassifier(5, max_depth=4),
            svm.SVC(**weights, **self.draw.options(probability=(False, True))),
            svm.LinearSVC(**weights),
            linear_model.RidgeClassifier(**weights),
            naive_bayes.GaussianNB(),
            discriminant_analysis.LinearDiscriminantAnalysis(),
            neighbors.KNeighborsClassifier(),
            neural_network.MLPClassifier((6,), max_iter=20, learning_rate_init=0.03),
        )

    def _draw_regressor(self) -> Any:
        found = self.draw.one(
            linear_model.Ridge(),
            linear_model.LinearRegression(),
            linear_model.Lasso(0.01),
            linear_model.HuberRegressor(),
            tree.DecisionTreeRegressor(max_depth=4),
            ensemble.RandomForestRegressor(5, max_depth=5),
            ensemble.GradientBoostingRegressor(n_estimators=5),
            ensemble.HistGradientBoostingRegressor(max_iter=5, max_depth=3),
            xgboost.XGBRegressor(n_estimators=5, max_depth=3, n_jobs=1),
            svm.SVR(),
            neighbors.KNeighborsRegressor(),
        )
        return found

    def _list_searches(self, inner: Any) -> list[Any]:
        return [
            model_selection.GridSearchCV(inner, {}, cv=2),
            model_selection.RandomizedSearchCV(inner, {}, n_iter=1, cv=2),
        ]

    def _wrap_classifier(self, inner: Any, *, bare: bool) -> list[Any]:
        draw, pair = self.draw, [("a", inner), ("b", self.draw_model(0, bare=bare))]
        is_soft = all(hasattr(each, "predict_proba") for _, each in pair) and draw.random() < 0.7
        samplers = [over_sampling.RandomOverSampler(), under_sampling.RandomUnderSampler()]
        samplers += [over_sampling.SMOTE(k_neighbors=2)] * 2 * bare
        found = [SamplingPipeline([("sample", draw.choice(samplers)), ("model", _hide(inner))])] * 2
        found += [
            ensemble.VotingClassifier(
                pair, voting="soft" if is_soft else "hard", weights=draw.one(None, [2, 1])
            ),
            ensemble.StackingClassifier(pair, cv=2, passthrough=bare and draw.one(False, True)),
            calibration.CalibratedClassifierCV(
                inner, cv=2, **draw.options(method=("sigmoid", "isotonic"), ensemble=(True, False))
            ),
        ]
        if bare:
            found += [
                ensemble.BaggingClassifier(inner, 2, max_features=draw.one(1.0, 0.7)),
                multiclass.OneVsRestClassifier(inner),
            ]
        if self.is_binary:
            value = draw.one(0.1, 0.2, 0.3, 0.7) if hasattr(inner, "predict_proba") else -0.4
            found += [
                model_selection.FixedThresholdClassifier(inner, threshold=value),
                model_selection.TunedThresholdClassifierCV(
                    inner, cv=2, thresholds=draw.one(11, 100)
                ),
            ] * 2
        return found

    def _wrap_regressor(self, inner: Any, *, bare: bool) -> list[Any]:
        draw, pair = self.draw, [("a", inner), ("b", self.draw_model(0, bare=bare))]
        how = draw.one(
            {"transformer": preprocessing.StandardScaler()},
            {"transformer": preprocessing.MinMaxScaler()},
            {"transformer": preprocessing.PowerTransformer()},
            {
                "transformer": preprocessing.QuantileTransformer(
                    n_quantiles=50, output_distribution="normal"
                )
            },
            {"func": np.log1p, "inverse_func": np.expm1},
            {"func": np.log10, "inverse_func": lambda y: 10**y},
            {"func": np.sqrt, "inverse_func": np.square},
        )
        found = [compose.TransformedTargetRegressor(inner, **how)] * 4
        found += [ensemble.VotingRegressor(pair), ensemble.StackingRegressor(pair, cv=2)]
        return found + [ensemble.BaggingRegressor(inner, 2)] * bare


def _hide(model: Any) -> Any:
    """Return `model` as a step for imbalanced-learn, which refuses one pipeline in another."""
    is_pipeline = hasattr(model, "steps")
    return model_selection.GridSearchCV(model, {}, cv=2) if is_pipeline else model


def fit_case(number: int, numbers: np.random.Generator) -> tuple[Any, TableKind, bool]:
    """Return a fitted model, its kind of table, and whether it is compiled with samples.

    A model that scikit-learn itself cannot fit or use, such as a logarithm of scaled targets, is
    drawn again.
    """
    draw = Draw(number)
    kind = TableKind(
        **draw.options(rounded=(True, True, False), offset=(True, True, False)),
        **draw.options(
            missing=(False, True), serial=(False, False, True), frame=(True, True, False)
        ),
        words=draw.one((), (), *WORDS),
        classes=(classes := draw.one(*CLASSES, None, None, None)),
        targets=1 if classes else draw.one(1, 1, 1, 2),
    )
    x, y = kind.draw_table(numbers, 300)
    depth, has_data = draw.one(1, 2, 2, 3, 3), draw.one(False, True)
    for _ in range(20):
        model = Models(draw, kind).draw_model(depth - (kind.targets > 1), bare=False)
        model = multioutput.MultiOutputRegressor(model) if kind.targets > 1 else model
        try:
            answers = model.fit(x, y).predict(x)
        except (ValueError, TypeError, AttributeError):
            continue
        if classes or np.isfinite(answers).all():
            is_frozen = depth < 3 and draw.random() < 0.1
            return frozen.FrozenEstimator(model) if is_frozen else model, kind, has_data
    raise AssertionError(f"no model of case {number} can be fitted")
