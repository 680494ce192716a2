"""Keeps the meaning of estimators that an older scikit-learn has fitted.

A later version loads these without an error, but predicts something else from the same attributes.
The comparison with the library cannot see that, since both sides read them in the new way. An old
form is recognised by its attributes, because an object that was loaded no longer has its version.
"""

from __future__ import annotations

import copy
from collections.abc import Callable
from functools import partial
from typing import Any

import numpy as np

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.arrays import Array
from tinymlaas.prepare.frameworks.classical.sklearn_export import walk_estimators
from tinymlaas.prepare.frameworks.classical.wrappers import is_kind

_Repair = Callable[[], None]


def restore_old_meaning(model: Any) -> Any:
    """Return `model` if it is in today's form, or else a copy that predicts what it once did.

    Raises:
        UnsupportedModel: it predicts by a method that scikit-learn no longer has.
    """
    if not _list_repairs(model):
        return model
    model = copy.deepcopy(model)
    for repair in _list_repairs(model):
        repair()
    return model


def _list_repairs(model: Any) -> list[_Repair]:
    repairs: list[_Repair] = []
    for part in walk_estimators(model):
        if is_kind(part, "DecisionTreeClassifier", "ForestClassifier"):
            trees = getattr(part, "estimators_", [part])
            repairs += [partial(_divide_counts, tree) for tree in trees if _holds_counts(tree)]
        elif is_kind(part, "LogisticRegression") and _has_other_link(part):
            repairs.append(partial(_restore_link, part))
        elif is_kind(part, "_PLS") and _has_unscaled_coefficients(part):
            repairs.append(partial(_scale_coefficients, part))
        elif is_kind(part, "AdaBoostClassifier") and vars(part).get("algorithm") == "SAMME.R":
            raise UnsupportedModel("AdaBoost's algorithm SAMME.R was removed in scikit-learn 1.6")
    return repairs


def _holds_counts(tree: Any) -> bool:
    """Return whether a tree's nodes count the samples of each class; since 1.4 they have shares."""
    if not hasattr(tree, "tree_"):  # the template of an ensemble's members
        return False
    sums = tree.tree_.value.sum(axis=-1)
    return not np.allclose(sums[sums != 0], 1)


def _divide_counts(tree: Any) -> None:
    counts = tree.tree_.value  # a view of the tree's own memory
    sums = counts.sum(axis=-1, keepdims=True)
    np.divide(counts, sums, out=counts, where=sums != 0)


def _has_other_link(model: Any) -> bool:
    """Return whether a logistic regression gets its probabilities in a way that 1.8 has removed.

    Since then, two classes have the sigmoid of the decision, and more classes have a softmax.
    """
    if not hasattr(model, "coef_") or "multi_class" in model._get_param_names():
        return False
    if "use_legacy_attributes" in vars(model):  # since 1.8; its `n_iter_` may have a row per fold
        return False
    option = vars(model).get("multi_class")
    if len(model.classes_) == 2:
        return bool(option == "multinomial")
    # newton-cholesky fitted each class against the rest until 1.5, with an `n_iter_` for each.
    fits_each_class = model.solver == "newton-cholesky" and len(model.n_iter_) > 1
    return option == "ovr" or model.solver == "liblinear" or fits_each_class


def _restore_link(model: Any) -> None:
    is_binary = len(model.classes_) == 2
    model.multi_class = "multinomial" if is_binary else "ovr"  # skl2onnx still reads this
    model.predict_proba = partial(_predict_old_probabilities, model)


def _predict_old_probabilities(model: Any, rows: Any) -> Array:
    from scipy.special import log_expit, softmax

    decisions = model.decision_function(rows)
    # One class against the rest has the sigmoid of each decision, divided by their sum.
    logits = np.c_[-decisions, decisions] if decisions.ndim == 1 else log_expit(decisions)
    return np.asarray(softmax(logits, axis=1))


def _has_unscaled_coefficients(model: Any) -> bool:
    """Return whether a PLS model's coefficients are for standardised inputs, as until 1.4."""
    if not hasattr(model, "x_rotations_"):
        return False
    if not {"coef_", "intercept_"} <= vars(model).keys():  # as until 1.2
        return True
    unscaled = _compute_unscaled_coefficients(model)
    is_close = partial(np.allclose, model.coef_, atol=0)
    return is_close(unscaled) and not is_close(unscaled / model._x_std)


def _compute_unscaled_coefficients(model: Any) -> Array:
    return np.asarray((model.x_rotations_ @ model.y_loadings_.T * model._y_std).T)


def _scale_coefficients(model: Any) -> None:
    model.coef_ = _compute_unscaled_coefficients(model) / model._x_std
    model.intercept_ = model._y_mean
    vars(model).setdefault("_predict_1d", False)
