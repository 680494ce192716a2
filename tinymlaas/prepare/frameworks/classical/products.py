"""Adjusts tree thresholds on polynomial features, so that float32 rounding cannot flip a tie.

A rounded reading times a one-hot column or a category code has few distinct values, so many rows
lie exactly on a threshold. A module computes that product in float32, and may err to either side.

A reading with up to three decimals, times a one-hot column, an indicator or a code from -2 to 7,
still takes the library's side of a threshold.

For each threshold on a product, each factor in turn is taken as the *reading*, and the others as
each of those codes. The reading that would hit the threshold is rounded to a few decimals. If the
product then still lies on the threshold, that is a *tie*, and the threshold moves past it by the
error of float32, so that the product stays on the side that the library takes.
"""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.prepare.frameworks.classical.readings import Scaling, convert_thresholds

_CODES = np.arange(-2.0, 8.0)  # the values that the other factors may have before scaling
_MAX_DECIMALS = 3
# A code that is larger than this once scaled is too rare, or does not occur in that column.
_MAX_FACTOR = 8
_ROUNDING = 2.0**-23  # two operations in float32
_DOUBLE_ROUNDING = 1e-12


@dataclass(frozen=True)
class Products:
    """The terms of a `PolynomialFeatures` step that follows scalers.

    Attributes:
        powers: The exponent of each input in each term.
        scale: Applies the scalers to the inputs.
        exact: A mask of the terms that are plain module inputs. The trees get those unscaled.
    """

    powers: Array
    scale: Scaling
    exact: Array

    def settle_ties(
        self, terms: Array, thresholds: Array, placed: Array, *, double: bool, data_side: int
    ) -> Array:
        """Return the tree thresholds `placed`, adjusted where a polynomial term can equal one.

        A term such as x1 × x2 that lies on a threshold must take the same branch as in training,
        despite float32 rounding. `thresholds` are the training library's, and `terms` says which
        term each one tests. `double` says that the library compares in float64. `data_side` is
        positive if training values may lie just above a threshold.
        """
        placed = placed.astype(float)
        count = self.powers.shape[1]
        scaled_codes = self.scale(np.repeat(_CODES[:, None], count, axis=1))
        is_factor = (self.powers == 1) & (self.powers.sum(axis=1, keepdims=True) > 1)
        # One candidate for each threshold, factor that may be the reading, and code of the others.
        pairs, pair_of_threshold = np.unique(np.c_[terms, thresholds], axis=0, return_inverse=True)
        pair_indices, columns = np.nonzero(is_factor[pairs[:, 0].astype(int)])
        other_powers = (
            self.powers[pairs[pair_indices, 0].astype(int)] - np.eye(count, dtype=int)[columns]
        )
        factors = np.concatenate([(level**other_powers).prod(axis=1) for level in scaled_codes])
        likely = (factors != 0) & (abs(factors) <= _MAX_FACTOR)
        if not likely.any():
            return placed
        pair_indices, columns = (
            np.tile(indices, len(scaled_codes))[likely] for indices in (pair_indices, columns)
        )
        factors = factors[likely]
        targets = pairs[pair_indices, 1]
        tie_readings = self._apply(self._unscale, columns, targets / factors)
        # A threshold has the rounding of the two training values beside it, even if it is near 0.
        sizes = abs(targets) + abs(factors) / 10
        tolerance = (_DOUBLE_ROUNDING if double else _ROUNDING) * sizes
        # The reading that scales to 0. Subtracting it adds to the rounding error.
        origins = abs(self._unscale(np.zeros((1, count)))[0][columns])
        # Bounds on each threshold, which keep a tied product on the side that the library takes.
        low, high = np.full((2, len(pairs)), [[-np.inf], [np.inf]])
        for decimals in range(_MAX_DECIMALS, -1, -1):  # the shortest reading is the likeliest
            readings = tie_readings.round(decimals)
            exact = self._apply(self.scale, columns, readings) * factors
            # Bound the module's error: move the reading by its rounding, and add the product's own.
            nudged_readings = readings + _ROUNDING * (abs(readings) + origins)
            error = abs(self._apply(self.scale, columns, nudged_readings) * factors - exact)
            error += 2 * _ROUNDING * abs(exact)
            goes_left = (exact if double else exact.astype(np.float32)) <= targets
            moved = np.where(goes_left, exact + error, exact - error)
            # The many products that are 0 keep their side, and so do training values.
            tie = (abs(exact - targets) <= tolerance) & ((moved >= 0) == (targets >= 0))
            tie &= np.isfinite(moved) & ~(goes_left & (data_side > 0))
            low[pair_indices[tie]] = np.where(goes_left, moved, -np.inf)[tie]
            high[pair_indices[tie]] = np.where(goes_left, np.inf, moved)[tie]
        return np.asarray(
            np.clip(placed, low[pair_of_threshold.ravel()], high[pair_of_threshold.ravel()])
        )

    def _unscale(self, values: Array) -> Array:
        """Invert `scale`: return the largest float32 inputs that scale to at most `values`."""
        return convert_thresholds(values, self.scale, double=False, data_side=0).astype(float)

    def _apply(self, function: Scaling, columns: Array, values: Array) -> Array:
        """Apply a column-wise `function` to `values`, where `values[i]` is from `columns[i]`."""
        # Lay the values out in a matrix: each goes into the next free row of its column.
        order = np.argsort(columns)
        rows = np.empty_like(columns)
        rows[order] = np.arange(len(order)) - np.searchsorted(columns[order], columns[order])
        matrix = np.zeros((rows.max() + 1, self.powers.shape[1]))
        matrix[rows, columns] = values
        return np.asarray(function(matrix)[rows, columns])
