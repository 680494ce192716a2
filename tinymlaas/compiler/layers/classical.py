"""The layers of classical machine learning: tree ensembles, SVMs and nearest neighbours."""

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
    """Computes each input row's distance Σ|x − point|^`power` to each of the stored `points`.

    `points` is [count, features], and the output [count, rows].
    """

    rows: int
    points: Floats
    power: float

    @property
    def macs(self) -> int:
        """The layer's cost in MACs: one for each input row and each element of the
        stored points.
        """
        return self.rows * self.points.size


@dataclass(frozen=True, eq=False)
class SvmLayer(FloatLayer):
    """A support vector machine as libsvm stores it: one decision for each pair of classes.

    Without `labels` the only output is the one decision, of a regressor. With them the outputs are
    the class with the most votes, and the decisions or, with `sigmoids`, probabilities.

    Attributes:
        rows: The number of input vectors.
        kernel: The name of the kernel function, such as ``linear`` or ``sigmoid``.
        gamma: The factor of the dot product or the squared distance in that function.
        offset: What it adds to the scaled dot product (libsvm's ``coef0``).
        degree: The exponent of a polynomial kernel.
        vectors: The support vectors, ordered by class. A ``linear`` machine has instead one vector
            for each pair.
        ends: The vectors of class c end at ``ends[c]``.
        coefficients: A row for each vector, with a number for each other class.
        intercepts: The constant term of each decision.
        labels: The label of each class.
        sigmoids: The numbers that turn each decision into a probability, as [pairs, 2].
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
        """The SVM's cost in MACs: one per support vector element and coefficient, for each row."""
        return self.rows * (self.vectors.size + self.coefficients.size)

    @property
    def scratch_bytes(self) -> int:
        """The scratch bytes for the SVM's decisions and votes, and for coupling
        its probabilities.
        """
        classes = len(self.ends)
        # Coupling turns the probabilities of pairs into those of classes. A number has 4 bytes.
        coupling = 0 if self.sigmoids is None else classes * (classes + 1)
        return 4 * (len(self.intercepts) + classes + coupling)
