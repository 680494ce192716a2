"""Draws fitted models from the documented estimators, objectives and options of four libraries.

Sources: scikit-learn's API reference, XGBoost's "XGBoost Parameters", LightGBM's "Parameters" and
CatBoost's "Objectives and metrics". The draw does not look at what tinymlaas can convert.
"""

from __future__ import annotations

import random
from dataclasses import dataclass, field
from typing import Any

import numpy as np
import pandas as pd
from sklearn import (
    calibration,
    cluster,
    compose,
    decomposition,
    discriminant_analysis,
    ensemble,
    feature_selection,
    impute,
    linear_model,
    mixture,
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

COLUMNS = ["temperature", "air flow", "load", "pressure", "gear"]
GEARS = [1, 2, 5, 40]
CLASSES = ([0, 1], [0, 1, 2], [3, 7], [2, 5, 9], ["ok", "worn"], ["hot", "ok", "worn"])


@dataclass
class Case:
    """An estimator, and the data to fit it on; `target` is a kind of number, or the classes."""

    model: Any
    target: Any = "real"
    gaps: bool = False
    frame: bool = False
    categorical: bool = False
    fitting: dict[str, Any] = field(default_factory=dict)
    early_stopping: bool = False

    def draw_rows(self, numbers: np.random.Generator, count: int) -> np.ndarray:
        """Return rows with a scaled column, one with zeros, whole numbers and categories."""
        rows = numbers.normal(size=(count, 5))
        rows[:, 0] = 20 + 4 * rows[:, 0]
        rows[numbers.random(count) < 0.3, 1] = 0
        rows[:, 2] = np.rint(3 * rows[:, 2])
        rows[:, 4] = numbers.choice(GEARS, count)
        if self.gaps:
            rows[:, :4][numbers.random((count, 4)) < 0.1] = np.nan
        return rows.astype(np.float32)

    def to_input(self, rows: np.ndarray) -> Any:
        if not (self.frame or self.categorical):
            return rows.astype(float)
        frame = pd.DataFrame(rows.astype(float), columns=COLUMNS)
        gears = frame["gear"].astype(int)
        return frame.assign(gear=pd.Categorical(gears, GEARS) if self.categorical else gears)

    def fit(self, numbers: np.random.Generator) -> Any:
        rows = self.draw_rows(numbers, 150)
        x, y = self.to_input(rows), self._make_targets(rows, numbers)
        if self.early_stopping:
            return self.model.fit(x[:100], y[:100], eval_set=[(x[100:], y[100:])], **self.fitting)
        return self.model.fit(x, y, **self.fitting)

    def _make_targets(self, rows: np.ndarray, numbers: np.random.Generator) -> Any:
        a, b, c, d, gear = np.nan_to_num(rows - [20, 0, 0, 0, 0], nan=1.5).T
        z = (
            a / 4
            + b * d
            + c / 4
            + (b == 0)
            + np.isin(gear, (2, 40))
            + numbers.normal(0, 0.5, len(a))
        )
        z -= np.median(z)
        if not isinstance(self.target, str):
            edges = np.quantile(z, np.arange(1, len(self.target)) / len(self.target))
            return np.array(self.target)[np.digitize(z, edges)]
        return {
            "real": z,
            "positive": np.exp(z / 3),
            "share": 1 / (1 + np.exp(-z)),
            "two": np.c_[z, a - c],
            "labels": np.c_[z > 0, c > 0].astype(int),
            "rank": np.digitize(z, (-1, 0, 1)),
        }[self.target]


class Draw(random.Random):
    """Chooses among arguments."""

    def one(self, *choices: Any) -> Any:
        return self.choice(choices)

    def options(self, **choices: tuple[Any, ...]) -> dict[str, Any]:
        return {name: self.choice(each) for name, each in choices.items()}

    def data(self) -> dict[str, bool]:
        return self.options(gaps=(False, True), frame=(False, True))


def draw_xgboost(draw: Draw) -> Case:
    import xgboost

    how = {"n_estimators": 4, "max_depth": 3, "n_jobs": 1} | draw.one(
        {}, {}, {"tree_method": "exact"}, {"tree_method": "approx"}, {"booster": "gblinear"},
        {"booster": "dart", "rate_drop": 0.5}, {"num_parallel_tree": 2, "subsample": 0.7},
        {"grow_policy": "lossguide", "max_leaves": 5}, {"missing": 0.0}, {"base_score": 0.3},
        {"enable_categorical": True}, {"enable_categorical": True, "max_cat_to_onehot": 1},
        {"early_stopping_rounds": 1, "learning_rate": 1.0, "n_estimators": 12},
        {"monotone_constraints": "(1,0,0,0,0)"},
    )  # fmt: skip
    kind, objective, target = draw.one(
        *(("Regressor", f"reg:{name}", "real") for name in ("squarederror", "absoluteerror")),
        ("Regressor", "reg:pseudohubererror", "real"), ("Regressor", "reg:quantileerror", "real"),
        ("Regressor", "reg:logistic", "share"), ("Regressor", "reg:squarederror", "two"),
        *(("Regressor", name, "positive") for name in (
            "count:poisson", "reg:gamma", "reg:tweedie", "reg:squaredlogerror", "survival:cox")),
        *(("Classifier", f"binary:{name}", [0, 1]) for name in ("logistic", "logitraw", "hinge")),
        *(("Classifier", f"multi:{name}", [0, 1, 2]) for name in ("softprob", "softmax")),
        ("Classifier", "binary:logistic", "labels"), ("RFClassifier", "binary:logistic", [0, 1]),
        ("Ranker", "rank:ndcg", "rank"),
    )  # fmt: skip
    if objective == "reg:quantileerror":
        how["quantile_alpha"] = draw.one(0.3, [0.1, 0.9])
    if target in ("two", "labels") and len(how) == 3:
        how["multi_strategy"] = "multi_output_tree"
    if kind in ("RFClassifier", "Ranker"):
        how.pop("early_stopping_rounds", None)
    case = Case(getattr(xgboost, f"XGB{kind}")(objective=objective, **how), target, **draw.data())
    case.categorical, case.gaps = "enable_categorical" in how, case.gaps and "missing" not in how
    case.early_stopping = "early_stopping_rounds" in how
    case.fitting = {"group": [75, 75]} if kind == "Ranker" else {"verbose": False}
    return case


def draw_lightgbm(draw: Draw) -> Case:
    import lightgbm

    how = {"n_estimators": 4, "num_leaves": 6, "min_child_samples": 5, "n_jobs": 1, "verbose": -1}
    how |= draw.one(
        {}, {"zero_as_missing": True}, {"use_missing": False}, {"linear_tree": True},
        {"boosting_type": "dart"}, {"data_sample_strategy": "goss"}, {"extra_trees": True},
        {"boosting_type": "rf", "subsample": 0.7, "subsample_freq": 1}, {"max_bin": 7},
        {"min_data_per_group": 5}, {"min_data_per_group": 5, "max_cat_to_onehot": 1},
        {"early_stopping_round": 1, "learning_rate": 1.0, "n_estimators": 12},
    )  # fmt: skip
    kind, objective, target = draw.one(
        *(("Regressor", name, "real") for name in ("l2", "l1", "huber", "fair", "quantile")),
        ("Regressor", "mape", "real"),
        *(("Regressor", name, "positive") for name in ("poisson", "gamma", "tweedie")),
        *(("Regressor", name, "share") for name in ("cross_entropy", "cross_entropy_lambda")),
        *(("Classifier", "binary", each) for each in CLASSES[::2]),
        *(("Classifier", "multiclass", each) for each in CLASSES[1::2]),
        ("Classifier", "multiclassova", CLASSES[1]), ("Ranker", "lambdarank", "rank"),
    )  # fmt: skip
    how |= draw.options(sigmoid=(1.0, 0.6), reg_sqrt=(False, objective == "l2"))
    case = Case(getattr(lightgbm, f"LGBM{kind}")(objective=objective, **how), target, **draw.data())
    case.early_stopping = "early_stopping_round" in how and kind != "Ranker"
    if kind == "Ranker":
        case.model.set_params(early_stopping_round=0)
        case.fitting["group"] = [75, 75]
    if "min_data_per_group" in how:
        case.categorical = case.frame
        case.fitting |= {} if case.frame else {"categorical_feature": [4]}
    return case


def draw_catboost(draw: Draw) -> Case:
    import catboost

    how = {"iterations": 4, "depth": 3, "thread_count": 1, "verbose": 0, "learning_rate": 0.1}
    how |= draw.one(
        {}, {}, {"grow_policy": "Depthwise"}, {"grow_policy": "Lossguide"}, {"nan_mode": "Max"},
        {"border_count": 5}, {"rsm": 0.5}, {"ignored_features": [1]}, {"l2_leaf_reg": 10},
        {"bootstrap_type": "Bernoulli"}, {"random_strength": 0}, {"cat_features": [4]},
    )  # fmt: skip
    kind, loss, target = draw.one(
        *(("Regressor", name, "real") for name in ("RMSE", "MAE", "Quantile", "Huber:delta=1")),
        *(("Regressor", name, "positive") for name in ("Poisson", "Tweedie:variance_power=1.5")),
        ("Regressor", "MultiRMSE", "two"), ("Regressor", "RMSEWithUncertainty", "real"),
        *(("Classifier", "Logloss", each) for each in CLASSES[::2]),
        *(("Classifier", "MultiClass", each) for each in CLASSES[1::2]),
        ("Classifier", "MultiClassOneVsAll", CLASSES[1]), ("Classifier", "CrossEntropy", "share"),
        ("Classifier", "MultiLogloss", "labels"),
    )  # fmt: skip
    made = getattr(catboost, f"CatBoost{kind}")
    case = Case(made(loss_function=loss, allow_writing_files=False, **how), target, **draw.data())
    case.frame |= "cat_features" in how
    return case


def draw_sklearn_trees(draw: Draw) -> Case:
    classifies = draw.one(True, False)
    task = "Classifier" if classifies else "Regressor"
    target = draw.choice(CLASSES) if classifies else draw.one("real", "two")
    kind = draw.one("DecisionTree", "RandomForest", "ExtraTrees", *["HistGradientBoosting"] * 2)
    how = draw.options(max_depth=(3, 5), min_samples_leaf=(1, 4), random_state=(0,))
    if kind == "HistGradientBoosting":
        how |= {"max_iter": 4} | draw.options(categorical_features=(None, [4]), max_bins=(255, 8))
        if not classifies:
            target = "positive"
            how |= draw.options(loss=("squared_error", "absolute_error", "poisson", "gamma"))
    elif kind != "DecisionTree":
        how |= draw.options(n_estimators=(3, 10), bootstrap=(True, False))
    if classifies:
        how |= draw.options(class_weight=(None, "balanced"))
    made = getattr(tree if kind == "DecisionTree" else ensemble, kind + task)
    return Case(made(**how), target, **draw.data())


def _draw_booster(draw: Draw, task: str) -> Any:
    import lightgbm

    return draw.one(
        getattr(lightgbm, f"LGBM{task}")(n_estimators=3, num_leaves=5, n_jobs=1, verbose=-1),
        getattr(ensemble, f"HistGradientBoosting{task}")(max_iter=3, max_depth=3),
    )


def _draw_classifier(draw: Draw) -> Any:
    linear, small = linear_model.LogisticRegression(), tree.DecisionTreeClassifier(max_depth=3)
    pair = [("linear", linear), ("tree", small)]
    kernel = draw.options(kernel=("linear", "rbf", "poly", "sigmoid"), max_iter=(2000,))
    return draw.one(
        linear_model.LogisticRegression(**draw.options(C=(0.1, 10), fit_intercept=(True, False))),
        linear_model.SGDClassifier(**draw.options(loss=("hinge", "log_loss", "modified_huber"))),
        linear_model.RidgeClassifier(),
        linear_model.Perceptron(),
        svm.LinearSVC(),
        svm.SVC(**kernel, **draw.options(probability=(False, True))),
        svm.NuSVC(),
        naive_bayes.GaussianNB(),
        naive_bayes.BernoulliNB(),
        discriminant_analysis.LinearDiscriminantAnalysis(),
        discriminant_analysis.QuadraticDiscriminantAnalysis(reg_param=0.1),
        neighbors.KNeighborsClassifier(**draw.options(weights=("uniform", "distance"), p=(1, 2))),
        neighbors.NearestCentroid(),
        neural_network.MLPClassifier((6,), draw.one("relu", "tanh", "logistic"), max_iter=15),
        ensemble.GradientBoostingClassifier(n_estimators=3, **draw.options(subsample=(1.0, 0.7))),
        ensemble.RandomForestClassifier(4, max_depth=4),
        ensemble.AdaBoostClassifier(n_estimators=3),
        ensemble.BaggingClassifier(small, 3, **draw.options(max_features=(1.0, 0.6))),
        ensemble.VotingClassifier(pair, flatten_transform=False, voting=draw.one("soft", "hard")),
        ensemble.StackingClassifier(pair, cv=2),
        multiclass.OneVsRestClassifier(draw.one(linear, small)),
        calibration.CalibratedClassifierCV(
            draw.one(linear, small, svm.LinearSVC()), method=draw.one("sigmoid", "isotonic"), cv=2
        ),
        model_selection.GridSearchCV(linear, {"C": [0.1, 1]}, cv=2),
        _draw_booster(draw, "Classifier"),
    )


def _draw_regressor(draw: Draw) -> tuple[Any, str]:
    import xgboost

    ridge, small = linear_model.Ridge(), tree.DecisionTreeRegressor(max_depth=3)
    pair = [("linear", ridge), ("tree", small)]
    real = (
        linear_model.BayesianRidge(),
        linear_model.HuberRegressor(),
        linear_model.ARDRegression(),
        linear_model.SGDRegressor(eta0=1e-4, max_iter=20),
        svm.SVR(**draw.options(kernel=("linear", "rbf", "poly"), max_iter=(2000,))),
        svm.LinearSVR(),
        ensemble.GradientBoostingRegressor(
            n_estimators=3, **draw.options(loss=("squared_error", "huber", "quantile"))
        ),
        ensemble.AdaBoostRegressor(n_estimators=3),
        ensemble.BaggingRegressor(small, 3),
        ensemble.VotingRegressor(pair),
        ensemble.StackingRegressor(pair, cv=2),
        xgboost.XGBRegressor(n_estimators=3, max_depth=3, n_jobs=1),
        _draw_booster(draw, "Regressor"),
    )
    several = (
        linear_model.LinearRegression(),
        ridge,
        draw.one(linear_model.Lasso, linear_model.ElasticNet)(0.05),
        neighbors.KNeighborsRegressor(**draw.options(weights=("uniform", "distance"))),
        neural_network.MLPRegressor(hidden_layer_sizes=(6,), max_iter=15),
    )
    return draw.one(
        *((each, "real") for each in real),
        *((each, draw.one("real", "two")) for each in several),
        (multioutput.MultiOutputRegressor(draw.one(ridge, small)), "two"),
        (draw.one(linear_model.PoissonRegressor, linear_model.GammaRegressor)(), "positive"),
    )


def draw_sklearn_estimator(draw: Draw) -> Case:
    unsupervised = draw.one(
        cluster.KMeans(3, n_init=1),
        mixture.GaussianMixture(2, **draw.options(covariance_type=("full", "diag", "tied"))),
        ensemble.IsolationForest(n_estimators=3, max_samples=16),
        svm.OneClassSVM(),
    )
    classifier = _draw_classifier(draw), draw.choice(CLASSES)
    model, target = draw.one(
        *[classifier] * 5, *[_draw_regressor(draw)] * 4, (unsupervised, "real")
    )
    return Case(model, target, frame=draw.one(False, True))


def draw_pipeline(draw: Draw) -> Case:
    case, scaler = draw_sklearn_estimator(draw), preprocessing.StandardScaler()
    encoder = draw.one(
        preprocessing.OneHotEncoder(sparse_output=False, **draw.options(drop=(None, "first"))),
        preprocessing.OrdinalEncoder(),
    )
    numbers, gear = (COLUMNS[:3], ["gear"]) if case.frame else ([0, 1, 2], [4])
    by_column = compose.ColumnTransformer(
        [("numbers", scaler, numbers), ("gear", encoder, gear)],
        **draw.options(remainder=("drop", "passthrough")),
    )
    steps = draw.one(
        [scaler], [preprocessing.MinMaxScaler()], [preprocessing.RobustScaler()],
        [preprocessing.MaxAbsScaler()], [scaler, preprocessing.Normalizer()], [by_column],
        [by_column], [scaler, decomposition.PCA(3, **draw.options(whiten=(False, True)))],
        [scaler, preprocessing.PolynomialFeatures(2)], [preprocessing.PowerTransformer()],
        [impute.SimpleImputer(**draw.options(strategy=("mean", "median"))), scaler],
        [feature_selection.VarianceThreshold(1.5), scaler],
    )  # fmt: skip
    case.model = pipeline.make_pipeline(*steps, case.model)
    case.gaps = isinstance(steps[0], impute.SimpleImputer)
    return case


KINDS = (
    draw_xgboost,
    draw_lightgbm,
    draw_catboost,
    draw_sklearn_trees,
    draw_sklearn_estimator,
    draw_pipeline,
)


def draw_case(number: int) -> Case:
    """Return the case with this number; the kinds take turns."""
    return KINDS[number % len(KINDS)](Draw(number))
