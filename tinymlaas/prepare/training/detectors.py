"""Fits anomaly detectors to normal windows: the Mahalanobis distance to the nearest prototype.

Each window is reduced to a vector. The prototypes are the k-means centres of the normal vectors.
Whitening is approximate: only the `_RANK` directions in which they vary most are scaled down.
"""

from __future__ import annotations

import warnings
from dataclasses import dataclass

import numpy as np
from scipy.stats import t as student
from sklearn.cluster import KMeans
from sklearn.exceptions import ConvergenceWarning

from tinymlaas.data.evaluate.anomalies import FALSE_ALARMS, threshold_for_false_alarms
from tinymlaas.models.arrays import Array
from tinymlaas.models.graph import FLOAT, Graph, Tensor, constant, indices
from tinymlaas.prepare.training.filters import add_average
from tinymlaas.prepare.training.model_files import (
    Scaler,
    TrainedModelFile,
    add_dense,
    run_graph,
    write_graph,
)
from tinymlaas.prepare.training.request import Design
from tinymlaas.prepare.training.windows import WindowPool

FAMILIES = ("distance", "variogram")
# The score from which a window counts as an anomaly.
THRESHOLD = 0.5
# Without features, a window is averaged down to about this many values.
_MAX_VALUES = 256
_RANK = 16  # directions in which normal windows may vary more than in the others
_LAGS = 6  # of a variogram, from one step to half the window
_SHRINKAGE = 0.1  # of the mean variance, added to each
_SAMPLES_PER_PROTOTYPE = 8
# A synthetic fault has a random strength from this to 1, since all detectors find strong ones.
_MIN_FAULT_STRENGTH = 0.1


