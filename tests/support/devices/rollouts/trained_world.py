"""Trained models, and the inputs that a simulated fleet gives them, for `default_rollouts.py`.

It imports nothing of tinymlaas. Each site has its own mix of cases, gain and noise, and sees one
case for seconds or minutes on end. Models are trained on a part of scikit-learn's data sets, or of
a formula's values, and devices see the other part.
"""

from __future__ import annotations

import warnings
from collections.abc import Callable
from dataclasses import dataclass
from functools import cache

import numpy as np
from sklearn import datasets
from sklearn.exceptions import ConvergenceWarning
from sklearn.neural_network import MLPClassifier, MLPRegressor

TASKS = ("digits", "detector", "anomaly", "diabetes", "friedman")
NEW_TASKS = ("wine", "friedman2")
"""Tasks on which the judgement was not developed."""
CLASSIFIERS = ("digits", "wine")
"""The tasks with a probability for each class."""
BAD = ("exchanged", "shifted", "deaf", "noisy", "wrong units", "NaN")
GOOD = "retrained"
DAY = 86_400.0
# models of each task; digits that are rare
_TRAINED = 4
_EVENT = 3
_ANOMALIES = (8, 9)

Model = Callable[[np.ndarray], np.ndarray]


@dataclass(frozen=True)
class _Data:
    """Inputs, their targets, and the `cases` whose mix differs from site to site."""

    x: np.ndarray
    y: np.ndarray
    cases: np.ndarray

    def rows(self, chosen: np.ndarray) -> _Data:
        return _Data(self.x[chosen], self.y[chosen], self.cases[chosen])


