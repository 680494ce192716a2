"""Moves a pipeline's scalers into the thresholds of its trees.

A module would scale in float32, and so send a reading that lies on a threshold to either side.
To *take* a scaler is to remove it from the pipeline, and to return the function that it computed.
The thresholds are then moved to the unscaled values by means of that function.

A column is *exact* if it reaches the trees without arithmetic. Steps are recognised by their
attributes: ``powers_`` marks PolynomialFeatures, ``transformers_`` a ColumnTransformer, ``steps`` a
pipeline, and ``get_support`` a feature selector.
"""

from __future__ import annotations

import copy
from collections.abc import Sequence
from functools import partial
from typing import Any

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.prepare.frameworks.classical import tree_estimators
from tinymlaas.prepare.frameworks.classical.products import Products
from tinymlaas.prepare.frameworks.classical.readings import Scaling
from tinymlaas.prepare.frameworks.classical.tree_model import TreeInputs, move_thresholds
from tinymlaas.prepare.frameworks.classical.wrappers import find_selection, select_columns

_SCALERS = (
    *(f"{kind}Scaler" for kind in ("Standard", "MinMax", "MaxAbs", "Robust")),
    *("PowerTransformer", "QuantileTransformer"),
)
# These steps only output inputs or constants, so float32 adds no error.
_COPYING_STEPS = ("SimpleImputer", "OneHotEncoder", "OrdinalEncoder")
_BOOSTING_MODELS = ("GradientBoosting", "AdaBoost")
# The attribute in which `fold_scalers` leaves its record on a tree model.
_INPUTS = "_tinymlaas_inputs"


def fold_scalers(model: Any) -> None:
    """Merge the scalers before a pipeline's final trees into the trees' thresholds, in place.

    Identity steps take the scalers' places. Other models are left alone. The changed pipeline is
    only for `sklearn_export.export_estimator`, which may still have to move the thresholds.
    """
    if len(getattr(model, "steps", ())) < 2 or not _can_fold(last := model.steps[-1][1]):
        return
    before = model.steps[:-1]
    products = _find_products(before)
    scale = _take_scalers(before)
    model.steps = [*before, model.steps[-1]]
    exact = _find_exact_columns([step for _, step in before], tree_estimators.count_features(last))
    if tree_estimators.is_tree_estimator(last):
        setattr(last, _INPUTS, TreeInputs(scale, products.exact if products else exact, products))
    elif scale or products:
        _move_members(last, scale, products)


def _find_products(steps: list[tuple[str, Any]]) -> Products | None:
    """Describe the polynomial terms if `steps` end in scalers and PolynomialFeatures, or None."""
    powers = getattr(steps[-1][1], "powers_", None)
    if powers is None or not (scale := _take_scalers(head := copy.deepcopy(steps[:-1]))):
        return None
    copied = _find_exact_columns([step for _, step in head], powers.shape[1])
    # A term is exact if it is a single input, which earlier steps have only copied.
    return Products(powers, scale, (powers.sum(axis=1) == 1) & (powers @ copied == 1))


def _can_fold(model: Any) -> bool:
    """Return whether all that `model` does with its inputs is to compare them with thresholds."""
    if tree_estimators.is_tree_estimator(model):
        trees = tree_estimators.read_trees(model)
        return not (trees.linear or trees.categories) and trees.missing is None
    return (
        type(model).__name__.startswith(_BOOSTING_MODELS)
        and getattr(model, "init", None) in (None, "zero")
        and all(hasattr(member, "tree_") for member in _list_members(model))
    )


def is_scaler(step: Any) -> bool:
    """Return whether `step` applies a non-decreasing function to each column separately."""
    return type(step).__name__ in _SCALERS


def find_inputs(model: Any) -> TreeInputs | None:
    """Return what `fold_scalers` recorded about a tree model's inputs, or None if nothing.

    That is the scaling that it removed, and which columns reach the trees without arithmetic.
    """
    return getattr(model, _INPUTS, None)


def _list_members(model: Any) -> list[Any]:
    members = model.estimators_
    return list(members.ravel() if isinstance(members, np.ndarray) else members)


def _move_members(model: Any, scale: Scaling | None, products: Products | None) -> None:
    """Move the thresholds of a boosted model's trees to the unscaled inputs, in place."""
    trees = [member.tree_ for member in _list_members(model)]
    # In scikit-learn's trees, a leaf has the child -1.
    splits = [tree.children_left >= 0 for tree in trees]
    features, values = (
        np.concatenate(
            [getattr(tree, name)[is_split] for tree, is_split in zip(trees, splits, strict=True)]
        )
        for name in ("feature", "threshold")
    )
    moved = move_thresholds(features, values, model.n_features_in_, scale)
    if products:
        moved = products.settle_ties(features, values, moved, double=False, data_side=0)
    parts = np.split(moved, np.cumsum([is_split.sum() for is_split in splits])[:-1])
    for tree, split_mask, part in zip(trees, splits, parts, strict=True):
        tree.threshold[split_mask] = part


