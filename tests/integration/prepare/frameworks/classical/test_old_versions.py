"""A model of another scikit-learn gives that version's answers, or is refused with its version.

Each test turns a fitted model into the form that the pickles of 1.0.2 to 1.7.2 have.
"""

from __future__ import annotations

import copyreg
import io
import pickle
import zlib
from typing import Any

import numpy as np
import pytest

from tests.integration.prepare.frameworks.classical.judging import run_outputs
from tinymlaas.contract.codes import Code, fields_of
from tinymlaas.contract.errors import InvalidModel, UnsupportedModel, UsageError
from tinymlaas.prepare.frameworks.classical.convert import convert_model
from tinymlaas.prepare.frameworks.classical.files import convert_file
from tinymlaas.prepare.frameworks.classical.old_pickles import find_other_versions
from tinymlaas.prepare.frameworks.classical.sklearn_export import walk_estimators
from tinymlaas.prepare.frameworks.conversion import NO_SAMPLES

# isort: split
import sklearn.base
import skops.io
from numpy.lib.recfunctions import drop_fields
from scipy.special import expit
from sklearn import cross_decomposition, ensemble, impute, linear_model, preprocessing, tree
from sklearn.pipeline import make_pipeline
from sklearn.tree._tree import Tree

_RANDOM = np.random.default_rng(0)
X, FRESH = (_RANDOM.normal([5, 0, 1], [2, 1, 0.5], (n, 3)).astype(np.float32) for n in (200, 60))
Z = X[:, 0] / 2 + X[:, 1] * X[:, 2] + _RANDOM.normal(size=len(X))
TWO, THREE = Z > 3, np.digitize(Z, (2.5, 4))


def save_as(version: str, model: Any, *, has_missing_sides: bool = True) -> bytes:
    """Return a pickle with the stamp of `version`, and on request with the nodes of 1.2."""

    def reduce_tree(nodes: Tree) -> Any:
        kind, arguments, state = nodes.__reduce__()
        return kind, arguments, state | {"nodes": drop_fields(state["nodes"], "missing_go_to_left")}

    pickler = pickle.Pickler(file := io.BytesIO())
    if not has_missing_sides:
        pickler.dispatch_table = copyreg.dispatch_table | {Tree: reduce_tree}
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sklearn.base, "__version__", version)
        pickler.dump(model)
    return file.getvalue()


def turn_shares_into_counts(model: Any) -> None:
    for part in walk_estimators(model):
        for member in (part, *getattr(part, "estimators_", ())):
            if hasattr(member, "tree_"):
                nodes = member.tree_
                nodes.value[:] /= nodes.value.sum(axis=-1, keepdims=True)
                nodes.value[:] *= nodes.weighted_n_node_samples[:, None, None]


def make_forest() -> Any:
    return ensemble.RandomForestClassifier(4, max_depth=3, random_state=0)


@pytest.mark.parametrize(
    ("model", "labels"),
    [
        (make_forest(), THREE),
        (tree.DecisionTreeClassifier(max_depth=3), TWO),
        (make_pipeline(preprocessing.StandardScaler(), make_forest()), TWO),
        (ensemble.BaggingClassifier(tree.DecisionTreeClassifier(max_depth=3), 3), THREE),
    ],
    ids=["forest", "tree", "pipeline", "bagging"],
)
def test_leaves_with_counts_give_true_probabilities(model, labels):
    expected = model.fit(X, labels).predict_proba(FRESH)
    turn_shares_into_counts(model)
    conversion = convert_file(save_as("1.3.2", model), "old.pkl", NO_SAMPLES)
    np.testing.assert_allclose(run_outputs(conversion.model, FRESH)[1], expected, atol=1e-5)
    (note,) = filter(Code.SAVED_BY_OTHER_VERSION.matches, conversion.notes)
    assert fields_of(note)["saved_by"] == "scikit-learn 1.3.2"


def test_an_old_forest_that_the_user_has_loaded_is_right_and_stays_unchanged():
    model = make_forest().fit(X, THREE)
    expected = model.predict_proba(FRESH)
    assert convert_model(model, NO_SAMPLES).notes == ()
    turn_shares_into_counts(model)
    conversion = convert_model(model, NO_SAMPLES)
    np.testing.assert_allclose(run_outputs(conversion.model, FRESH)[1], expected, atol=1e-5)
    assert any(map(Code.OLD_MEANING_KEPT.matches, conversion.notes))
    assert model[0].tree_.value.max() > 1


