"""A simulated fleet whose devices count their inferences."""

from __future__ import annotations

from collections.abc import Callable

import numpy as np

from tests.support.devices.rollout_world import World
from tinymlaas.contract.fleets.devices import DeviceFacts
from tinymlaas.contract.fleets.field import Counters, Evidence
from tinymlaas.contract.models.evaluation import Meaning
from tinymlaas.devices import tally
from tinymlaas.devices.rollout import Rollout

EPOCH = 1e9
USUAL = {
    "inferences": 20,  # a second, as are resets and crashes
    "resets": 0,
    "crashes": 0,
    "errors": 0,  # a share, as is saturated
    "saturated": 0,
    "mean_us": 5000,
    "classes": (90, 7, 3),
    "confidence": (1, 0, 0, 0, 0, 0, 0, 9),
    "meaning": Meaning.PROBABILITIES,
}


class Counting(World):
    """Devices that have run for 2,000 s, and report every 10 s.

    The `new` module differs from `USUAL`, and `differs(name)` overrides both.
    """

    def __init__(self, count: int = 100, usual: dict | None = None, **new: object) -> None:
        self.usual, self.new, self.chance = USUAL | (usual or {}), new, np.random.default_rng(5)
        self.differs: Callable[[str], dict] = lambda _: {}
        self.totals: dict[str, Counters] = {}
        super().__init__(count)
        self.now = 2000
        for name in self.devices:
            self.change(name)

    def read(self, facts: DeviceFacts) -> Counters:
        chance, totals, now = self.chance, self.totals.get(facts.name), EPOCH + self.now
        does = self.usual | (self.new if facts.version == 2 else {}) | self.differs(facts.name)
        same = totals if totals and totals.version == facts.version else Counters(until=now)
        seconds = now - same.until
        inferences = int(chance.poisson(does["inferences"] * seconds))
        errors = int(chance.binomial(inferences, does["errors"]))
        crashes = int(chance.poisson(does["crashes"] * seconds))
        classes, confidence = (
            chance.multinomial(inferences - errors, np.divide(does[each], sum(does[each]))).tolist()
            for each in ("classes", "confidence")
        )
        reading = Counters(
            version=facts.version,
            inferences=inferences,
            errors=errors,
            saturated=int(chance.binomial(inferences, does["saturated"])),
            mean_us=does["mean_us"],
            resets=same.resets + crashes + int(chance.poisson(does["resets"] * seconds)),
            crashes=same.crashes + crashes,
            classes=classes,
            confidence=confidence,
            meaning=does["meaning"],
        )
        self.totals[facts.name] = tally.accumulate(totals, Counters(), reading, now)
        return self.totals[facts.name]

    def run(self, seconds: int = 500) -> list[int]:
        started = []
        for _ in range(seconds // 10):
            started += super().run(10)
            if self.rollouts[0].state not in ("running", "paused") and not self.rollouts[0].busy:
                break
            for name in sorted(self.rollouts[0].polled_devices):
                self.change(name)
        return started

    def start(self, **plan: object) -> Rollout:
        return super().start(**{"soak": 80} | plan)


def evidence(rollout: Rollout) -> Evidence:
    return rollout.status().detail.evidence
