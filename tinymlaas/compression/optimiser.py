"""The optimiser for distillation: Adam in the eigenbasis of each layer's gradient covariance.

This is SOAP (Vyas et al., 2024). The layers here are small, so it costs little beside a gradient.
"""

from __future__ import annotations

import numpy as np

from tinymlaas.graph import FLOAT
from tinymlaas.models.arrays import Array

_MOMENTUM = 0.9
_MEMORY = 0.99
_DIRECTIONS = 0.97
_TURN_EVERY = 20  # steps
MAX_AXIS_SIZE = 320
"""A longer side of a matrix keeps its own axes."""


class Optimiser:
    """The SOAP or Adam state of one parameter array, whose updates are scaled by `unit`."""

    def __init__(self, unit: Array, shape: tuple[int, ...], *, turned: bool) -> None:
        """Start with zero moments. With `turned` this is SOAP, and otherwise plain Adam.

        SOAP treats the array as a matrix with a row for each first index.
        """
        self._unit = unit
        self._shape = shape
        self._step = 0
        self._mean = np.zeros(shape, FLOAT).reshape(shape[0], -1)
        self._square = np.zeros_like(self._mean)
        sides = [axis for axis in (0, 1) if turned and 1 < self._mean.shape[axis] <= MAX_AXIS_SIZE]
        self._moments = {axis: np.zeros((self._mean.shape[axis],) * 2, FLOAT) for axis in sides}
        self._bases: dict[int, Array] = {}

    def compute_update(self, gradient: Array, rate: float) -> Array:
        """Return the update to subtract from the parameters, for this gradient and
        learning rate.
        """
        scaled = (gradient * self._unit).reshape(self._mean.shape)
        for axis, moments in self._moments.items():
            rows = scaled.T if axis else scaled
            moments[...] += (1 - _DIRECTIONS) * (rows @ rows.T - moments)
            if not self._step % _TURN_EVERY:
                self._update_eigenbasis(axis, moments)
        self._step += 1
        self._mean += (1 - _MOMENTUM) * (scaled - self._mean)
        self._square += (1 - _MEMORY) * (self._to_eigenbasis(scaled) ** 2 - self._square)
        size = np.sqrt(self._square / (1 - _MEMORY**self._step))
        size += 1e-3 * size.mean() + 1e-12
        found = self._to_eigenbasis((self._to_eigenbasis(self._mean) / size).clip(-2, 2), back=True)
        return found.reshape(self._shape) * self._unit * (rate / (1 - _MOMENTUM**self._step))

    def _update_eigenbasis(self, axis: int, moments: Array) -> None:
        """Recompute the optimiser's eigenbasis, and carry Adam's second moments over to it."""
        new = np.linalg.eigh(moments.astype(np.float64))[1].astype(FLOAT)
        if axis in self._bases:
            shares = (self._bases[axis].T @ new) ** 2
            self._square = self._square @ shares if axis else shares.T @ self._square
        self._bases[axis] = new

    def _to_eigenbasis(self, x: Array, *, back: bool = False) -> Array:
        for axis, basis in self._bases.items():
            turn = basis.T if back else basis
            x = x @ turn if axis else turn.T @ x
        return x