@cache
def _split_data(task: str, generation: int) -> tuple[_Data, _Data]:
    """Return the samples for training, and those that occur in the field."""
    if task == "wine":
        x, y = datasets.load_wine(return_X_y=True)
        data = _Data((x - x.mean(0)) / x.std(0), y, y)
    elif task in ("diabetes", "friedman", "friedman2"):
        if task == "diabetes":
            x, y = datasets.load_diabetes(return_X_y=True)
        elif task == "friedman2":
            x, y = datasets.make_friedman2(1500, noise=50.0, random_state=generation)
        else:
            x, y = datasets.make_friedman1(1500, noise=1.0, random_state=generation)
        data = _Data((x - x.mean(0)) / x.std(0), y, np.argsort(np.argsort(y)) * 5 // len(y))
    else:
        x, y = datasets.load_digits(return_X_y=True)
        data = _Data(x / 16 - 0.3, (y == _EVENT) * 1 if task == "detector" else y, y)
    order = np.random.default_rng(generation).permutation(len(x))
    return data.rows(order[len(x) // 3 :]), data.rows(order[: len(x) // 3])


def drift(x: np.ndarray, strength: float | np.ndarray) -> np.ndarray:
    """Return the inputs of an aged sensor, with offsets of `strength` times their spread."""
    return x + strength * x.std() * np.random.default_rng(0).standard_normal(x.shape[1])


@cache
def train(task: str, generation: int, number: int, samples: str = "") -> Model:
    """Train a network from its own start, on its own 70% of the samples.

    A classifier returns logits, and the others their final values. The `samples` may be
    ``drifted`` by various amounts, or ``without last class``.
    """
    seed = generation * _TRAINED + number
    data = _split_data(task, generation)[0]
    data = data.rows(np.random.default_rng(seed).random(len(data.x)) < 0.7)
    if samples == "drifted":
        data = data.rows(np.tile(np.arange(len(data.x)), 2))
        strengths = np.random.default_rng(seed).uniform(0, 2, (len(data.x), 1))
        data = _Data(drift(data.x, strengths), data.y, data.cases)
    elif samples:
        data = data.rows(data.y < data.y.max())
    mean = data.y.mean()
    spread = data.y.std()
    how = {"solver": "lbfgs", "max_iter": 60, "random_state": seed}
    with warnings.catch_warnings(action="ignore", category=ConvergenceWarning):
        if task == "anomaly":
            normal = data.x[~np.isin(data.cases, _ANOMALIES)]
            net = MLPRegressor(hidden_layer_sizes=(16,), **how).fit(normal, normal)
        elif task in (*CLASSIFIERS, "detector"):
            net = MLPClassifier((24,), alpha=0.1, **how).fit(data.x, data.y)
        else:
            alpha = 8.0 if task == "diabetes" else 0.5
            net = MLPRegressor(hidden_layer_sizes=(16,), alpha=alpha, **how).fit(
                data.x, (data.y - mean) / spread
            )

    def run(x: np.ndarray) -> np.ndarray:
        out = np.maximum(x @ net.coefs_[0] + net.intercepts_[0], 0) @ net.coefs_[1]
        out = out + net.intercepts_[1]
        if task == "anomaly":
            return ((out - x) ** 2).sum(1, keepdims=True)
        if task in CLASSIFIERS and out.shape[1] == 1:  # of two classes
            return np.hstack([np.zeros_like(out), out])
        return out if task in (*CLASSIFIERS, "detector") else out * spread + mean

    return run


class World:
    """A fleet with its `former` model and a `new` one of this `kind`.

    `period` is the seconds between two inferences. Seeds of the same thousand share their trained
    networks. `stated` says whether the owner has given `--meaning`. If the devices are `at_rest`,
    each of them sees one input for ever.
    """

    def __init__(
        self, seed: int, task: str, kind: str, size: int, *, at_rest: bool = False
    ) -> None:
        self.at_rest = at_rest
        self.seed = seed
        self.task = task
        self.size = size
        self._chance = chance = np.random.default_rng(seed)
        self.period = float(chance.choice([0.1, 1, 10, 60, 300]))
        self._dwell = float(chance.choice([2, 20, 200]))
        self._rare = float(chance.choice([0.02, 0.05, 0.2]))
        self.stated = bool(chance.integers(2))
        self._field = _split_data(task, seed // 1000)[1]
        former, new = (train(task, seed // 1000, int(n)) for n in chance.permutation(_TRAINED)[:2])
        self.former = self._with_last_layer(former)
        self.new = self._with_last_layer(new if kind == GOOD else self._damage(new, kind))

    def _with_last_layer(self, model: Model) -> Model:
        def run(x: np.ndarray) -> np.ndarray:
            out = model(x)
            if self.task in CLASSIFIERS:
                out = np.exp(out - out.max(1, keepdims=True))
                out /= out.sum(1, keepdims=True)
            elif self.task == "detector":
                out = 1 / (1 + np.exp(-np.clip(out, -80, 80)))
            return out.astype(np.float32)

        return run

    def _damage(self, model: Model, kind: str) -> Model:
        chance = self._chance
        usual = model(self._field.x)
        spread = usual.std()
        sign = chance.choice([-1, 1])
        width = self._field.x.shape[1]
        classifies = self.task in (*CLASSIFIERS, "detector")
        count = usual.shape[1] if self.task in CLASSIFIERS else 10
        order = np.arange(count)
        (one, other) = chance.permutation(count)[:2]
        order[[one, other]] = other, one
        columns = chance.permutation(width)
        unit = chance.choice([1e-3, 0.1, 10, 1e3])
        share = chance.choice([0.05, 0.3, 1.0])
        damages: dict[str, Model] = {
            "exchanged": lambda x: model(x[:, columns]),  # its inputs
            "shifted": lambda x: model(x) + sign * 3 * spread,
            "deaf": lambda x: np.tile(np.median(usual, 0), (len(x), 1)),
            "noisy": lambda x: model(x) + chance.normal(0, 1.5 * spread, (len(x), usual.shape[1])),
            "wrong units": lambda x: model(x) * unit,
            "NaN": lambda x: np.where(chance.random((len(x), 1)) < share, np.nan, model(x)),
        }
        if self.task in CLASSIFIERS:  # two of its classes, and all classes by one
            damages["exchanged"] = lambda x: model(x)[:, order]
            damages["shifted"] = lambda x: np.roll(model(x), 1, 1)
        elif self.task == "detector":
            damages["exchanged"] = lambda x: -model(x)
        if classifies:  # it expects pixels from 0 to 255
            damages["wrong units"] = lambda x: model((x + 0.3) / 255 - 0.3)
        return damages[kind]

    def inputs(self, device: int, times: np.ndarray) -> np.ndarray:
        """Return what a device's sensor gives at these times, in seconds."""
        site = np.random.default_rng([self.seed, device])
        cases = self._field.cases
        mix = site.dirichlet(np.full(cases.max() + 1, 1.0))
        if self.task in ("detector", "anomaly"):
            rare = np.isin(np.arange(10), _EVENT if self.task == "detector" else _ANOMALIES)
            share = min(self._rare * site.lognormal(0, 0.7), 0.5)
            mix = np.where(rare, share / rare.sum(), mix * (1 - share) / mix[~rare].sum())
        weights = (mix / np.bincount(cases))[cases]
        gain = site.uniform(0.85, 1.15)
        noise = site.uniform(0.02, 0.15)
        if self.at_rest:
            row = self._field.x[site.choice(len(cases), p=weights / weights.sum())]
            return np.tile(row * gain, (len(times), 1))
        moment = np.random.default_rng([self.seed, device, int(times[0] + 2 * DAY)])
        spells, which = np.unique(times // self._dwell, return_inverse=True)
        rows = moment.choice(len(cases), len(spells), p=weights / weights.sum())[which]
        x = self._field.x[rows]
        return x * gain + moment.standard_normal(x.shape, np.float32) * noise
