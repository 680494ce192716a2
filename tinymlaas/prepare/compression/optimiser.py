"""The optimiser for distillation: Adam in the eigenbasis of each layer's gradient covariance.

This is SOAP (Vyas et al., 2024). The layers here are small, so it costs little beside a gradient.
"""

from __future__ import annotations

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.models.graph import FLOAT

# The decay rates of three moving averages: Adam's two moments, and the gradient's covariance.
_MEAN_DECAY = 0.9
_SQUARE_DECAY = 0.99
_COVARIANCE_DECAY = 0.97
_EIGENBASIS_INTERVAL_STEPS = 20
MAX_AXIS_SIZE = 320
"""Along a longer axis of a weight matrix, the gradient is not rotated into an eigenbasis."""


class Optimiser:
    """The SOAP or Adam state of one parameter array, whose updates are scaled by `unit`."""

    def __init__(self, unit: Array, shape: tuple[int, ...], *, turned: bool) -> None:
        """Start with zero moments. With `turned` this is SOAP, and otherwise plain Adam.

        SOAP treats the array as a matrix with a row for each first index.
        """
        self._unit = unit
        self._shape = shape
        self._step = 0
        # Adam's first and second moments. The second is kept in the eigenbasis.
        self._mean = np.zeros(shape, FLOAT).reshape(shape[0], -1)
        self._square = np.zeros_like(self._mean)
        rotated_axes = [
            axis for axis in (0, 1) if turned and 1 < self._mean.shape[axis] <= MAX_AXIS_SIZE
        ]
        self._covariances = {
            axis: np.zeros((self._mean.shape[axis],) * 2, FLOAT) for axis in rotated_axes
        }
        # For each rotated axis, the eigenvectors of its covariance, as columns.
        self._bases: dict[int, Array] = {}

    def compute_update(self, gradient: Array, rate: float) -> Array:
        """Return the update to subtract from the parameters, for this gradient and
        learning rate.
        """
        scaled = (gradient * self._unit).reshape(self._mean.shape)
        for axis, covariance in self._covariances.items():
            rows = scaled.T if axis else scaled
            covariance[...] += (1 - _COVARIANCE_DECAY) * (rows @ rows.T - covariance)
            if not self._step % _EIGENBASIS_INTERVAL_STEPS:
                self._update_eigenbasis(axis, covariance)
        self._step += 1
        self._mean += (1 - _MEAN_DECAY) * (scaled - self._mean)
        self._square += (1 - _SQUARE_DECAY) * (self._to_eigenbasis(scaled) ** 2 - self._square)
        rms = np.sqrt(self._square / (1 - _SQUARE_DECAY**self._step))
        # This is Adam's epsilon, relative to the typical size of the gradient.
        rms += 1e-3 * (rms.sum() / rms.size) + 1e-12
        # Adam's step is taken in the eigenbasis, clipped against outliers, and rotated back.
        step = np.minimum(np.maximum(self._to_eigenbasis(self._mean) / rms, -2), 2)
        direction = self._to_eigenbasis(step, back=True)
        # The divisor is Adam's bias correction of the first moment.
        return direction.reshape(self._shape) * self._unit * (rate / (1 - _MEAN_DECAY**self._step))

    def _update_eigenbasis(self, axis: int, covariance: Array) -> None:
        """Recompute the optimiser's eigenbasis, and carry Adam's second moments over to it."""
        new_basis = np.linalg.eigh(covariance.astype(np.float64))[1].astype(FLOAT)
        if axis in self._bases:
            squared_overlaps = (self._bases[axis].T @ new_basis) ** 2
            self._square = (
                self._square @ squared_overlaps if axis else squared_overlaps.T @ self._square
            )
        self._bases[axis] = new_basis

    def _to_eigenbasis(self, x: Array, *, back: bool = False) -> Array:
        for axis, basis in self._bases.items():
            rotation = basis.T if back else basis
            x = x @ rotation if axis else rotation.T @ x
        return x
