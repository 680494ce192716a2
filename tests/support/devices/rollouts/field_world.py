"""A simulated fleet in a world that changes, for `rollouts.py`. It imports nothing of tinymlaas.

Devices stand at sites, and each site has its own mix of classes. The mixes follow the time of day,
drift, and sometimes jump: at one site, or everywhere at once. Under every model devices lose
power, and a few crash or fail now and then. Devices count as the agent does (`object.xml`).
"""

from __future__ import annotations

from dataclasses import dataclass, replace

import numpy as np

GOOD = ("equivalent", "lower logits", "retrained")
BAD = ("swapped", "deaf", "nan", "crashing")
HOUR = 3600.0
DAY = 86_400.0
# the codes for an output's meaning in a module's image
PROBABILITIES = 1
LOGITS = 2
_EIGHTHS = (np.arange(8) + 0.5) / 8


@dataclass(frozen=True)
class Model:
    """The statistical behaviour of a simulated classifier.

    Row n of `confusion` is the distribution of its predictions for the true class n. `meaning` says
    whether it outputs probabilities or logits. `sure` is its mean confidence. `top_logit` is the
    mean of its largest logit, which the older device agent mistakes for a probability. `nan` is,
    for each site, the share of its outputs that are not finite.
    """

    confusion: np.ndarray
    meaning: int
    sure: float
    top_logit: float
    nan: np.ndarray
    crashes_an_hour: float = 0.0