def _take_scalers(steps: list[tuple[str, Any]]) -> Scaling | None:
    """Replace the trailing scalers in `steps` by identities, in place.

    Returns a function that applies the removed scaling, or None if nothing was removed.
    """
    functions: list[Scaling] = []
    for index in reversed(range(len(steps))):
        name, step = steps[index]
        if is_scaler(step):
            functions.insert(0, partial(_scale, step))
            steps[index] = name, _make_identity(step.n_features_in_)
            continue
        # The first step that is no scaler ends the walk. It may hide scalers in or before it.
        earlier: Scaling | None = None
        if (selected_columns := find_selection(step)) is not None:
            head = steps[:index]
            if scale := _take_scalers(head):
                earlier = partial(_scale_selected, scale, selected_columns, step.n_features_in_)
            steps[:index] = head
        elif hasattr(step, "powers_"):
            earlier = _take_polynomial_scalers(steps, index)
        elif hasattr(step, "steps"):
            earlier = _take_scalers(step.steps)
        elif hasattr(step, "transformers_") and not step.transformer_weights:
            earlier = _take_column_scalers(step)
        elif type(step).__name__ == "SimpleImputer":
            earlier = partial(_restore_fills, np.asarray(step.statistics_, float))
        if earlier:
            functions.insert(0, earlier)
        break
    return partial(_apply_in_order, functions) if functions else None


def _take_column_scalers(step: Any) -> Scaling | None:
    """Take the trailing scalers from each branch of the ColumnTransformer `step`."""
    functions: list[Scaling] = []
    for index, (name, part, columns) in enumerate(step.transformers_):
        steps = [(name, part)]
        output_slice = step.output_indices_[name]
        if output_slice.stop > output_slice.start and (scale := _take_scalers(steps)):
            functions.append(partial(_scale_slice, scale, output_slice))
            step.transformers_[index] = name, steps[0][1], columns
    return partial(_apply_in_order, functions) if functions else None


def _take_polynomial_scalers(steps: list[tuple[str, Any]], index: int) -> Scaling | None:
    """Rewrite the PolynomialFeatures step `steps[index]` so that linear terms skip the scalers.

    Returns the scaling that was removed, or None if nothing has changed.
    """
    from sklearn.pipeline import FeatureUnion, Pipeline

    head = copy.deepcopy(steps[:index])
    powers = steps[index][1].powers_
    (total, count) = powers.shape
    linear = np.flatnonzero(powers.sum(axis=1) == 1)
    if len(linear) != count or not (scale := _take_scalers(head)):
        return None
    # Compute all terms, append the unscaled inputs, and select those in place of the linear terms.
    both = FeatureUnion([("all", Pipeline(steps[: index + 1])), ("unscaled", Pipeline(head))])
    term_columns = np.arange(total)
    term_columns[linear] = total + np.arange(count)
    steps[: index + 1] = [
        ("both", both),
        ("terms", select_columns(term_columns.tolist(), total + count)),
    ]
    return partial(_scale_slice, scale, slice(linear[0], linear[-1] + 1))


def _make_identity(features: int) -> Any:
    from sklearn.preprocessing import FunctionTransformer

    return FunctionTransformer().fit(np.zeros((1, features)))


def _scale(scaler: Any, values: Array) -> Array:
    from sklearn import config_context

    if getattr(scaler, "method", "") == "box-cox":  # it refuses the rest
        values = np.maximum(values, np.finfo(np.float32).tiny)
    with config_context(assume_finite=True):  # the search reaches the ends of float32
        return np.asarray(scaler.transform(values.copy()))


def _restore_fills(fills: Array, values: Array) -> Array:
    """Replace `values` that equal an imputer's fill value in float32 by the exact fill value.

    This matters because a scaled mean is exactly 0, and LightGBM splits at 0.
    """
    fills = fills[~np.isnan(fills)]  # it drops the other columns, and may add indicators
    fills = np.pad(fills, (0, values.shape[1] - len(fills)), constant_values=np.nan)
    filled = values.astype(np.float32) == fills.astype(np.float32)
    return np.where(filled, fills, values).astype(values.dtype)


def _apply_in_order(functions: Sequence[Scaling], values: Array) -> Array:
    for function in functions:
        values = function(values)
    return values


def _scale_selected(scale: Scaling, selected: list[int], count: int, values: Array) -> Array:
    full_rows = np.zeros((len(values), count), values.dtype)
    full_rows[:, selected] = values
    return np.asarray(scale(full_rows)[:, selected])


def _scale_slice(scale: Scaling, columns: slice, values: Array) -> Array:
    values = values.copy()
    values[:, columns] = scale(values[:, columns])
    return values


def _find_exact_columns(steps: Sequence[Any], count: int) -> Array:
    """Return a mask of the `count` output columns that `steps` produce without arithmetic."""
    exact = np.ones(count, bool)
    for step in steps:
        if hasattr(step, "steps"):
            step_mask = _find_exact_columns([inner_step for _, inner_step in step.steps], count)
        elif hasattr(step, "transformers_"):
            output_slices = step.output_indices_
            step_mask = np.zeros(max(span.stop for span in output_slices.values()), bool)
            for name, part, _ in step.transformers_:
                step_mask[output_slices[name]] = _find_exact_columns(
                    [part], len(step_mask[output_slices[name]])
                )
        else:
            step_mask = np.array([_only_copies(step)])
        # Only the last step's columns are the outputs. An earlier step counts as a whole.
        exact &= step_mask if step is steps[-1] and len(step_mask) == count else step_mask.all()
    return exact


def _only_copies(step: Any) -> bool:
    kind = type(step).__name__
    if kind == "FunctionTransformer":
        return step.func is None
    return isinstance(step, str) or kind in _COPYING_STEPS or hasattr(step, "get_support")
