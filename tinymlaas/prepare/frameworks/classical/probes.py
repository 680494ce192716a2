"""Generates the rows on which a converted model is compared with its library.

There are up to 1,800, and one of each class. They follow the ranges, thresholds and categories of
all the model's steps and members. They include zeros, large values, missing values, rows that lead
to up to 256 leaves, and rows on both sides of the borders between classes.

A `Feature` describes one input column. Its typical range is `centre` ± `spread`, which is `known`
if it comes from the model. Its `thresholds` are where trees split on it, and its `edges` are those
at which float32 inputs can be tested exactly. `picks` holds one random number from 0 to 1 for each
row, which all columns of that row share.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.prepare.frameworks.classical.ranges import (
    Feature,
    describe_estimator,
    describe_trees,
)
from tinymlaas.prepare.frameworks.classical.readings import round_down

__all__ = ["Feature", "describe_estimator", "describe_trees"]

_BATCH_ROWS = 128
_LARGE_SPREAD = 30  # times the default spread
_HUGE_SPREADS = (1e3, 1e5)
_MAX_BISECTIONS = 10
_JITTER = 0.03  # of a feature's spread, so that no row is one of the training data
# The search for a rare class breeds so many generations, each from so many best rows.
_GENERATIONS = 24
_PARENTS = 8
_MAX_SOUGHT_CLASSES = 16

# A method of the library's model, such as `predict`, from rows to rows.
_Compute = Callable[[Array], Array]


def generate_rows(features: Sequence[Feature]) -> Iterator[tuple[str, Array]]:
    """Yield batches of float32 test inputs from a fixed seed, each as (description, rows).

    They have ordinary, positive, zero, missing or large values, or values around trees' thresholds.
    A library may refuse a batch, as most refuse missing values.
    """
    random = np.random.default_rng(0)

    def draw(column: _DrawColumn = _draw_typical) -> Array:
        return _draw_rows(features, random, column)

    def replace_some(value: float) -> Array:
        """Return typical rows in which about one value, or else 30% of them, are `value`."""
        rows = draw()
        allowed = [np.isnan(value) or not feature.categories for feature in features]
        shares = random.choice((1 / len(features), 0.3), (_BATCH_ROWS, 1))
        return np.where((random.random(rows.shape) < shares) & allowed, np.float32(value), rows)

    yield "ordinary inputs", np.concatenate([draw(), draw()])
    yield "positive inputs", np.where(_are_numeric(features), np.abs(rows := draw()), rows)
    yield "inputs with zeros", replace_some(0.0)
    yield "inputs with missing values", replace_some(np.nan)
    if not all(feature.known or feature.categories for feature in features):
        yield "large inputs", _draw_rows(_widen(features, _LARGE_SPREAD), random)
    if any(feature.thresholds for feature in features):
        yield "inputs between thresholds", draw(_draw_between_thresholds)
        yield "inputs that lead to leaves", _list_examples(features, random)
    if any(feature.edges for feature in features):
        yield "inputs at thresholds", np.concatenate([draw(_draw_at_edges) for _ in range(2)])


def find_class_rows(
    features: Sequence[Feature], predict: _Compute, score: _Compute | None, labels: Sequence[int]
) -> Iterator[tuple[str, Array]]:
    """Yield rows that are predicted as each of `labels`, and rows near decision boundaries.

    Far from a boundary, probabilities are 0 or 1 even in a wrong conversion. A rare label is found
    by hill climbing on `score`, which has a column for each label, or one column for two labels.
    """
    random = np.random.default_rng(1)
    pool = _Pool(predict)
    columns = (_draw_typical, _draw_between_thresholds, _draw_from_centre)
    typical = [_draw_rows(features, random, column) for column in columns]
    pool.add(np.concatenate([*typical, _list_examples(features, random)]))
    pool.add(np.where(_are_numeric(features), np.abs(typical[0]), typical[0]))
    for spread in (_LARGE_SPREAD, *_HUGE_SPREADS):
        if spread == _LARGE_SPREAD or pool.find_missing(labels):
            pool.add(_draw_rows(_widen(features, spread), random))
    if not pool.parts:
        return
    for label in pool.find_missing(labels)[:_MAX_SOUGHT_CLASSES]:
        if score is not None:
            _climb(pool, features, random, score, labels, label)
    rows, classes = pool.join()
    groups = np.unique(classes, axis=0, return_inverse=True)[1].ravel()
    # Each class is as likely as any other, and is there at least once.
    shares = 1 / np.bincount(groups)[groups]
    drawn = random.choice(len(rows), (2, _BATCH_ROWS), p=shares / shares.sum())
    firsts = np.unique(groups, return_index=True)[1]
    yield "inputs of each class", rows[np.unique(np.r_[firsts, drawn[0]])]
    # Pair up rows of different classes, and approach the border between them.
    start, end = drawn[:, groups[drawn[0]] != groups[drawn[1]]]
    if len(start):
        near = _approach_borders(features, predict, rows[start], rows[end], random)
        yield "inputs near a border between classes", near


class _Pool:
    """Collects generated test inputs, each with the class that the model predicts for it."""

    def __init__(self, predict: _Compute) -> None:
        self._predict = predict
        self.parts: list[tuple[Array, Array]] = []

    def add(self, rows: Array) -> None:
        try:
            self.parts.append((rows, self._predict(rows.astype(float))))
        except Exception:  # each library has errors of its own for rows that it does not take
            return

    def join(self) -> tuple[Array, Array]:
        rows, labels = zip(*self.parts, strict=True)
        return np.concatenate(rows), np.concatenate(labels)

    def find_missing(self, labels: Sequence[int]) -> list[int]:
        reached_labels = {label for _, part in self.parts for label in part[:, 0].tolist()}
        return [label for label in labels if label not in reached_labels]


def _climb(
    pool: _Pool,
    features: Sequence[Feature],
    random: np.random.Generator,
    score: _Compute,
    labels: Sequence[int],
    label: int,
) -> None:
    """Search for an input that is predicted as `label`, by mutating the rows that `score` best.

    All rows that are tried are added to `pool`. The search gives up after 24 generations.
    """
    rows = pool.join()[0]
    label_index = labels.index(label)
    spreads = np.array([0 if feature.categories else feature.spread for feature in features])
    for _ in range(_GENERATIONS):
        if not pool.find_missing([label]):
            return
        try:
            scores = score(rows.astype(float))
        except Exception:  # as above
            return
        if scores.shape[1] == len(labels):
            merits = scores[:, label_index]
        elif len(labels) == 2:
            merits = scores[:, 0] if label_index else -scores[:, 0]
        else:
            return
        best = rows[np.argsort(-merits, kind="stable")[:_PARENTS]]
        parents, mates = best[random.integers(len(best), size=(2, _BATCH_ROWS))]
        sizes = 10 ** random.uniform(-2, 0.5, (_BATCH_ROWS, 1))
        moved = parents + sizes * spreads * random.normal(size=parents.shape)
        fresh = _draw_rows(features, random, _draw_between_thresholds)
        # Each value of a child is copied from either parent, mutated, or drawn anew.
        sources = random.choice(4, parents.shape, p=(0.4, 0.2, 0.25, 0.15))
        children = np.choose(sources, (parents, mates, moved, fresh)).astype(np.float32)
        pool.add(children)
        rows = np.concatenate([children, best])


def _approach_borders(
    features: Sequence[Feature],
    predict: _Compute,
    start: Array,
    end: Array,
    random: np.random.Generator,
) -> Array:
    """Return rows on both sides of the decision boundary between each `start` and `end` row."""
    # Categories have no values in between, so only numeric columns are bisected.
    end = np.where(_are_numeric(features), end, start)
    classes = predict(start.astype(float))
    steps = random.integers(2, _MAX_BISECTIONS + 1, len(start))
    for step in range(_MAX_BISECTIONS):
        middle = (start + end) / 2
        same = (predict(middle.astype(float)) == classes).all(axis=1)
        start = np.where((same & (step < steps))[:, None], middle, start)
        end = np.where((~same & (step < steps))[:, None], middle, end)
    return np.concatenate([start, end])


def _are_numeric(features: Sequence[Feature]) -> list[bool]:
    return [not feature.categories for feature in features]


def _list_examples(features: Sequence[Feature], random: np.random.Generator) -> Array:
    """Build rows from the features' example values. Other features get typical random values."""
    count = max(1, *(len(feature.examples) for feature in features))
    rows = np.resize(_draw_rows(features, random), (count, len(features)))
    for column, column_feature in zip(rows.T, features, strict=True):
        if column_feature.examples and not column_feature.categories:
            jitter = 0 if column_feature.thresholds else column_feature.spread * _JITTER
            column[:] = random.normal(np.resize(column_feature.examples, count), jitter)
    return rows


