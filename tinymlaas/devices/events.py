"""Checks whether a detector fires much more or less often after an update.

Rates are taken over all inferences, because the thousand inputs that both modules run hold too few
events. Those inputs only show whether the module or the environment has caused a change.

If the two modules agree on those inputs, nothing is done. If no such input was compared, a module
with a lower rate is not called no worse. A module that gives a single class for 12 hours, where the
former one gave others for an eighth of its inputs, is taken back as dead.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from tinymlaas.contract.fleets.field import (
    LIMITS,
    Counters,
    EventRate,
    ExpectedChange,
    Signal,
)
from tinymlaas.devices.answer_pool import AnswerPool
from tinymlaas.devices.comparison import CLASS_BINS, WITHOUT_CLASSES, explain_shares
from tinymlaas.devices.differences import (
    FULL_WATCH_SECONDS,
    MIN_SITUATIONS,
    Difference,
    count_situations,
    exceeds_by_more_than_chance,
)

_RARE = 0.02  # a class with a smaller share is an event, if one class is the background
_BACKGROUND = 1 - LIMITS[Signal.CLASSES]


@dataclass(frozen=True)
class EventVerdict:
    """How the rates of a detector's rare classes have changed with an update.

    Attributes:
        difference: The worst change that is beyond its limit.
        missing: Why there is no verdict yet.
        confirmed: The classes whose change also shows when both modules get the same inputs.
        certain: Whether a change in the environment is ruled out as the cause.
        looks_dead: Whether the new module has given only one class so far.
    """

    rates: tuple[EventRate, ...] = ()
    difference: Difference | None = None
    missing: str = ""
    confirmed: frozenset[int] = frozenset()
    certain: bool = True
    looks_dead: bool = False


class ClassHistory:
    """Compares how often devices predicted each class before and after an update."""

    def __init__(self, counters: Sequence[tuple[Counters, Counters]]) -> None:
        """Take each device's counters before and after; those without classes are left out."""
        rows = [
            both
            for both in counters
            if all(any(each.classes) and each.meaning not in WITHOUT_CLASSES for each in both)
        ]
        self._then, now = np.zeros((2, len(rows), CLASS_BINS))
        for at, (before, after) in enumerate(rows):
            self._then[at, : len(before.classes)] = before.classes
            now[at, : len(after.classes)] = after.classes
        seconds = np.array([new.until - (new.since or old.until or new.until) for old, new in rows])
        inferences = now.sum(1)
        situations = np.array([*map(count_situations, inferences, seconds)])
        self._situations = situations.sum()
        self._seconds = seconds.max(initial=0)
        # Each device has the same weight before and after, since event rates differ between sites.
        shares = self._then / self._then.sum(1, keepdims=True), now / inferences[:, None]
        self._was, self._is = (situations @ each / max(self._situations, 1) for each in shares)
        hourly = 3600 * inferences * (seconds > 0) / max(seconds.clip(0).sum(), 1)
        self._hourly = [hourly @ each for each in shares]

    def find_dead_output(self) -> Difference | None:
        """Return a defect if the new module gives only one class, and the former one gave several.

        The defect is marked as proven once that has lasted for half a day.
        """
        varied = 1 - self._was.max() > LIMITS[Signal.CLASSES] / 2
        missed = self._situations * (1 - self._was.max())
        if not varied or missed < MIN_SITUATIONS or np.count_nonzero(self._is) != 1:
            return None
        words = f"it has given only class {self._is.argmax()}, where the former one gave several"
        return Difference(Signal.CLASSES, words, self._seconds >= FULL_WATCH_SECONDS, defect=True)

    def describe_unmet_class(self, pool: AnswerPool) -> str:
        """Name a usually frequent class that never occurred while both modules were compared.

        The result is a sentence. It is empty if there is no such class, or devices still compare.
        """
        unmet = np.flatnonzero((self._was >= _RARE) & (pool.former < 1))
        if pool.is_running or not (len(unmet) and pool.former.any()):
            return ""
        return f"class {unmet[0]} hardly occurred in the inputs that both modules ran"

    def judge_events(
        self, limit: float, pool: AnswerPool | None, expected: ExpectedChange | None
    ) -> EventVerdict:
        """Compare the rate of each rare class before and after the update.

        A rate may change by a factor of 1 / (1 - `limit`)³, so by 8 for a limit of 0.5. `pool` has
        both modules' answers to the same inputs, if the devices run both. `expected` is the change
        that labelled samples predict, which is allowed too. The verdict is empty unless one class
        dominated before the update, as a detector's background does.
        """
        if self._was.max() < _BACKGROUND:
            return EventVerdict()
        factor = (1 - limit) ** -3 if limit < 1 else np.inf
        due = explain_shares(self._was, self._is, expected)
        rates = []
        found = []
        confirmed = set()
        missing = ""
        for number in np.flatnonzero((self._was < _RARE) & (self._was + self._is > 0)).tolist():
            was, now = (float(each[number]) for each in (due, self._is))
            rate = EventRate(
                number=number,
                former_per_hour=self._hourly[0][number],
                per_hour=self._hourly[1][number],
                too_few=max(self._was[number], now) * self._situations < MIN_SITUATIONS,
            )
            rates.append(rate)
            had, has = (pool.former[number], pool.new[number]) if pool else (0.0, 0.0)
            if was > factor * now or now > factor * was:
                is_confirmed = has > factor * had if now > was else had > factor * has
                confirmed |= {number} if is_confirmed else set()
                if is_confirmed or not (had or has or rate.too_few):
                    found.append((self._test_rate(number, was, now, is_confirmed), is_confirmed))
            if rate.too_few and self._then[:, number].sum() >= MIN_SITUATIONS:
                missing = missing or f"there were too few events of class {number} to judge"
        worst, certain = max(found, key=lambda f: (f[0].proven, f[1]), default=(None, True))
        return EventVerdict(tuple(rates), worst, missing, frozenset(confirmed), certain)

    def _test_rate(self, number: int, was: float, now: float, is_confirmed: bool) -> Difference:
        past = self._then.sum()
        seen = now * self._situations
        before = was * past
        ratio = self._situations / past
        if now > was:
            proven = exceeds_by_more_than_chance(seen, before, ratio)
        else:
            proven = exceeds_by_more_than_chance(before, seen, 1 / ratio)
        proven = proven and max(was, now) * self._situations >= MIN_SITUATIONS
        # A quiet day is ordinary, and so is a busy hour.
        is_lasting_rise = now > was and self._seconds >= FULL_WATCH_SECONDS
        words = (
            f"class {number} has {now:.2%} of its inferences, compared with "
            f"{self._was[number]:.2%} before"
        )
        return Difference(Signal.RATES, words, bool(proven and (is_confirmed or is_lasting_rise)))