def test_a_pipeline_with_a_forest_of_1_0_loads():
    model = make_pipeline(impute.SimpleImputer(), make_forest()).fit(X, THREE)
    expected = model.predict_proba(FRESH)
    turn_shares_into_counts(model)
    for name in ("_fit_dtype", "_fill_dtype", "keep_empty_features"):
        vars(model[0]).pop(name, None)
    model[1].base_estimator = vars(model[1]).pop("estimator")
    data = save_as("1.0.2", model, has_missing_sides=False)
    converted = convert_file(data, "old.pkl", NO_SAMPLES).model
    np.testing.assert_allclose(run_outputs(converted, FRESH)[1], expected, atol=1e-5)


@pytest.mark.parametrize(("option", "labels"), [("ovr", THREE), ("multinomial", TWO)])
def test_a_logistic_regression_keeps_its_link(option, labels):
    """The formulas are those of predict_proba in 1.6's sklearn/linear_model/_logistic.py."""
    model = linear_model.LogisticRegression().fit(X, labels)
    model.multi_class = option
    if option == "ovr":
        model.intercept_ -= 25  # every sigmoid is then far below float32's step at 1
    decisions = model.decision_function(FRESH).astype(float)
    weights = expit(decisions) if option == "ovr" else np.exp(np.c_[-decisions, decisions])
    converted = convert_file(save_as("1.6.1", model), "old.pkl", NO_SAMPLES).model
    expected = weights / weights.sum(axis=1, keepdims=True)
    np.testing.assert_allclose(run_outputs(converted, FRESH)[1], expected, atol=1e-5)


def test_a_search_of_todays_version_is_not_taken_for_an_old_one():
    options = {"solver": "newton-cholesky", "cv": 3, "Cs": 2, "use_legacy_attributes": False}
    model = linear_model.LogisticRegressionCV(**options).fit(X, THREE)
    converted = convert_model(model, NO_SAMPLES).model
    expected = model.predict_proba(FRESH)
    np.testing.assert_allclose(run_outputs(converted, FRESH)[1], expected, atol=1e-4)


def test_a_file_without_a_fitted_model_gets_no_advice_on_its_version():
    for content, error in (
        (linear_model.Ridge(), UsageError),
        ([linear_model.Ridge()], InvalidModel),
    ):
        with pytest.raises(error) as refusal:
            convert_file(save_as("1.3.2", content), "old.pkl", NO_SAMPLES)
        assert len(refusal.value.reasons) == 1


def test_pls_with_coefficients_for_standardised_inputs_keeps_its_predictions():
    model = cross_decomposition.PLSRegression(2).fit(X.astype(float), np.c_[Z, Z * X[:, 1]])
    expected = model.predict(FRESH)
    model.coef_ = (np.dot(model.x_rotations_, model.y_loadings_.T) * model._y_std).T
    converted = convert_file(save_as("1.3.2", model), "old.pkl", NO_SAMPLES).model
    np.testing.assert_allclose(run_outputs(converted, FRESH)[0], expected, atol=1e-4)


@pytest.mark.parametrize(("version", "algorithm"), [("1.5.2", "SAMME.R"), ("1.3.0", "SAMME")])
def test_adaboost_with_other_probabilities_is_refused_with_its_version(version, algorithm):
    model = ensemble.AdaBoostClassifier(n_estimators=3).fit(X, THREE)
    model.algorithm = algorithm
    with pytest.raises(UnsupportedModel, match=f"saved by scikit-learn {version}.*to_onnx"):
        convert_file(save_as(version, model), "old.pkl", NO_SAMPLES)


def test_a_compressed_file_that_cannot_be_loaded_names_its_version():
    data = save_as("1.3.2", ensemble.GradientBoostingRegressor(n_estimators=2).fit(X, Z))
    data = data.replace(b"sklearn._loss.loss", b"sklearn._gb_losses")
    with pytest.raises(InvalidModel, match=r"saved by scikit-learn 1\.3\.2.*to_onnx"):
        convert_file(zlib.compress(data), "old.pkl", NO_SAMPLES)


def test_only_another_version_is_named(monkeypatch):
    model = linear_model.Ridge().fit(X, Z)
    assert find_other_versions(pickle.dumps(model)) == []
    assert find_other_versions(skops.io.dumps(model)) == []
    monkeypatch.setattr(sklearn.base, "__version__", "1.4.2")
    for data in (pickle.dumps(model, protocol=2), skops.io.dumps(model)):
        assert [origin.title for origin in find_other_versions(data)] == ["scikit-learn 1.4.2"]