def _build_summary(design: Design, shape: tuple[int, ...]) -> Graph:
    """Return the graph that reduces a window to the feature vector that the detector compares.

    The vector is a spectrum, a spectrum's mean and peak, the window's coarse shape, or a variogram.
    A variogram has the mean, and the mean change over several lags. Like a spectrum, it does not
    depend on where the window starts.
    """
    steps, channels = shape
    graph = Graph([Tensor((1, steps, channels))])
    x = graph.reshape(graph.inputs[0], (1, steps, 1, channels))
    if design.family == "variogram":
        means = [add_average(graph, x, steps)]
        for lag in np.unique(np.geomspace(1, steps // 2, _LAGS).astype(int)).tolist():
            spans = range(lag, steps), range(steps - lag)
            pair = (graph.slice(x, (range(1), span, range(1), range(channels))) for span in spans)
            means.append(add_average(graph, graph.add("ABS", graph.add("SUB", *pair)), steps - lag))
        x = graph.add("CONCATENATION", *means, shape=(1, len(means), 1, channels), axis=1)
    elif design.features is None:
        x = add_average(graph, x, min(-(-steps * channels // _MAX_VALUES), steps))
    elif steps > 1:
        both = add_average(graph, x, steps), add_average(graph, x, steps, "MAX_POOL_2D")
        x = graph.add("CONCATENATION", *both, shape=(1, 2, 1, channels), axis=1)
    graph.outputs = [graph.reshape(x, (1, x.shape[1] * channels))]
    return graph


@dataclass(frozen=True)
class PrototypeDetector:
    """A fitted anomaly detector, which measures the distance to the nearest normal prototype.

    Attributes:
        scaler: Standardises the inputs.
        directions: The principal directions of the normal data.
        shrinking: How much of each direction's component is subtracted, to whiten the data.
        prototypes: The points that represent normal data.
    """

    design: Design
    shape: tuple[int, ...]
    scaler: Scaler
    directions: Array
    shrinking: Array
    prototypes: Array

    def _build(self) -> Graph:
        """Return the graph that whitens a window's vector, and gives its least squared distance."""
        graph = _build_summary(self.design, self.shape)
        (x,) = graph.outputs
        # Whitening subtracts `excess`, a share of the vector's component along each direction.
        (rank, width) = self.directions.shape
        projections = add_dense(graph, x, self.directions, np.zeros(rank))
        excess = add_dense(graph, projections, self.directions.T * self.shrinking, np.zeros(width))
        squares = graph.add(
            "SQUARED_DIFFERENCE", graph.add("SUB", x, excess), constant(self.prototypes)
        )
        sums = graph.add("SUM", squares, indices([1]), shape=(len(self.prototypes),))
        row = graph.reshape(sums, (1, len(self.prototypes)))
        graph.outputs = [graph.add("REDUCE_MIN", row, indices([1]), shape=(1, 1), keep_dims=True)]
        return graph

    def measure(self, inputs: Array) -> Array:
        """Return the squared distance of each of `inputs` from what is normal."""
        return run_graph(self._build(), self.scaler.apply(inputs))[:, 0]

    def write(self, limit: float) -> TrainedModelFile:
        """Write a model whose score rises from 0 to 1, and is `THRESHOLD` at the distance `limit`.

        The limit is one of the model's constants, so an update of the weights updates it too.
        """
        graph = self._build()
        # The score is distance / (distance + limit).
        total = graph.add("ADD", graph.outputs[0], constant([max(limit, 1e-12)]))
        graph.outputs = [graph.add("DIV", graph.outputs[0], total)]
        return write_graph(graph, self.scaler, output="anomaly")


def fit_detector(design: Design, pool: WindowPool, rows: Array) -> PrototypeDetector:
    """Fit an anomaly detector to the normal windows at `rows`: k-means centres and a whitening."""
    inputs = pool.inputs(design)[rows]
    scaler = Scaler.fit(inputs)
    x = run_graph(_build_summary(design, inputs.shape[1:]), scaler.apply(inputs)).astype(np.float64)
    count = min(design.size, max(len(x) // _SAMPLES_PER_PROTOTYPE, 1))
    with warnings.catch_warnings(action="ignore", category=ConvergenceWarning):
        clusters = KMeans(count, n_init=1, max_iter=30, random_state=pool.seed).fit(x)
    residuals = x - clusters.cluster_centers_[clusters.labels_]
    variances, axes = np.linalg.eigh(residuals.T @ residuals / len(x))
    variances = variances + _SHRINKAGE * variances.mean() + 1e-9
    rank = min(_RANK, x.shape[1] // 2)
    # `eigh` sorts upwards. The widest directions are shrunk to the mean variance of the others.
    directions = axes[:, -rank:].T
    shrinking = 1 - np.sqrt(variances[:-rank].mean() / variances[-rank:])
    # With few samples the prototypes repeat, so that the design keeps its shapes.
    centres = np.resize(clusters.cluster_centers_, (design.size, x.shape[1]))
    # The prototypes are whitened as the inputs will be.
    centres -= centres @ directions.T * shrinking @ directions
    return PrototypeDetector(design, inputs.shape[1:], scaler, directions, shrinking, centres)


def choose_limit(distances: Array) -> float:
    """Return the anomaly threshold: a distance that a share `FALSE_ALARMS` of normal data exceeds.

    Too few `distances` cannot show that quantile, so a prediction bound extrapolates it. The bound
    uses cube roots, which are nearly normal for sums of squares (Wilson and Hilferty, 1931).
    """
    roots = np.cbrt(distances)
    count = len(distances)
    # The one-sided prediction bound for a new value: mean + t × √(1 + 1/n) × standard deviation.
    bound_factor = student.ppf(1 - FALSE_ALARMS, count - 1) * np.sqrt(1 + 1 / count)
    bound = float(roots.mean() + bound_factor * roots.std(ddof=1)) ** 3
    return max(bound, threshold_for_false_alarms(distances))


def distort(x: Array, seed: int) -> Array:
    """Return synthetic anomalies: the windows `x`, each with one kind of fault.

    They let the search compare detectors without real anomalies. The faults are a changed gain,
    noise, a tone, a bump, a reversed half and a changed speed.
    """
    random = np.random.default_rng(seed)
    (count, steps, _) = x.shape
    mean = x.mean(axis=1, keepdims=True)
    spread = x.std(axis=1, keepdims=True)
    time = np.arange(steps)[:, None]
    distorted = np.empty(x.shape, FLOAT)
    for index in range(count):
        centred = x[index] - mean[index]
        sign = random.choice([-1, 1])
        kind = index % 6
        if kind == 0:  # gain
            centred *= 1.5**sign
        elif kind == 1:  # noise
            centred += 0.4 * spread[index] * random.standard_normal(centred.shape)
        elif kind == 2:  # a tone
            centred += (
                0.6 * spread[index] * np.sin(time * np.pi * steps ** -random.uniform(0.05, 0.7))
            )
        elif kind == 3:  # a bump
            distance = (time - random.integers(steps)) / (steps / 16)
            centred += 2 * sign * spread[index] * np.exp(-(distance**2))
        elif kind == 4:  # a reversed half
            half = slice(start := random.integers(steps // 2 + 1), start + steps // 2)
            centred[half] = centred[half][::-1].copy()
        else:  # three quarters of the speed
            centred = np.stack(
                [np.interp(0.75 * time[:, 0], time[:, 0], axis) for axis in centred.T], 1
            )
        # Blend the original window with the fully faulty one.
        distorted[index] = x[index] + random.uniform(_MIN_FAULT_STRENGTH, 1) * (
            centred + mean[index] - x[index]
        )
    return distorted
