"""Tests whether a difference between two modules' answers is statistically significant.

Each signal is a ratio of two sums, such as changed to unchanged answers. The test uses the beta
distribution, with the number of independent inputs (situations) as the sample size.
docs/design/fleets-and-rollouts.md#both-modules-on-the-same-inputs has the reasons.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple

from tinymlaas.contract.fleets.field import Signal
from tinymlaas.data.evaluate.significance import poisson_test

ERROR_RATE = 0.001
"""The probability that one test blames a module whose true difference is at its limit."""
MIN_SITUATIONS = 8
"""The fewest independent inputs that prove a difference: one odd input may last for minutes."""
FULL_WATCH_SECONDS = 43_200.0
"""After this time, a device is taken to have seen all the inputs that are usual at its site."""
# See `count_situations`.
_FIRST_SITUATIONS = 3
_SITUATION_SECONDS = 30.0


class ModuleDifference(NamedTuple):
    """A way in which the new module differs from the former one by more than its limit.

    `words` describe it to the user. It is `proven` if chance cannot explain it, and a `defect` if
    nobody can have intended it, such as a constant output.
    """

    signal: Signal
    words: str
    proven: bool
    defect: bool = False


@dataclass(frozen=True)
class ComparisonFindings:
    """The result of comparing two modules on some `signals`, such as errors or classes.

    `missing` says why there is no verdict yet. `needs_more` is true if more inputs could give one.
    The answers `may_differ` if their classes do, but it is not known that they are classes.
    """

    signals: tuple[Signal, ...] = ()
    differences: tuple[ModuleDifference, ...] = ()
    missing: str = ""
    needs_more: bool = False
    may_differ: bool = False


def count_situations(inputs: float, seconds: float) -> float:
    """Estimate how many of the `inputs` that a device saw in `seconds` are independent.

    Consecutive inputs are alike, so at most three count, plus one for every 30 seconds.
    """
    return min(inputs, _FIRST_SITUATIONS + int(max(seconds, 0) / _SITUATION_SECONDS))


def exceeds_by_more_than_chance(count: float, other: float, ratio: float) -> bool:
    """Return whether `count` is significantly greater than `ratio` times `other`."""
    return poisson_test(count, ratio, other, 1.0) < ERROR_RATE


def is_spread_proven(excess: float, situations: float) -> bool:
    """Return whether a measured deviation exceeds its limit by more than chance explains.

    `excess` is the deviation divided by the limit. This is an F-test. `situations` is the number of
    independent inputs.
    """
    # An F-test is a beta test whose two counts are half the degrees of freedom.
    half = situations / 2
    return half > 1 and exceeds_by_more_than_chance(half, half - 1, 1 / max(excess**2, 1e-30))


def compare_share(
    signal: Signal, count: float, total: float, limit: float, words: str
) -> tuple[ModuleDifference, ...]:
    """Return one `ModuleDifference`, described by `words`, if `count` / `total` exceeds `limit`.

    Both numbers count independent inputs: for example, 30 of 100 got another answer. The difference
    is marked as proven if chance cannot explain it.
    """
    count = min(count, total)  # a faulty device may send any numbers
    if count <= limit * total + 1e-9:
        return ()
    proven = exceeds_by_more_than_chance(count, total - count, limit / (1 - limit))
    return (ModuleDifference(signal, words, proven and count >= MIN_SITUATIONS),)