def _widen(features: Sequence[Feature], spread: float) -> list[Feature]:
    """Return `features` with `spread` as the half-width of each value range that is unknown."""
    return [feature if feature.known else replace(feature, spread=spread) for feature in features]


def _draw_typical(feature: Feature, random: np.random.Generator, _: Array) -> Array:
    return random.normal(feature.centre, feature.spread, _BATCH_ROWS)


def _draw_from_centre(feature: Feature, random: np.random.Generator, picks: Array) -> Array:
    """Draw one normally distributed value around the feature's centre for each of `picks`.

    A larger pick gives a larger standard deviation. With one fixed spread, hardly any row would be
    near the centre in all of many features.
    """
    return random.normal(feature.centre, feature.spread * (_JITTER + 2 * picks))


def _draw_between_thresholds(feature: Feature, random: np.random.Generator, picks: Array) -> Array:
    """Draw values from the middle half of random gaps between the feature's thresholds."""
    if not feature.thresholds:
        return _draw_typical(feature, random, picks)
    inner = np.unique(feature.thresholds)
    stops = np.r_[inner[0] - feature.spread, inner, inner[-1] + feature.spread]
    widths = np.diff(stops)
    # Skip gaps that are only rounding errors: no value lies inside them.
    wide = np.flatnonzero(widths >= min(1e-5 * np.abs(stops).max(), widths.max()))
    gaps = random.choice(wide, _BATCH_ROWS)
    return np.asarray(stops[gaps] + widths[gaps] * random.uniform(0.25, 0.75, _BATCH_ROWS))


def _draw_at_edges(feature: Feature, random: np.random.Generator, picks: Array) -> Array:
    """Draw values that are typical, or the float32 just below or just above a threshold."""
    typical = _draw_typical(feature, random, picks)
    if not feature.edges:
        return typical
    below = round_down(random.choice(feature.edges, _BATCH_ROWS))
    above = np.nextafter(below, np.float32(np.inf))
    return np.choose(random.integers(3, size=_BATCH_ROWS), (typical, below, above))


_DrawColumn = Callable[[Feature, np.random.Generator, Array], Array]
"""Draws a numeric column; it also gets a number from 0 to 1 for each row, as all columns do."""


def _draw_rows(
    features: Sequence[Feature], random: np.random.Generator, column: _DrawColumn = _draw_typical
) -> Array:
    picks = random.random(_BATCH_ROWS)
    columns = [
        random.choice(np.array(feature.categories, float), _BATCH_ROWS)
        if feature.categories
        else column(feature, random, picks)
        for feature in features
    ]
    return np.stack(columns, axis=1).astype(np.float32)
