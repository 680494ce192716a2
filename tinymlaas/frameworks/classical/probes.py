"""Generates the rows on which a converted model is compared with its library."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

import numpy as np

from tinymlaas.frameworks.classical import tree_estimators
from tinymlaas.frameworks.classical.tree_model import TreeModel, round_down
from tinymlaas.models.arrays import Array

_ROWS = 128
_LARGE = 30  # times the default spread
_HALVINGS = 10
_MEMBERS = 8  # of an ensemble, whose features are described
# Attributes of estimators that have rows of their training data, or rows among these.
_TYPICAL_ROWS = ("support_vectors_", "_fit_X", "X_train_", "cluster_centers_", "means_", "theta_")


@dataclass
class Feature:
    """What a model shows of one input: its usual range, its `thresholds`, or its `categories`."""

    centre: float = 0.0
    spread: float = 1.0
    known: bool = False  # whether the range is the model's, and not the default
    thresholds: list[float] = field(default_factory=list)
    categories: Sequence[float] = ()

    def cover(self, values: Any) -> None:
        """Take the range of `values`, which are near those of the training data."""
        low, high = np.percentile(values, (5, 95))
        self.known = True
        spreads = ((high - low) / 2, abs(low) / 2, 1.0)
        self.centre, self.spread = (low + high) / 2, next(each for each in spreads if each > 1e-30)


def describe_trees(trees: TreeModel, features: Sequence[Feature]) -> None:
    """Add what `trees` show of their `features`."""
    for number, values in trees.thresholds().items():
        features[number].thresholds += values
        features[number].cover(features[number].thresholds)
    for number, values in trees.categories.items():
        features[number].categories = values


def describe_estimator(model: Any, features: Sequence[Feature]) -> None:
    """Add what the first steps of a scikit-learn estimator show of its `features`."""
    if tree_estimators.is_tree_estimator(model):
        describe_trees(tree_estimators.read_trees(model), features)
    elif hasattr(model, "steps"):
        # An imputer keeps its columns' ranges, so the step after it shows them too.
        imputes = hasattr(model.steps[0][1], "statistics_")
        for _, step in reversed(model.steps[: 1 + imputes]):
            if getattr(step, "n_features_in_", None) == len(features):
                describe_estimator(step, features)
    elif hasattr(model, "transformers_"):
        for name, step, _ in model.transformers_:
            places = model._transformer_to_input_indices[name]
            describe_estimator(step, [features[n] for n in places])
    elif not _describe_training_data(model, features):
        for member in list(getattr(model, "estimators_", ()))[:_MEMBERS]:
            first = member[0] if isinstance(member, np.ndarray) else member  # gradient boosting
            if getattr(first, "n_features_in_", None) == len(features):
                describe_estimator(first, features)


def _describe_training_data(model: Any, features: Sequence[Feature]) -> bool:
    """Add the categories or ranges that an estimator has kept; return whether it has any."""
    if hasattr(model, "categories_"):
        for feature, values in zip(features, model.categories_, strict=True):
            feature.categories = [float(each) for each in values if not np.isnan(each)]
    elif hasattr(model, "n_categories_"):
        for feature, count in zip(features, model.n_categories_, strict=True):
            feature.categories = range(count)
    elif (rows := _find_typical_rows(model)) is not None and rows.shape[1:] == (len(features),):
        for feature, values in zip(features, rows.T, strict=True):
            feature.cover(values)
    else:
        return False
    return True


def _find_typical_rows(model: Any) -> Array | None:
    known = {
        name: value for name, value in getattr(model, "__dict__", {}).items() if value is not None
    }
    if "data_min_" in known:
        return np.array([model.data_min_, model.data_max_])
    centre = known.get("mean_", known.get("center_"))
    if centre is not None or {"scale_", "n_features_in_"} <= known.keys():
        centre, spread = 0.0 if centre is None else centre, known.get("scale_", 1.0)
        return np.array([centre - spread, centre + spread])
    return next((np.asarray(known[name]) for name in _TYPICAL_ROWS if name in known), None)


def generate_rows(features: Sequence[Feature]) -> Iterator[tuple[str, Array]]:
    """Yield float32 rows of several kinds, each with its description; always the same ones.

    A library may refuse a kind, as most refuse missing values.
    """
    random = np.random.default_rng(0)

    def draw(*, at_thresholds: bool = False) -> Array:
        columns = [_draw_column(each, random, at_thresholds) for each in features]
        return np.stack(columns, axis=1).astype(np.float32)

    def replace_some(value: float) -> Array:
        rows = draw()
        allowed = [np.isnan(value) or not each.categories for each in features]
        shares = random.choice((1 / len(features), 0.3), (_ROWS, 1))
        return np.where((random.random(rows.shape) < shares) & allowed, np.float32(value), rows)

    yield "ordinary inputs", np.concatenate([draw(), draw()])
    numeric = [not each.categories for each in features]
    yield "positive inputs", np.where(numeric, np.abs(rows := draw()), rows)
    yield "inputs with zeros", replace_some(0.0)
    yield "inputs with missing values", replace_some(np.nan)
    if not all(each.known or each.categories for each in features):
        yield "large inputs", _draw_large_rows(features, random)
    if any(each.thresholds for each in features):
        yield "inputs at thresholds", np.concatenate([draw(at_thresholds=True) for _ in range(2)])


def find_border_rows(
    features: Sequence[Feature], predict: Callable[[Array], Array]
) -> tuple[str, Array]:
    """Return rows on the way to borders between the classes that `predict` gives.

    Far from these, probabilities are 0 or 1 whatever function computes them.
    """
    random = np.random.default_rng(1)
    start, end = (_draw_large_rows(features, random) for _ in range(2))
    end = np.where([bool(each.categories) for each in features], start, end)
    classes, steps = predict(start), random.integers(2, _HALVINGS + 1, (_ROWS, 1))
    middle = start
    for step in range(_HALVINGS):
        middle = np.where(step < steps, (start + end) / 2, middle)
        same = (predict(middle) == classes).all(axis=1, keepdims=True)
        start, end = np.where(same, middle, start), np.where(same, end, middle)
    return "inputs near a border between classes", middle


def _draw_large_rows(features: Sequence[Feature], random: np.random.Generator) -> Array:
    """Return ordinary rows, except that features whose range is unknown are large."""
    wider = [each if each.known else replace(each, spread=_LARGE) for each in features]
    return np.stack([_draw_column(each, random, False) for each in wider], 1).astype(np.float32)


def _draw_column(feature: Feature, random: np.random.Generator, at_thresholds: bool) -> Array:
    if feature.categories:
        return random.choice(np.array(feature.categories, float), _ROWS)
    usual = random.normal(feature.centre, feature.spread, _ROWS)
    if not (at_thresholds and feature.thresholds):
        return usual
    below = round_down(random.choice(feature.thresholds, _ROWS))
    above = np.nextafter(below, np.float32(np.inf))
    return np.choose(random.integers(3, size=_ROWS), (usual, below, above))
