"""Defines what devices count about the module that they run, and when a version is worse."""

from __future__ import annotations

from enum import StrEnum

from tinymlaas.contract.base import Model, added
from tinymlaas.contract.evaluation import Meaning


class Counters(Model):
    """What a device has counted for the module with `version`.

    A device's totals count from the module's activation, at the time `since` (0 if that is not
    known), `until` they last changed. In a single reading, all but `resets` and `crashes` count
    from the start of its `series`. `saturated` inferences had an input that was clipped or not
    finite. Durations are in microseconds, and 0 without a clock. `classes` (the best output, modulo
    16) and `confidence` (its probability, in eighths) are histograms, for which the device took the
    first output to have this `meaning`.
    """

    version: int = 0
    inferences: int = 0
    errors: int = 0
    saturated: int = 0
    mean_us: int = 0
    max_us: int = 0
    resets: int = 0
    crashes: int = 0
    classes: tuple[int, ...] = ()
    confidence: tuple[int, ...] = ()
    series: int = added(0)
    meaning: Meaning | None = added(None)
    since: float = added(0.0)
    until: float = added(0.0)


class FieldReport(Counters):
    """The counters of `devices` that run one version, taken together; histograms in inferences."""

    devices: int = 0

    @property
    def class_shares(self) -> list[float]:
        """The share of inferences for each class."""
        return _shares(self.classes)

    @property
    def confidence_shares(self) -> list[float]:
        """The share of inferences for each bin of confidence."""
        return _shares(self.confidence)

    @property
    def mean_confidence(self) -> float:
        """The mean score of the best class, from the middles of the bins."""
        shares = self.confidence_shares
        return sum(share * (at + 0.5) / len(shares) for at, share in enumerate(shares))

    @property
    def classes_told(self) -> str:
        """The classes with their shares, the commonest first: ``3: 60%, 0: 40%``."""
        ranked = sorted(enumerate(self.class_shares), key=lambda item: -item[1])
        return ", ".join(f"{at}: {share:.0%}" for at, share in ranked if share >= 0.005)

    @property
    def confidence_told(self) -> str:
        """The bins of confidence with their shares, the highest first: ``0.88-1.00: 90%``."""
        shares = self.confidence_shares
        return ", ".join(
            f"{at / len(shares):.2f}-{(at + 1) / len(shares):.2f}: {share:.0%}"
            for at, share in reversed(list(enumerate(shares)))
            if share >= 0.005
        )


def _shares(histogram: tuple[int, ...]) -> list[float]:
    total = sum(histogram)
    return [count / total for count in histogram] if total else []


class Signal(StrEnum):
    """A way in which a version can be worse than the one before."""

    ERRORS = "errors"
    CRASHES = "crashes"
    RESETS = "resets"
    TIME = "time"
    SATURATED = "saturated"
    CONFIDENCE = "confidence"
    CLASSES = "classes"
    RATES = "rates"


LIMITS = {
    Signal.ERRORS: 0.01,  # rise of the share of inferences
    Signal.CRASHES: 0.02,  # share of devices that crash more than before
    Signal.RESETS: 0.2,  # share of devices that reset much more than before
    Signal.TIME: 1.0,  # rise of the mean, relative to the former
    Signal.SATURATED: 0.25,  # rise of the share of inferences
    Signal.CONFIDENCE: 0.25,  # fall of the mean score
    Signal.CLASSES: 0.25,  # share of inferences that have moved to another class
    Signal.RATES: 0.45,  # fall of one class, relative to its former rate, or the inverse rise
}
"""By how much a version may be worse, unless a rollout's plan says otherwise."""


class Verdict(StrEnum):
    """The result of comparing a module with the former one."""

    NO_WORSE = "no-worse"
    WORSE = "worse"
    NOT_ENOUGH = "not-enough-evidence"


class Evidence(Model):
    """What a rollout's latest group shows. `why` says what is worse, or what is missing.

    The `signals` were compared over `inferences` of `devices` that run the module. `controls` ran
    the former one during the same hours; without any, devices are compared only with their own
    past. The rollout may be `waiting` for more evidence. `unjudged` groups went on without enough.
    """

    verdict: Verdict
    why: str = ""
    signals: tuple[Signal, ...] = ()
    devices: int = 0
    controls: int = 0
    inferences: int = 0
    waiting: bool = False
    unjudged: int = 0

    @property
    def summary(self) -> str:
        """The verdict, and what it rests on."""
        control = f"{self.controls:,} in the control" if self.controls else "no control"
        devices = f"devices: {self.devices:,} updated, {control}"
        basis = f" (inferences compared: {self.inferences:,}; {devices})"
        text = {
            Verdict.NO_WORSE: f"no worse in {', '.join(self.signals) or 'nothing: all is off'}",
            Verdict.WORSE: f"worse: {self.why}",
            Verdict.NOT_ENOUGH: f"not enough evidence: {self.why}",
        }[self.verdict] + (basis if self.devices else "")
        if self.verdict is Verdict.NO_WORSE and self.why:
            text += f"; {self.why}"
        if self.unjudged:
            text += f"; groups let through without enough evidence: {self.unjudged}"
        return text


class Watch(Model):
    """How far the comparison of a rollout's present group has come.

    It was tested `looks` times since it began or came to be `at_gate`, last at this `size` of the
    counts. An earlier group may have passed beside a control (`controlled`), or `unjudged`.
    """

    at_gate: bool = False
    looks: int = 0
    size: int = 0
    controlled: bool = False
    unjudged: int = 0
