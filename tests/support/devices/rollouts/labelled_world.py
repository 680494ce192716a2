"""Updates whose owner has labelled samples from the field, for `labelled_rollouts.py`.

It imports nothing of tinymlaas. The networks and the sites are those of `trained_world.py`.
A model that is `HIDDEN` is good on the samples and ruined on the devices.
"""

from __future__ import annotations

from statistics import NormalDist

import numpy as np

from tests.support.devices.rollouts.trained_world import (
    BAD,
    CLASSIFIERS,
    Model,
    World,
    drift,
    train,
)

CASES = ("drift", "added class", "rare events", "state", "sleep")
BETTER = "better"
WORSE = "worse"
HIDDEN = "worse on devices"
SMOOTHING = 0.5
"""The share of its last output that a model with state keeps."""
# of each field sample at a site; of the owner's; in a row
_DRAWS = 3
_SAMPLES = 600
_SPELL = 20
# the latter in standard deviations of the background
_EVENT_SHARE = 0.001
_EVENT_SHIFT = 7.0


def smooth(outputs: np.ndarray) -> np.ndarray:
    """Return what a model with state makes of these successive outputs."""
    state = np.zeros(outputs.shape[1])
    result = np.empty_like(outputs)
    for at, row in enumerate(outputs):
        result[at] = state = SMOOTHING * state + (1 - SMOOTHING) * row
    return result


class LabelledWorld(World):
    """A fleet in one of the `CASES`. Its `new` model is `claimed` on the samples.

    In all cases but the added class, the sites have drifted since the former model was trained,
    each by its own amount.
    """

    def __init__(self, seed: int, task: str, case: str, kind: str, size: int) -> None:
        super().__init__(seed, task, "retrained", size)
        chance = self._chance
        generation = seed // 1000
        self.case = case
        self.classifies = task in CLASSIFIERS
        self.period = float(chance.choice([2, 10, 60, 300]))
        self._drift = 0.0 if case == "added class" else float(chance.uniform(0.3, 1))
        good = train(task, generation, int(chance.integers(2)), "drifted" if self._drift else "")
        if case == "added class":
            self.former = self._with_last_layer(train(task, generation, 2, "without last class"))
        # Devices run only one module if the outputs differ, and then see only a dead one.
        damage = "deaf" if (case, kind) == ("added class", HIDDEN) else str(chance.choice(BAD))
        self.damage = "" if kind == BETTER else damage
        self.new = self._with_last_layer(self._damage(good, damage) if self.damage else good)
        if kind == BETTER and self._drift and self._error(self.former) < self._error(self.new):
            self.former, self.new = self.new, self.former
        self.claimed = self._with_last_layer(good) if kind == HIDDEN else self.new

    def _error(self, model: Model) -> float:
        """Return a model's mean error on all field samples, at the first sites."""
        sites = range(min(self.size, 5))
        truth = self._field.y
        out = np.array([model(self._sense(self._field.x, self._open_site(at))) for at in sites])
        return np.mean(out.argmax(2) != truth if self.classifies else (out[..., 0] - truth) ** 2)

    def _sense(self, x: np.ndarray, site: np.random.Generator) -> np.ndarray:
        gain, noise, strength = site.uniform((0.85, 0.02, 0), (1.15, 0.15, 2 * self._drift))
        return drift(x, strength) * gain + site.standard_normal(x.shape) * noise

    def samples(self) -> tuple[np.ndarray, np.ndarray]:
        """Return the owner's samples, from up to five of the sites, and their truth."""
        chance = np.random.default_rng([self.seed, 1 << 20])
        field = self._field
        sites = min(self.size, 5)
        rows = chance.integers(len(field.y), size=(sites, _SAMPLES // sites))
        if self.case == "state":  # a recording, in which each situation lasts
            rows = np.repeat(chance.integers(len(field.y), size=rows.shape), _SPELL // 4, axis=1)
        x = [self._sense(field.x[each], self._open_site(at)) for at, each in enumerate(rows)]
        return np.concatenate(x), field.y[rows.ravel()]

    def _open_site(self, device: int) -> np.random.Generator:
        return np.random.default_rng([self.seed, device])

    def site(self, device: int, count: int) -> tuple[np.ndarray, np.ndarray]:
        """Return the inputs that a device can meet, and which of them each inference gets."""
        site = self._open_site(device)
        cases = self._field.cases
        x = self._sense(np.tile(self._field.x, (_DRAWS, 1)), site)
        weights = (site.dirichlet(np.ones(cases.max() + 1)) / np.bincount(cases))[cases]
        spells = (np.arange(count) * self.period // self._dwell).astype(int)
        rows = site.choice(len(cases), spells[-1] + 1, p=weights / weights.sum())[spells]
        return x, rows + len(cases) * site.integers(_DRAWS, size=count)


class AlarmWorld:
    """Detectors of an event that is 0.1% of the inputs; they differ in their thresholds.

    The better one replaces one that misses events or has false alarms. A worse one is deaf, or has
    false alarms on 1% to 3% of the background.
    """

    task = "alarm"
    case = "rare events"
    classifies = True

    def __init__(self, seed: int, kind: str, size: int) -> None:
        self.seed = seed
        self.size = size
        chance = np.random.default_rng(seed)
        self.period = float(chance.choice([2, 10]))
        self._dwell = float(chance.choice([2, 20]))
        self._labelled_share = float(chance.choice([_EVENT_SHARE, 0.1]))
        best = _EVENT_SHIFT / 2 + 0.5
        flooding = NormalDist().inv_cdf(1 - chance.uniform(0.01, 0.03))
        poor = chance.choice([flooding, _EVENT_SHIFT + 0.5])
        self.damage = "" if kind == BETTER else str(chance.choice(["deaf", "flooding"]))
        new = {"": best, "deaf": 3 * _EVENT_SHIFT, "flooding": flooding}[self.damage]
        self.former = _detect(poor if kind == BETTER else best)
        self.new = _detect(new)
        self.claimed = self.new if kind == WORSE else _detect(best)

    def samples(self) -> tuple[np.ndarray, np.ndarray]:
        """Return the owner's samples, in which events may be as rare as in the field."""
        chance = np.random.default_rng([self.seed, 1 << 20])
        events = chance.random(20_000) < self._labelled_share
        return (chance.standard_normal(len(events)) + _EVENT_SHIFT * events)[:, None], events * 1

    def site(self, device: int, count: int) -> tuple[np.ndarray, np.ndarray]:
        """Return a device's inputs, and their order."""
        site = np.random.default_rng([self.seed, device])
        spells = (np.arange(count) * self.period // self._dwell).astype(int)
        events = site.random(spells[-1] + 1) < _EVENT_SHARE * site.lognormal(0, 0.5)
        x = site.standard_normal(count) + _EVENT_SHIFT * events[spells]
        return x[:, None], np.arange(count)


def _detect(threshold: float) -> Model:
    def run(x: np.ndarray) -> np.ndarray:
        event = (1 + np.tanh(_EVENT_SHIFT * (x - threshold) / 2)) / 2
        return np.hstack([1 - event, event]).astype(np.float32)

    return run
