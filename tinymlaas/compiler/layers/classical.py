"""The layers of classical machine learning."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from tinymlaas.compiler.layers.float32 import FloatLayer, Floats
from tinymlaas.models.trees import Ensemble


@dataclass(frozen=True, eq=False)
class TreesLayer(FloatLayer):
    """Evaluates a tree ensemble on an input of shape [`rows`, `features`].

    If `labelled` is set, the outputs are each row's class and then the scores. Otherwise the scores
    are the only output.
    """

    rows: int
    features: int
    ensemble: Ensemble
    labelled: bool


@dataclass(frozen=True, eq=False)
class DistanceLayer(FloatLayer):
    """The sums of |x − point|^`power`, as [points, rows], for `points` [count, features]."""

    rows: int
    points: Floats
    power: float

    @property
    def macs(self) -> int:
        """One for each difference."""
        return self.rows * self.points.size


@dataclass(frozen=True, eq=False)
class SvmLayer(FloatLayer):
    """A support vector machine as libsvm stores it: one decision for each pair of classes.

    `vectors` are ordered by class, and those of class c end at `ends[c]`. Each has a row of
    `coefficients`, one for each other class. A ``linear`` machine has instead one vector a pair.
    Without `labels` the only output is the one decision, of a regressor. With them the outputs are
    the class with the most votes, and the decisions or, with `sigmoids` [pairs, 2], probabilities.
    """

    rows: int
    kernel: str
    gamma: float
    offset: float
    degree: float
    vectors: Floats
    ends: NDArray[np.int32]
    coefficients: Floats
    intercepts: Floats
    labels: NDArray[np.int64] | None = None
    sigmoids: Floats | None = None

    @property
    def macs(self) -> int:
        """One for each element of a vector, and for each coefficient."""
        return self.rows * (self.vectors.size + self.coefficients.size)

    @property
    def scratch_bytes(self) -> int:
        """For decisions and votes, and for probabilities a matrix of the classes and a row."""
        classes = len(self.ends)
        coupling = 0 if self.sigmoids is None else classes * (classes + 1)
        return 4 * (len(self.intercepts) + classes + coupling)
