"""Generates a tiny float model for each kind of task, with samples, truth and an outside judge.

A sample is the ideal result of the last layer, with noise, turned by a random rotation that the
model undoes. A fragile model takes one channel in a far larger unit, or has a fault of its kind:
small boxes, a class that wins narrowly, or values in different units.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field

import numpy as np
from onnx import helper
from scipy.ndimage import gaussian_filter
from sklearn import metrics

from tests.support.outside_metrics import coco_map, peak_f1
from tests.support.quantise.models import onnx_model

Array = np.ndarray
Random = np.random.Generator
node = helper.make_node
_GRID = 6


@dataclass
class Recipe:
    """How one task is made.

    `draw` gives the ideal results (samples, channels, …) and the truth. The last layer is `mixing`,
    and `head` follows it. `score` is the outside metric of (truth, outputs, inputs).
    """

    draw: Callable[[Random, int], tuple[Array, Array]]
    score: Callable[[Array, Array, Array], float]
    mixing: Array
    head: list = field(default_factory=list)
    constants: dict = field(default_factory=dict)
    array: str = "y"
    meaning: str | None = None  # what the user must say, since nothing shows it without truth
    names: tuple[str, ...] = ()


def _classes(random: Random, count: int, kinds: int) -> tuple[Array, Array]:
    truth = random.integers(kinds, size=count)
    return 4 * np.eye(kinds)[truth] + random.normal(size=(count, kinds)), truth


def _binary(split: float, head: list) -> Recipe:
    return Recipe(
        lambda random, count: _classes(random, count, 2),
        lambda truth, y, _: metrics.accuracy_score(truth, y[:, 0] > split),
        np.array([[-1.0, 1.0]]),
        head,
        names=("no", "yes"),
    )


def _multi_class(random: Random, _: bool) -> Recipe:
    kinds = int(random.integers(3, 9))
    return Recipe(
        lambda random, count: _classes(random, count, kinds),
        lambda truth, y, _: metrics.accuracy_score(truth, y.argmax(axis=1)),
        np.eye(kinds),
        [node("Softmax", ["z"], ["y"])] if random.random() < 0.5 else [],
    )


def _multi_label(random: Random, _: bool) -> Recipe:
    shares = random.uniform(0.15, 0.5, random.integers(3, 9))

    def draw(random: Random, count: int) -> tuple[Array, Array]:
        truth = random.random((count, len(shares))) < shares
        return 4 * truth - 2 + random.normal(size=truth.shape), truth

    def score(truth: Array, y: Array, _: Array) -> float:
        return metrics.f1_score(truth, y >= 0.5, average="macro")

    return Recipe(draw, score, np.eye(len(shares)), [node("Sigmoid", ["z"], ["y"])])


def _r2(truth: Array, y: Array, _: Array) -> float:
    return metrics.r2_score(truth, y)


def _regression(random: Random, faulty: bool) -> Recipe:
    mixing = random.normal(size=(random.integers(1 + faulty, 5), 6))
    mixing[0] *= 10 ** random.uniform(2, 3) if faulty else 1

    def draw(random: Random, count: int) -> tuple[Array, Array]:
        ideal = random.normal(size=(count, 6))
        return ideal, (ideal + random.normal(0, 0.3, ideal.shape)) @ mixing.T

    return Recipe(draw, _r2, mixing)


def _forecast(random: Random, _: bool) -> Recipe:
    period, steps = 10 ** random.uniform(1, 2.7), np.arange(12 + random.integers(3, 13))

    def draw(random: Random, count: int) -> tuple[Array, Array]:
        level, size, phase = random.normal(size=(3, count, 1))
        signal = level + size * np.sin(2 * np.pi * (steps / period + phase))
        signal += random.normal(0, 0.05, signal.shape)
        return signal[:, :12], signal[:, 12:]

    return Recipe(draw, _r2, np.linalg.lstsq(*draw(random, 1000))[0].T)


def _segmentation(random: Random, faulty: bool, shape: tuple[int, ...]) -> Recipe:
    mixing = np.eye(4)
    if faulty:  # the last class leads the one before it by less than a step of int8
        mixing[2:] = [[0, 0, 1, 1], [0, 0, 1 - (lead := random.uniform(0.001, 0.004)), 1 + lead]]

    def draw(random: Random, count: int) -> tuple[Array, Array]:
        smooth = gaussian_filter(random.normal(size=(count, *shape)), (0, *[1] * len(shape)))
        truth = np.digitize(smooth, np.quantile(smooth, (0.7, 0.85, 0.95)))
        ideal = 5 * np.eye(4)[truth] - 1 + random.normal(0, 0.9, (*truth.shape, 4))
        return np.moveaxis(ideal, -1, 1), truth

    def score(truth: Array, y: Array, _: Array) -> float:
        return metrics.jaccard_score(truth.ravel(), y.argmax(axis=1).ravel(), average="macro")

    head = [node("Softmax", ["z"], ["y"], axis=1)] if random.random() < 0.5 else []
    return Recipe(draw, score, mixing, head, array="masks")


def _objects(random: Random, count: int, size: float) -> tuple[Array, Array, Array]:
    """Return one or two boxes for each sample, far apart, with their rows and columns."""
    rows = np.c_[random.integers(2, size=count), random.integers(4, _GRID, size=count)]
    columns, kinds = random.integers(_GRID, size=(count, 2)), random.integers(2, size=(count, 2))
    kinds[random.random(count) < 0.3, 1] = -1
    centres = (np.stack([columns, rows], axis=-1) + random.uniform(0.3, 0.7, (count, 2, 2))) / _GRID
    sizes = size * random.uniform(0.8, 1.2, (count, 2, 2))
    return np.concatenate([kinds[..., None], centres, sizes], axis=-1), rows, columns


def _detection(random: Random, faulty: bool) -> Recipe:
    size = random.uniform(0.006, 0.015) if faulty else random.uniform(0.25, 0.35)
    cells = (np.indices((_GRID, _GRID))[::-1].reshape(2, -1) + 0.5) / _GRID
    anchors, steps = np.r_[cells, np.full(cells.shape, size)], np.repeat([0.01, size / 15], 2)

    def draw(random: Random, count: int) -> tuple[Array, Array]:
        truth, rows, columns = _objects(random, count, size)
        ideal = random.normal(0, 0.3, (count, 6, _GRID**2)) - np.c_[[0, 0, 0, 0, 5, 5]]
        for sample, at in np.argwhere(truth[..., 0] >= 0):
            cell, (kind, *box) = rows[sample, at] * _GRID + columns[sample, at], truth[sample, at]
            box += random.normal(0, size / 20, 4)
            ideal[sample, :4, cell] = (box - anchors[:, cell]) / steps
            ideal[sample, 4 + int(kind), cell] = random.normal(2, 1)
        return ideal, truth

    head = [
        node("Split", ["z", "parts"], ["offsets", "logits"], axis=1),
        node("Mul", ["offsets", "steps"], ["moves"]),
        node("Add", ["moves", "anchors"], ["boxes"]),
        node("Sigmoid", ["logits"], ["scores"]),
        node("Concat", ["boxes", "scores"], ["y"], axis=1),
    ]
    constants = {"steps": np.float32(steps[None, :, None]), "anchors": np.float32(anchors[None])}
    return Recipe(
        draw,
        lambda truth, y, _: coco_map(truth, y.swapaxes(1, 2)),
        np.eye(6),
        head,
        constants | {"parts": np.array([4, 2])},
        array="boxes",
    )


def _peaks(*, is_grid: bool) -> Recipe:
    def draw(random: Random, count: int) -> tuple[Array, Array]:
        truth, rows, columns = _objects(random, count, 0.1)
        marks = np.zeros((count, 2, _GRID, _GRID))
        for sample, at in np.argwhere(truth[..., 0] >= 0):
            marks[sample, int(truth[sample, at, 0]), rows[sample, at], columns[sample, at]] = 1
        if not is_grid:
            marks = 6.3 * gaussian_filter(marks, (0, 0, 1, 1), mode="constant")
        ideal = 7 * marks - 5 + random.normal(0, 0.7, marks.shape)
        return np.pad(ideal, ((0, 0), (int(is_grid), 0), (0, 0), (0, 0))), truth

    def score(truth: Array, y: Array, _: Array) -> float:
        return peak_f1(truth, y[:, int(is_grid) :], 0.5 if is_grid else 0.3)

    head = node("Softmax", ["z"], ["y"], axis=1) if is_grid else node("Sigmoid", ["z"], ["y"])
    return Recipe(draw, score, np.eye(2 + is_grid), [head], array="boxes", meaning="heatmap")


def _embedding(random: Random, _: bool) -> Recipe:
    mixing = random.normal(size=(random.integers(8, 49), 8))

    def draw(random: Random, count: int) -> tuple[Array, Array]:
        ideal = random.normal(size=(count, 8))
        return ideal, ideal @ mixing.T

    def score(truth: Array, y: Array, _: Array) -> float:
        return 1 - metrics.pairwise.paired_cosine_distances(truth, y).mean()

    return Recipe(draw, score, mixing, array="", meaning="embedding")


def _anomaly(random: Random, _: bool) -> Recipe:
    usual = np.linalg.qr(random.normal(size=(12, 3)))[0]

    def draw(random: Random, count: int) -> tuple[Array, Array]:
        truth = (random.random(count) < 0.25).astype(int)
        noise = random.normal(0, 0.25, (count, 12)) * (1 + truth[:, None])
        return random.normal(size=(count, 3)) @ usual.T + noise, truth

    def score(truth: Array, y: Array, x: Array) -> float:
        return metrics.roc_auc_score(truth, ((y - x) ** 2).mean(axis=1))

    return Recipe(draw, score, usual @ usual.T, meaning="reconstruction")


RECIPES: dict[str, Callable[[Random, bool], Recipe]] = {
    "probability": lambda *_: _binary(0.5, [node("Sigmoid", ["z"], ["y"])]),
    "logit": lambda *_: _binary(0, []),
    "multi-class": _multi_class,
    "multi-label": _multi_label,
    "regression": _regression,
    "forecast": _forecast,
    "pixels": lambda random, faulty: _segmentation(random, faulty, (6, 7)),
    "time steps": lambda random, faulty: _segmentation(random, faulty, (40,)),
    "boxes": _detection,
    "heat map": lambda *_: _peaks(is_grid=False),
    "grid": lambda *_: _peaks(is_grid=True),
    "embedding": _embedding,
    "anomaly": _anomaly,
}
_HAVE_OWN_FAULT = ("regression", "pixels", "time steps", "boxes")


class GeneratedTask:
    """A float `model` of one `kind`, which is the same for the same arguments."""

    def __init__(self, kind: str, seed: int, *, fragile: bool) -> None:
        self._random = random = np.random.default_rng([list(RECIPES).index(kind), seed, fragile])
        own_fault = fragile and kind in _HAVE_OWN_FAULT and seed % 4 > 1
        self.recipe = recipe = RECIPES[kind](random, own_fault)
        channels, *positions = recipe.draw(random, 2)[0].shape[1:]
        units = np.ones(channels)
        units[0] = 10 ** random.uniform(2, 3) if fragile and not own_fault else 1
        self._to_inputs = units[:, None] * np.linalg.qr(random.normal(size=(channels,) * 2))[0]
        weights = recipe.mixing @ np.linalg.inv(self._to_inputs)
        if kind == "anomaly":  # its output must be like its input
            weights = self._to_inputs @ weights
        ones = (1,) * len(positions)
        last = "z" if recipe.head else "y"
        layer = (
            node("Conv", ["a", "w"], [last]) if ones else node("Gemm", [*"aw"], [last], transB=1)
        )
        self.model = onnx_model(
            [node("Mul", ["x", "scaler"], ["a"]), layer, *recipe.head],
            [("x", (1, channels, *positions))],
            [("y", (1, len(weights), *positions))],
            scaler=np.float32(1 / units).reshape(1, -1, *ones),
            w=np.float32(weights * units).reshape(*weights.shape, *ones),
            **recipe.constants,
        )

    def draw(self, count: int) -> tuple[Array, Array]:
        """Return fresh samples and their truth."""
        ideal, truth = self.recipe.draw(self._random, count)
        return np.float32(np.einsum("ij,nj...->ni...", self._to_inputs, ideal)), truth
