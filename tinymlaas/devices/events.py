"""Checks whether a detector fires much more or less often after an update.

Rates are taken over all inferences, because the thousand inputs that both modules run hold too few
events. Those inputs only show whether the module or the environment has caused a change.

If the two modules agree on those inputs, nothing is done. If no such input was compared, a module
with a lower rate is not called no worse. A module that gives a single class for 12 hours, where the
former one gave others for an eighth of its inputs, is taken back as dead.

A *situation* is an input that counts as independent; see `count_situations`. An *event* is an
inference that gives a rare class.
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
from tinymlaas.devices.control_group import CLASS_BINS, MEANINGS_WITHOUT_CLASSES, explain_shares
from tinymlaas.devices.differences import (
    FULL_WATCH_SECONDS,
    MIN_SITUATIONS,
    ModuleDifference,
    count_situations,
    exceeds_by_more_than_chance,
)

_RARE = 0.02  # a class with a smaller share is an event, if one class is the background
_BACKGROUND = 1 - LIMITS[Signal.CLASSES]  # the share from which a class is the background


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
    difference: ModuleDifference | None = None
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
            if all(
                any(snapshot.classes) and snapshot.meaning not in MEANINGS_WITHOUT_CLASSES
                for snapshot in both
            )
        ]
        self._past_counts, new_counts = np.zeros((2, len(rows), CLASS_BINS))
        for device_index, (before, after) in enumerate(rows):
            self._past_counts[device_index, : len(before.classes)] = before.classes
            new_counts[device_index, : len(after.classes)] = after.classes
        # How long each device has run the new module; 0 if its start is unknown.
        seconds = np.array([new.until - (new.since or old.until or new.until) for old, new in rows])
        inferences = new_counts.sum(1)
        situations = np.array([*map(count_situations, inferences, seconds)])
        self._situations = situations.sum()
        self._seconds = seconds.max(initial=0)
        # Each device has the same weight before and after, since event rates differ between sites.
        shares = (
            self._past_counts / self._past_counts.sum(1, keepdims=True),
            new_counts / inferences[:, None],
        )
        self._former_shares, self._new_shares = (
            situations @ device_shares / max(self._situations, 1) for device_shares in shares
        )
        hourly = 3600 * inferences * (seconds > 0) / max(seconds.clip(0).sum(), 1)
        # Each class's events per device and hour: by the former module, and by the new one.
        self._hourly = [hourly @ device_shares for device_shares in shares]

    def find_dead_output(self) -> ModuleDifference | None:
        """Return a defect if the new module gives only one class, and the former one gave several.

        The defect is marked as proven once that has lasted for half a day.
        """
        varied = 1 - self._former_shares.max() > LIMITS[Signal.CLASSES] / 2
        missed = self._situations * (1 - self._former_shares.max())
        if not varied or missed < MIN_SITUATIONS or np.count_nonzero(self._new_shares) != 1:
            return None
        only_class = self._new_shares.argmax()
        words = f"it has given only class {only_class}, where the former one gave several"
        return ModuleDifference(
            Signal.CLASSES, words, self._seconds >= FULL_WATCH_SECONDS, defect=True
        )

    def describe_unmet_class(self, pool: AnswerPool) -> str:
        """Name a usually frequent class that never occurred while both modules were compared.

        The result is a sentence. It is empty if there is no such class, or devices still compare.
        """
        unmet = np.flatnonzero((self._former_shares >= _RARE) & (pool.former < 1))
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
        if self._former_shares.max() < _BACKGROUND:
            return EventVerdict()
        factor = (1 - limit) ** -3 if limit < 1 else np.inf
        expected_shares = explain_shares(self._former_shares, self._new_shares, expected)
        rates = []
        candidates = []
        confirmed = set()
        missing = ""
        is_event = (self._former_shares < _RARE) & (self._former_shares + self._new_shares > 0)
        for number in np.flatnonzero(is_event).tolist():
            former_share, new_share = (
                float(class_shares[number]) for class_shares in (expected_shares, self._new_shares)
            )
            event_count = max(self._former_shares[number], new_share) * self._situations
            rate = EventRate(
                number=number,
                former_per_hour=self._hourly[0][number],
                per_hour=self._hourly[1][number],
                too_few=event_count < MIN_SITUATIONS,
            )
            rates.append(rate)
            # How often each module gave this class on the inputs that both have run.
            former_paired, new_paired = (
                (pool.former[number], pool.new[number]) if pool else (0.0, 0.0)
            )
            if former_share > factor * new_share or new_share > factor * former_share:
                is_confirmed = (
                    new_paired > factor * former_paired
                    if new_share > former_share
                    else former_paired > factor * new_paired
                )
                confirmed |= {number} if is_confirmed else set()
                if is_confirmed or not (former_paired or new_paired or rate.too_few):
                    difference = self._test_rate(number, former_share, new_share, is_confirmed)
                    candidates.append((difference, is_confirmed))
            if rate.too_few and self._past_counts[:, number].sum() >= MIN_SITUATIONS:
                missing = missing or f"there were too few events of class {number} to judge"
        # Each candidate is a difference, and whether the same inputs confirm it.
        worst, certain = max(candidates, key=lambda f: (f[0].proven, f[1]), default=(None, True))
        return EventVerdict(tuple(rates), worst, missing, frozenset(confirmed), certain)

    def _test_rate(
        self, number: int, former_share: float, new_share: float, is_confirmed: bool
    ) -> ModuleDifference:
        """Describe the change in the share of the class `number`, and decide whether it is proven.

        That takes a significant Poisson test. The change must also show on the same inputs
        (`is_confirmed`), or be a rise that has lasted for half a day.
        """
        past_inferences = self._past_counts.sum()
        new_events = new_share * self._situations
        past_events = former_share * past_inferences
        ratio = self._situations / past_inferences
        if new_share > former_share:
            proven = exceeds_by_more_than_chance(new_events, past_events, ratio)
        else:
            proven = exceeds_by_more_than_chance(past_events, new_events, 1 / ratio)
        proven = proven and max(former_share, new_share) * self._situations >= MIN_SITUATIONS
        # A quiet day is ordinary, and so is a busy hour.
        is_lasting_rise = new_share > former_share and self._seconds >= FULL_WATCH_SECONDS
        words = (
            f"class {number} has {new_share:.2%} of its inferences, compared with "
            f"{self._former_shares[number]:.2%} before"
        )
        return ModuleDifference(
            Signal.RATES, words, bool(proven and (is_confirmed or is_lasting_rise))
        )