class World:
    """A simulated fleet with its current model (version 1) and a new one (version 2).

    `kind`, one of `GOOD` or `BAD`, says how the new model differs. `released` is the share of
    devices, from 0 to 1, that run the older agent. That agent cannot tell logits from
    probabilities, counts NaN as class 0, and loses its counters at each reset. Half of the other
    devices also lose their counters at a reset.
    """

    def __init__(self, seed: int, kind: str, released: float | None = None) -> None:
        self.chance = chance = np.random.default_rng(seed)
        self.size = size = int(chance.choice([30, 60, 120, 250]))
        self.soak = float(chance.choice([6, 24])) * HOUR
        self.canary = int(chance.choice([1, 5]))
        self.task = str(chance.choice(["detector", "keywords", "activities"]))
        self.history = int(chance.integers(2, 15)) * DAY
        sites = max(3, size // int(chance.integers(1, 9)))
        self.site = chance.integers(sites, size=size)
        self._mix = np.log(self._site_mixes(sites))
        classes = self._mix.shape[1]
        self._daily = chance.normal(0, 0.3, classes) + chance.normal(0, 0.15, (sites, classes))
        self._phase = chance.uniform(0, DAY) + chance.normal(0, HOUR, (sites, 1))
        self._drift = np.zeros((sites, classes))
        # In half of the worlds one class becomes up to three times rarer or commoner everywhere.
        self._change_at = self.history + chance.uniform(0, 3) * self.soak
        self._change = np.zeros(classes)
        if chance.random() < 0.5:
            self._change[chance.integers(classes)] = chance.choice([-1, 1]) * np.log(
                chance.uniform(1.5, 3)
            )
        self._an_hour = chance.choice([60, 600, 3600]) * chance.lognormal(0, 0.5, size)
        self._resets_a_day = chance.choice([0.05, 0.5, 4]) * chance.lognormal(0, 0.7, size)
        self._crashes_a_day = chance.choice([0, 0.005, 0.05]) * chance.lognormal(0, 1, size)
        self._errors = chance.choice([0, 0.001]) * chance.lognormal(0, 1, size)
        share = chance.choice([0, 0, 0.3])
        self.released = chance.random(size) < (share if released is None else released)
        self._retains = ~self.released & (chance.random(size) < 0.5)
        old = self._present_model(classes, sites, kind)
        self.models = {1: old, 2: self._new_model(old, kind)}
        self.now = 0.0
        self.version = np.ones(size, int)
        self._counts = np.zeros((size, 26), np.int64)  # inferences, errors, classes, confidence
        self._resets, self._crashes, self._series = np.zeros((3, size), np.int64)

    def _site_mixes(self, sites: int) -> np.ndarray:
        chance = self.chance
        if self.task == "detector":
            events = np.exp(chance.uniform(np.log(0.005), np.log(0.1), sites))
            return np.c_[1 - events, events]
        if self.task == "keywords":
            spoken = chance.uniform(0.05, 0.2, (sites, 1))
            words = chance.dirichlet(np.full(chance.integers(3, 8), 1.5), sites)
            return np.c_[1 - spoken, spoken * words]
        return chance.dirichlet(np.ones(chance.integers(3, 7)), sites)

    def _present_model(self, classes: int, sites: int, kind: str) -> Model:
        chance = self.chance
        wrong = chance.uniform(0.05, 0.15, classes)
        if self.task != "activities":
            wrong[0] = chance.uniform(0.002, 0.01)  # false alarms
        others = chance.uniform(0.2, 1, (classes, classes)) * (1 - np.eye(classes))
        confusion = np.diag(1 - wrong) + wrong[:, None] * others / others.sum(1, keepdims=True)
        logits = chance.random() < 0.4 or kind == "lower logits"
        meaning = LOGITS if logits else PROBABILITIES
        return Model(confusion, meaning, chance.uniform(0.7, 0.92), 4.0, np.zeros(sites))

    def _new_model(self, old: Model, kind: str) -> Model:
        chance = self.chance
        classes = len(old.confusion)
        if kind in ("equivalent", "lower logits"):
            return old if kind == "equivalent" else replace(old, top_logit=old.top_logit - 8)
        if kind == "retrained":  # it makes 10% to 40% fewer mistakes, and is more or less sure
            fewer = chance.uniform(0.1, 0.4, (classes, 1))
            confusion = (1 - fewer) * old.confusion + fewer * np.eye(classes)
            return replace(old, confusion=confusion, sure=old.sure + chance.uniform(-0.05, 0.05))
        if kind == "swapped":  # any two classes
            order = np.arange(classes)
            pair = chance.choice(classes, 2, replace=False)
            order[pair] = order[pair[::-1]]
            return replace(old, confusion=old.confusion[:, order])
        if kind == "deaf":  # it predicts class 0 for all or nearly all inputs
            heard = chance.choice([0, 0.05])
            return replace(old, confusion=heard * old.confusion + (1 - heard) * np.eye(classes)[0])
        if kind == "nan":  # on some inputs or on all, at half of the sites or everywhere
            struck = chance.random(len(old.nan)) < chance.choice([0.5, 1])
            struck[self.site[0]] = True
            return replace(old, nan=struck * chance.choice([0.05, 0.3, 1]))
        # It crashes, from twice a day to five times an hour.
        return replace(old, crashes_an_hour=float(np.exp(chance.uniform(np.log(1 / 12), 1.6))))

    def install(self, device: int) -> bool:
        """Install the new model on a device; return False if it fails its trial with 3 errors."""
        failing = 0 if self.released[device] else self.models[2].nan[self.site[device]]
        if self.chance.binomial(12, max(failing, self._errors[device])) >= 3:
            return False
        self.version[device] = 2
        self._counts[device] = self._resets[device] = self._crashes[device] = 0
        self._series[device] += 1
        return True

    def live(self, seconds: float) -> None:
        """Advance the simulation by `seconds`, and update the counters of every device."""
        chance = self.chance
        size = self.size
        days = seconds / DAY
        answers = self._answers(self._next_mixes(seconds))
        faults = np.where(self.version == 2, self.models[2].crashes_an_hour * 24, 0)
        crashes = chance.poisson((self._crashes_a_day + faults) * days)
        resets = crashes + chance.poisson(self._resets_a_day * days)
        if chance.random() < 0.05 * days:  # a storm cuts the power at a third of the sites
            resets += (chance.random(len(self._mix)) < 1 / 3)[self.site] * chance.poisson(4, size)
        lost = (resets > 0) & ~self._retains
        self._counts[lost] = 0
        self._series += lost
        self._resets = self._resets + resets
        self._crashes = self._crashes + crashes
        since_reset = np.where(lost, chance.beta(1, np.maximum(resets, 1)), 1)
        inferences = chance.poisson(self._an_hour * seconds / HOUR * since_reset)
        errors = chance.binomial(inferences, self._errors)
        nan_share = np.where(self.version == 2, self.models[2].nan[self.site], 0)
        nans = chance.binomial(inferences - errors, nan_share)
        good = inferences - errors - nans
        counts = self._counts
        counts[:, 0] += inferences
        counts[:, 1] += errors + np.where(self.released, 0, nans)
        counts[:, 2 : 2 + answers.shape[1]] += chance.multinomial(good, answers)
        counts[:, 18:] += chance.multinomial(good, self._confidences())
        counts[:, [2, 18]] += np.where(self.released, nans, 0)[:, None]
        for histogram in (counts[:, 2:18], counts[:, 18:]):
            while (full := histogram.max(1) > 0xFFFF).any():
                histogram[full] //= 2
        self.now += seconds

    def _next_mixes(self, seconds: float) -> np.ndarray:
        chance = self.chance
        days = seconds / DAY
        kept = np.exp(-days / 3)  # drift and jumps fade within days
        drift = chance.normal(0, 0.25 * np.sqrt(1 - kept**2), self._drift.shape)
        self._drift = kept * self._drift + drift
        for site in np.flatnonzero(chance.random(len(self._mix)) < 0.02 * days):
            jump = chance.choice([-1, 1]) * np.log(chance.uniform(2, 6))
            self._drift[site, chance.integers(self._mix.shape[1])] += jump
        mixes = np.zeros(self._mix.shape)
        for time in self.now + seconds * (np.arange(4) + 0.5) / 4:
            logs = self._mix + self._drift + (self._change if time > self._change_at else 0)
            mix = np.exp(logs + self._daily * np.sin(2 * np.pi * (time - self._phase) / DAY))
            mixes += mix / mix.sum(1, keepdims=True) / 4
        return mixes[self.site]

    def _answers(self, mixes: np.ndarray) -> np.ndarray:
        old, new = (mixes @ model.confusion for model in self.models.values())
        answers = np.where((self.version == 2)[:, None], new, old)
        return answers / answers.sum(1, keepdims=True)

    def _confidences(self) -> np.ndarray:
        means = np.zeros(self.size)
        for version, model in self.models.items():
            raw = self.released & (model.meaning == LOGITS)
            mean = np.where(raw, np.clip(model.top_logit, 0, 1), model.sure)
            means = np.where(self.version == version, mean, means)
        weights = np.exp(-(((_EIGHTHS - means[:, None]) / 0.12) ** 2) / 2)
        return weights / weights.sum(1, keepdims=True)

    def reading(self, device: int) -> dict[str, object]:
        """Return what a device's counters hold now."""
        counts = self._counts[device].tolist()
        version = int(self.version[device])
        found = {
            "version": version,
            "inferences": counts[0],
            "errors": counts[1],
            "resets": min(int(self._resets[device]), 255),
            "crashes": min(int(self._crashes[device]), 255),
            "classes": tuple(counts[2:18]),
            "confidence": tuple(counts[18:]),
        }
        if not self.released[device]:
            found |= {"series": int(self._series[device]) + 1}
            found |= {"meaning": self.models[version].meaning}
        return found
