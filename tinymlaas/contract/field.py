"""Defines what devices count about the module that they run, and when a version is worse."""

from __future__ import annotations

from enum import StrEnum

from tinymlaas.contract.base import Model


class Counters(Model):
    """What a device has counted for the module with `version`.

    `resets` and `crashes` count from the module's activation, the others from the last reset.
    `saturated` inferences had an input that was clipped or not finite. Times are in microseconds,
    and 0 without a clock. `classes` (the best output, modulo 16) and `confidence` (its score, in
    eighths) are histograms of which only the proportions are kept.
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


LIMITS = {
    Signal.ERRORS: 0.01,  # rise of the share of inferences
    Signal.CRASHES: 0.02,  # share of devices that crash more than before
    Signal.RESETS: 0.2,  # share of devices that reset much more than before
    Signal.TIME: 1.0,  # rise of the mean, relative to the former
    Signal.SATURATED: 0.25,  # rise of the share of inferences
    Signal.CONFIDENCE: 0.25,  # fall of the mean score
    Signal.CLASSES: 0.5,  # rise of the share of the commonest class
}
"""By how much a version may be worse, unless a rollout's plan says otherwise."""
