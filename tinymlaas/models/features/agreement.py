"""Measures how well our features of a clip agree with the user's."""

from __future__ import annotations

from dataclasses import dataclass
from itertools import permutations

import numpy as np

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.feature_keys import Features
from tinymlaas.contract.front_ends.features import FrontEnd, settle_order
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.models.arrays import Array

# Common numbers of features in a frame. They are tried on a flat array that ours does not divide.
_USUAL_WIDTHS = (10, 13, 40, 64)
# The smallest spread that is divided by.
_TINY = 1e-30
_MIN_FRAMES = 8  # with fewer, a line through each feature's values fits nearly anything


@dataclass(frozen=True)
class Agreement:
    """A comparison of two arrays of features, `ours` and `theirs`, both [frames, features].

    `error` is the largest difference as a share of the range of `theirs`; None if the shapes
    differ. `overall` is the relative residual after fitting one scale and offset to all values, and
    `by_column` the residual after fitting them to each feature separately. `distance` combines
    these. Unlike `error`, it falls when only some of the settings become right, so it guides the
    search.
    """

    ours: Array
    theirs: Array
    error: float | None
    distance: float
    overall: float
    by_column: float


def layouts(user_features: Array, width: int) -> list[Array]:
    """Return every plausible reading of the user's array as [frames, features].

    `width` is the number of features in one of our frames, and helps to split a flat array.

    Raises:
        UsageError: it cannot be the features of one clip.
    """
    if user_features.dtype.kind not in "fiu" or not user_features.size:
        raise UsageError(
            f"your features must be real numbers, not {user_features.size} of "
            f"{user_features.dtype}. Give them as an array of floats"
        )
    if not np.isfinite(user_features).all():
        raise UsageError("your features hold NaN or infinity: choose a clip without pure silence")
    values = user_features.astype(np.float64).squeeze()
    if not np.ptp(values):
        raise UsageError("your features are all the same number: choose a clip with a signal")
    if values.ndim == 1:
        widths = [width] if values.size % width == 0 else [*_USUAL_WIDTHS, values.size]
        widths = [frame_width for frame_width in widths if values.size % frame_width == 0]
        return [
            layout
            for frame_width in widths
            for layout in (values.reshape(-1, frame_width), values.reshape(frame_width, -1).T)
        ]
    if values.ndim == 2:
        return [values, values.T]
    orders = (
        [values.transpose(order) for order in permutations(range(3))] if values.ndim == 3 else []
    )
    # A third axis of up to three planes, such as features and their deltas, joins the frame.
    if planes := [view.reshape(len(view), -1) for view in orders if view.shape[1] <= 3]:
        return planes
    raise UsageError(
        f"your features have the shape {list(user_features.shape)}: give those of one clip, not a "
        "batch"
    )


def read_as_fed(features: Features, user_features: Array) -> tuple[Features, Array]:
    """Read the user's array as a module with these `features` fills a model's input of its shape.

    Returns the `features` with their order settled, and the array as [frames, features].

    Raises:
        UsageError: they cannot fill such an input, or their order is open.
    """
    feeds = TensorSpec(name="features", shape=user_features.shape, dtype=DType.FLOAT32)
    features = settle_order(features, feeds)
    frames = feeds.size // features.definition.width
    strides = FrontEnd(features=features, frames=frames, feeds=feeds).strides
    planes = 1 + features.definition.deltas
    indices = np.indices((frames, planes, features.definition.width // planes))
    positions = np.tensordot(strides, indices, axes=1).reshape(frames, -1)
    return features, user_features.astype(np.float64).ravel()[positions]


def measure_agreement(our_features: Array, user_layouts: list[Array]) -> Agreement:
    """Compare our features [frames, features] with the best-matching layout of the user's."""
    return min(
        (_compare_features(our_features, view) for view in user_layouts),
        key=lambda agreement: agreement.distance,
    )


def fit_line(our_features: Array, user_features: Array, axis: int | None) -> tuple[Array, Array]:
    """Fit ``user's = factor * ours + addend`` by least squares, and return factor and addend.

    With `axis` None there is one fit for all values; with 0 there is one for each feature.
    """
    x, y = our_features - our_features.mean(axis), user_features - user_features.mean(axis)
    spread = (x * x).sum(axis)
    factor = np.where(spread > _TINY, (x * y).sum(axis) / np.maximum(spread, _TINY), 1)
    return factor, user_features.mean(axis) - factor * our_features.mean(axis)


def _compare_features(our_features: Array, user_features: Array) -> Agreement:
    """Compare two arrays [frames, features] where they overlap; other shapes add a penalty."""
    frames, width = np.minimum(our_features.shape, user_features.shape)
    x, y = our_features[:frames, :width].astype(np.float64), user_features[:frames, :width]
    spread = max(float(y.std()), _TINY)

    def residuals(axis: int | None) -> Array:
        factor, addend = fit_line(x, y, axis)
        return np.asarray(x * factor + addend - y)

    overall = float(residuals(None).std()) / spread
    by_column = overall
    if frames >= _MIN_FRAMES:
        # Each feature counts the same, or the first coefficient of MFCC would decide alone.
        # The 1e-3 keeps a feature that hardly varies from dividing by almost 0.
        by_column = float((residuals(0).std(axis=0) / (y.std(axis=0) + 1e-3 * spread)).mean())
    # `unfitted` is the relative RMS difference as it is. u / (1 + u) keeps its term below 1.
    unfitted = float(np.sqrt(((x - y) ** 2).mean())) / spread
    # The fit for each feature weighs most, so that a wrong scale does not hide right settings.
    distance = by_column + 0.2 * overall + 0.02 * unfitted / (1 + unfitted)
    if our_features.shape == user_features.shape:
        error = float(np.abs(x - y).max() / np.ptp(y))
        return Agreement(our_features, user_features, error, distance, overall, by_column)
    # The penalty grows with the log ratio of the sizes, plus a fixed cost for each wrong axis.
    shape_mismatch = np.abs(np.log(np.divide(our_features.shape, user_features.shape)))
    penalty = float(shape_mismatch.sum() + 0.05 * np.count_nonzero(shape_mismatch))
    return Agreement(
        our_features,
        user_features,
        None,
        distance + penalty,
        overall + penalty,
        by_column + penalty,
    )
