"""Compares the devices that run a new module with a control: devices that still run the old one.

Sites differ, so each device gets one score for each signal: how much it has changed from its own
past. The world changes too, so these scores are tested against those of the control over the same
hours. docs/design/fleets-and-rollouts.md#a-control-group has the reasons.

A *site* is where one device works. A *signal* is one measure of a module, such as its errors or its
classes. In names, `past` and `then` mean the time before the comparison, and `period` and `now` the
comparison itself.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

import numpy as np
import numpy.typing as npt

from tinymlaas.contract.fleets.field import Counters, ExpectedChange, Signal
from tinymlaas.contract.models.evaluation import Meaning
from tinymlaas.data.evaluate import significance
from tinymlaas.data.evaluate.significance import Floats

MIN_INFERENCES = 50
"""The inferences that each version needs before saturation, confidence or classes are compared."""
MIN_CONTROL_DEVICES = 3

# The least evidence for a regression: errors of all updated devices, extra resets of one device,
# timed inferences of each module, and the growth of the mean inference time.
_MIN_ERRORS = 3
_MIN_RESETS = 3
_MIN_TIMED = 10
_MIN_SLOWDOWN_MICROSECONDS = 1000
_MIN_INFERENCES_PER_CLASS = 8  # a class with fewer expected inferences may be absent by chance
# A gate waits for this many inferences of a class, which is a margin above the minimum.
_AWAITED_PER_CLASS = 12
_MAX_RARE = 0.25  # share of minority-class inferences that may be in classes too rare to judge
_MAX_RESET_COUNT = 255  # a device's reset counter saturates at this value
_MIN_UPDATED_DEVICES = 3  # with fewer updated devices, a class must change twice as much
_FEW_DEVICES = 5  # too few to show how devices vary
# Below these p-values a rollout waits for more evidence. A single chance crash or reset can exceed
# its limit, so those two signals have the stricter threshold.
_SUSPICIOUS = 0.1
_SUSPICIOUS_EVENTS = 0.02
# The p-value at which a permutation test confirms a t-test.
_PERMUTATION_LEVEL = 0.005
# The sizes of the two histograms that a device keeps.
CLASS_BINS = 16
_CONFIDENCE_BINS = 8
MEANINGS_WITHOUT_CLASSES = (Meaning.VALUES, Meaning.BOXES, Meaning.RECONSTRUCTION)
_MEANINGS_WITH_CONFIDENCE = (Meaning.PROBABILITIES, Meaning.LOGITS, Meaning.SCORE)
_ZERO_COUNTERS = Counters()

Mask = npt.NDArray[np.bool_]


class Snapshots(NamedTuple):
    """Three snapshots of one device's cumulative counters.

    `past` covers the former module, and is None if the device had none. `start` was taken when the
    comparison period began, and is None if the device began counting during that period. `latest`
    is the most recent snapshot. Its classes and its confidence count only `with_answers`. A
    `paired` device runs both modules, which says more about all but rare classes.
    """

    past: Counters | None
    start: Counters | None
    latest: Counters
    with_answers: bool = True
    paired: bool = False

    @property
    def meanings(self) -> set[Meaning | None]:
        """What the outputs of the former module and of the present one mean."""
        return {(self.past or _ZERO_COUNTERS).meaning, self.latest.meaning}


@dataclass(frozen=True)
class Regression:
    """By how much the new module is worse in one signal, in the unit of that signal's limit.

    `p` is the one-sided p-value, or None if there are too few devices for a test. `words` describes
    the difference to the user. `scores` holds the scores of the updated devices and of the
    controls. It is set where an outlier could mislead Student's t-test, so that a permutation test
    can confirm the result.
    """

    signal: Signal
    excess: float
    p: float | None
    words: str
    scores: tuple[Floats, Floats] | None = None

    def is_significant(self, level: float) -> bool:
        """Return whether the difference is significant at `level`; at level 0 it never is."""
        if self.p is None or self.p > level or not level:
            return False
        if self.scores is None or self.scores[0].min() > self.scores[1].max():
            return True  # the strongest result that a permutation test can give
        return significance.permutation_test_greater(*self.scores) <= _PERMUTATION_LEVEL

    @property
    def is_suspicious(self) -> bool:
        """Whether the difference is unlikely to be chance, or has too few devices for a test."""
        events = self.signal in (Signal.CRASHES, Signal.RESETS)
        return self.p is None or self.p < (_SUSPICIOUS_EVENTS if events else _SUSPICIOUS)


@dataclass(frozen=True, kw_only=True)
class _DeviceCounts:
    """The counts of several devices over some time. Each array has a row for each device."""

    inferences: Floats
    errors: Floats
    saturated: Floats
    resets: Floats
    crashes: Floats
    seconds: Floats
    classes: Floats
    confidence: Floats


def _counts_between(starts: Sequence[Counters | None], ends: Sequence[Counters]) -> _DeviceCounts:
    """Return each device's counts between two snapshots; an unknown duration is 0 seconds."""
    start_counters = [
        start or Counters(until=end.since) for start, end in zip(starts, ends, strict=True)
    ]

    def measure_growth(read: Callable[[Counters], float | Sequence[int]]) -> Floats:
        at_start = np.array([read(counters) for counters in start_counters], float)
        at_end = np.array([read(counters) for counters in ends], float)
        return np.asarray(np.maximum(at_end - at_start, 0))

    def measure_histogram(read: Callable[[Counters], Sequence[int]], bins: int) -> Floats:
        empty_bins = (0,) * bins
        growth = measure_growth(lambda counters: (*read(counters), *empty_bins)[:bins])
        return growth.reshape(len(ends), bins)  # also without devices

    has_unknown_start = [start.until == 0 for start in start_counters]
    return _DeviceCounts(
        inferences=measure_growth(lambda counters: counters.inferences),
        errors=measure_growth(lambda counters: counters.errors),
        saturated=measure_growth(lambda counters: counters.saturated),
        resets=measure_growth(lambda counters: counters.resets),
        crashes=measure_growth(lambda counters: counters.crashes),
        seconds=np.where(has_unknown_start, 0.0, measure_growth(lambda counters: counters.until)),
        classes=measure_histogram(lambda counters: counters.classes, CLASS_BINS),
        confidence=measure_histogram(lambda counters: counters.confidence, _CONFIDENCE_BINS),
    )


def _has_comparable_classes(device: Snapshots) -> bool:
    """Return whether the device's former module and its present one both count classes."""
    return device.with_answers and device.meanings.isdisjoint(MEANINGS_WITHOUT_CLASSES)


def _has_comparable_confidence(device: Snapshots) -> bool:
    """Return whether the device's former module and its present one both give a confidence."""
    return device.with_answers and device.meanings.issubset(_MEANINGS_WITH_CONFIDENCE)


class ControlGroupComparison:
    """Compares updated devices with control devices, which still run the former module.

    Controls that counted nothing in the period are ignored. If fewer than three remain, each
    updated device is compared only with its own past.
    """

    def __init__(
        self,
        updated: Sequence[Snapshots],
        controls: Sequence[Snapshots],
        expected: ExpectedChange | None = None,
        unsettled: Collection[int] = (),
    ) -> None:
        """Collect each device's counts from before the rollout, and from the compared period.

        Args:
            updated: The devices that run the new module.
            controls: The devices that still run the previous one. Those whose counts have not
                changed are left out, and all are if too few remain.
            expected: A change of the predicted classes that is intended, and so is not reported.
            unsettled: The classes that were too rare to judge by running both modules on the same
                inputs. Devices that run both are compared here only by the rates of these classes.
        """
        self._expected = expected
        self._unsettled = unsettled
        controls = [control for control in controls if control.latest != control.start]
        controls = controls if len(controls) >= MIN_CONTROL_DEVICES else []
        self.devices = len(updated)
        self.controls = len(controls)
        self._updated_snapshots = tuple(updated)
        # Every array below has a row for each device: first the updated ones, then the controls.
        devices = [*updated, *controls]

        def select(condition: Callable[[Snapshots], bool]) -> Mask:
            return np.array([condition(device) for device in devices], bool)

        self._is_updated: Mask = np.arange(len(devices)) < len(updated)
        self._has_past = select(lambda device: device.past is not None)
        self._past = _counts_between(
            [None] * len(devices), [device.past or _ZERO_COUNTERS for device in devices]
        )
        self._period = _counts_between(
            [device.start for device in devices], [device.latest for device in devices]
        )
        self.inferences = int(self._period.inferences[self._is_updated].sum())
        self.has_past = bool(self._has_past[self._is_updated].any())
        self._has_confidence = select(_has_comparable_confidence)
        self._has_classes = select(_has_comparable_classes)
        # A paired device compares its own answers, and counts here only for the unsettled classes.
        self._has_unpaired_classes = self._has_classes & ~select(lambda device: device.paired)

    @property
    def size(self) -> int:
        """The amount of evidence: the sum of updated devices, their inferences and their resets."""
        return self.devices + self.inferences + int(self._period.resets[self._is_updated].sum())

    def insufficient_data_reason(self, limits: Mapping[Signal, float]) -> str:
        """Return why there is too little data to compare the signals in `limits`, if that is so."""
        if self.inferences < MIN_INFERENCES:
            return f"its devices have run {self.inferences} of {MIN_INFERENCES} inferences"
        classifies = self._is_updated & self._has_unpaired_classes & self._has_past
        open_classes = np.ones(CLASS_BINS, bool)
        if self._unsettled and not classifies.any():
            classifies = self._is_updated & self._has_classes & self._has_past
            open_classes = np.isin(np.arange(CLASS_BINS), [*self._unsettled])
        if not (classifies.any() and limits.keys() & {Signal.CLASSES, Signal.RATES}):
            return ""
        past = self._past.classes[classifies].sum(0)
        period = self._period.classes[classifies].sum(0)
        if past.sum() < MIN_INFERENCES:
            return f"the former module ran only {past.sum():.0f} inferences on the same devices"
        # A module that detects nothing looks right until the rarer classes should have occurred.
        expected = past * period.sum() / past.sum()
        rarer = np.where(np.arange(CLASS_BINS) == past.argmax(), 0, past)
        unseen = (np.maximum(expected, period) < _AWAITED_PER_CLASS) & (past >= _AWAITED_PER_CLASS)
        unseen &= open_classes
        if Signal.RATES in limits and rarer[unseen].sum() > _MAX_RARE * rarer.sum():
            rare = int((rarer * unseen).argmax())
            return f"class {rare} is too rare to judge in {self.inferences:,} inferences"
        return ""

    def predicts_single_class(self) -> bool:
        """Return whether both modules nearly always predicted the same single class."""
        classifies = self._is_updated & self._has_unpaired_classes & self._has_past
        past = self._past.classes[classifies].sum(0)
        period = self._period.classes[classifies].sum(0)
        commonest = (past + period).argmax()
        return all(
            histogram.sum() - histogram[commonest] < _AWAITED_PER_CLASS
            for histogram in (past, period)
        )

    def differences(self, limits: Mapping[Signal, float], min_failed: int) -> Iterator[Regression]:
        """Yield a difference for each signal in `limits` that has enough data to be compared.

        Errors and crashes count only once `min_failed` devices have them.
        """
        measures = {
            Signal.ERRORS: lambda _: self._compare_errors(min_failed),
            Signal.CRASHES: lambda _: self._compare_crashes(min_failed),
            Signal.RESETS: lambda _: self._compare_resets(),
            Signal.TIME: lambda _: self._compare_inference_time(),
            Signal.SATURATED: self._compare_input_saturation,
            Signal.CLASSES: self._compare_class_histograms,
            Signal.RATES: self._compare_class_rates,
            Signal.CONFIDENCE: self._compare_confidence,
        }
        for signal, measure in measures.items():
            if signal in limits and self.devices and (regression := measure(limits[signal])):
                yield regression

    def _split_controls(self, scores: Floats, usable: Mask) -> tuple[Floats, Floats]:
        """Return the `usable` scores of updated devices, and those of controls if enough exist."""
        controls = scores[usable & ~self._is_updated]
        enough = len(controls) >= MIN_CONTROL_DEVICES
        return scores[usable & self._is_updated], controls if enough else controls[:0]

    def _rate_p_value(
        self, counts: tuple[Floats, Floats], exposures: tuple[Floats, Floats], usable: Mask
    ) -> float:
        """Return the p-value that events are more frequent under the new module than the former.

        `counts` and `exposures` (inferences or seconds) are pairs of per-device arrays: the past,
        then the comparison period. This Poisson test allows for the noise in small counts, but not
        for differences between devices.
        """
        (earlier, period) = counts
        (exposure_then, exposure_now) = exposures
        new = usable & self._is_updated
        control = usable & ~self._is_updated
        past = usable & self._has_past
        exposure = exposure_then[past].sum() + exposure_now[control].sum()
        if not exposure:
            return 0.0  # without a baseline, all events are attributed to the new module
        count = earlier[past].sum() + period[control].sum()
        return significance.poisson_test(
            period[new].sum(), exposure_now[new].sum(), count, exposure
        )

    def _per_device_p_value(self, scores: Floats, usable: Mask) -> float:
        """Return the p-value that updated devices score higher in general, not just one outlier.

        With no control and too few devices for a test, return 0 so `_rate_p_value` decides alone.
        """
        new, control = self._split_controls(scores, usable)
        if len(control):
            return significance.t_test_greater(new, control)
        return significance.p_value_above(new, 0) if len(new) >= _FEW_DEVICES else 0.0

    def _compare_errors(self, min_failed: int) -> Regression | None:
        """Return the rise in the share of failed inferences, less that of the controls."""
        past = self._past
        period = self._period
        usable = period.inferences > 0
        new = usable & self._is_updated
        if not new.any():
            return None
        # Here and below, an excess of 0 with a p-value of 1 means that nothing is worse.
        if period.errors[new].sum() < _MIN_ERRORS or (period.errors[new] > 0).sum() < min_failed:
            return Regression(Signal.ERRORS, 0, 1, "")
        before, after = (_safe_ratio(counts.errors, counts.inferences) for counts in (past, period))
        rate_before, rate_after = (
            _pooled_ratio(counts.errors, counts.inferences, new) for counts in (past, period)
        )
        of_controls = self._split_controls(after - before, usable)[1]
        rate_p_value = self._rate_p_value(
            (past.errors, period.errors), (past.inferences, period.inferences), usable
        )
        return Regression(
            Signal.ERRORS,
            rate_after - rate_before - _mean(of_controls),
            max(rate_p_value, self._per_device_p_value(after - before, usable)),
            f"{rate_after:.1%} of inferences fail, compared with {rate_before:.1%} before",
        )

    def _compare_crashes(self, min_failed: int) -> Regression:
        """Return the share of devices that crash over twice as often, less that of the controls."""
        past = self._past
        period = self._period
        # Where the times are not known, they are taken to be equally long.
        timed = (past.seconds > 0) & (period.seconds > 0)
        mean_seconds = _mean(period.seconds[timed]) or 1.0
        past_seconds = np.where(timed, past.seconds, mean_seconds)
        period_seconds = np.where(timed, period.seconds, mean_seconds)
        expected = past.crashes * period_seconds / past_seconds
        every = np.ones_like(timed)
        crashing, of_controls = self._split_controls(
            (period.crashes > 2 * expected).astype(float), every
        )
        if crashing.sum() < min_failed:
            return Regression(Signal.CRASHES, 0, 1, "")
        rate_p_value = self._rate_p_value(
            (past.crashes, period.crashes), (past_seconds, period_seconds), every
        )
        return Regression(
            Signal.CRASHES,
            _mean(crashing) - _mean(of_controls),
            max(
                rate_p_value, self._per_device_p_value(_log_ratio(period.crashes, expected), every)
            ),
            f"{crashing.sum():,.0f} of {len(crashing):,} devices crash",
        )

    def _compare_resets(self) -> Regression | None:
        """Return the share of devices that reset much more often, less that of the controls."""
        past = self._past
        period = self._period
        usable = (past.seconds > 0) & (period.seconds > 0) & (past.resets < _MAX_RESET_COUNT)
        # Add one reset, since a short history without any does not show that the rate is zero.
        expected = (past.resets + 1) * _safe_ratio(period.seconds, past.seconds)
        resets_more = period.resets >= 2 * expected + _MIN_RESETS
        resetting, of_controls = self._split_controls(resets_more.astype(float), usable)
        if not len(resetting):
            return None
        scores = _log_ratio(period.resets, expected)
        rate_p_value = self._rate_p_value(
            (past.resets, period.resets), (past.seconds, period.seconds), usable
        )
        return Regression(
            Signal.RESETS,
            _mean(resetting) - _mean(of_controls),
            max(rate_p_value, self._per_device_p_value(scores, usable)),
            f"{resetting.sum():,.0f} of {len(resetting):,} devices reset more often",
            self._split_controls(scores, usable) if len(of_controls) else None,
        )

    def _compare_inference_time(self) -> Regression | None:
        """Compare mean inference times. They hardly vary by chance, so no test is needed."""
        timed = [
            (device.past, device.latest)
            for device in self._updated_snapshots
            if device.past and device.past.mean_us and device.latest.mean_us
        ]
        sides = list(zip(*timed, strict=True))
        if (
            not timed
            or min(sum(counters.inferences for counters in side) for side in sides) < _MIN_TIMED
        ):
            return None
        old, new = (
            sum(counters.mean_us - counters.comparing_us for counters in side) / len(side)
            for side in sides
        )
        words = f"an inference takes {new / 1000:,.1f} ms, and took {old / 1000:,.1f} ms before"
        slower = new / max(old, 1) - 1 if new >= old + _MIN_SLOWDOWN_MICROSECONDS else 0.0
        return Regression(Signal.TIME, slower, 0.0, words)

    def _has_enough_inferences(self, then: Floats, now: Floats, usable: Mask) -> bool:
        new = usable & self._is_updated
        return bool(min(then[new].sum(), now[new].sum()) >= MIN_INFERENCES)

    def _compare_input_saturation(self, limit: float) -> Regression | None:
        """Return the rise in the share of saturated inputs, or None with too few inferences."""
        past = self._past
        period = self._period
        usable = (past.inferences > 0) & (period.inferences > 0)
        if not self._has_enough_inferences(past.inferences, period.inferences, usable):
            return None
        before, after = (
            _safe_ratio(counts.saturated, counts.inferences) for counts in (past, period)
        )
        rate_before, rate_after = (
            _mean(rates[usable & self._is_updated]) for rates in (before, after)
        )
        words = f"{rate_after:.0%} of inputs are saturated, compared with {rate_before:.0%} before"
        return _test_scores(
            Signal.SATURATED, *self._split_controls(after - before, usable), limit, words
        )

    def _bin_shares(self, then: Floats, now: Floats, usable: Mask) -> _Histograms | None:
        """Normalise each device's two histograms; return None with too few inferences."""
        count_then = then.sum(1)
        count_now = now.sum(1)
        usable = usable & (count_then > 0) & (count_now > 0)
        if not self._has_enough_inferences(count_then, count_now, usable):
            return None
        return _Histograms(
            then=_safe_ratio(then, count_then[:, None]),
            now=_safe_ratio(now, count_now[:, None]),
            count_then=count_then,
            count_now=count_now,
            usable=usable,
        )

    def _class_shares(self, usable: Mask) -> _Histograms | None:
        """Return the classes' shares, with the expected change applied to updated devices' past."""
        shares = self._bin_shares(self._past.classes, self._period.classes, usable)
        if shares is None:
            return None
        expected_shares = explain_shares(shares.then, shares.now, self._expected)
        return shares._replace(
            then=np.where(self._is_updated[:, None], expected_shares, shares.then)
        )

    def _compare_confidence(self, limit: float) -> Regression | None:
        """Return the fall in the mean confidence, which is estimated from the bins' middles."""
        shares = self._bin_shares(
            self._past.confidence, self._period.confidence, self._has_confidence
        )
        if shares is None:
            return None
        middles = (np.arange(_CONFIDENCE_BINS) + 0.5) / _CONFIDENCE_BINS
        before, after = shares.then @ middles, shares.now @ middles
        mean_before, mean_after = (
            _mean(confidences[shares.usable & self._is_updated]) for confidences in (before, after)
        )
        words = f"the mean confidence is {mean_after:.0%}, compared with {mean_before:.0%} before"
        return _test_scores(
            Signal.CONFIDENCE, *self._split_controls(before - after, shares.usable), limit, words
        )

    def _compare_class_histograms(self, limit: float) -> Regression | None:
        """Compare class histograms by their total variation distance, less the sampling noise."""
        shares = self._class_shares(self._has_unpaired_classes)
        if shares is None:
            return None
        then, now, count_then, count_now, usable = shares
        weight = _safe_ratio(count_then, count_then + count_now)[:, None]
        pooled = weight * then + (1 - weight) * now
        inverse_count_sum = _safe_ratio(count_then + count_now, count_then * count_now)[:, None]
        # The distance that two samples of one distribution would show, by a normal approximation.
        noise = np.sqrt(np.maximum(pooled * (1 - pooled), 0) * inverse_count_sum / (2 * np.pi)).sum(
            1
        )
        new, control = self._split_controls(abs(now - then).sum(1) / 2 - noise, usable)
        words = f"{_mean(new):.0%} of inferences have moved to another class"
        if len(control):
            words += f", and {max(_mean(control), 0):.0%} in the control"
        return _test_scores(
            Signal.CLASSES, new, control, limit if len(control) else 2 * limit, words
        )

    def _compare_class_rates(self, limit: float) -> Regression | None:
        """Return the most significant relative change in the rate of any one class.

        A relative change gives rare classes as much weight as common ones. The p-value is
        Bonferroni-corrected for the number of classes tested.
        """
        if limit >= 1:
            return None
        of_unpaired = self._class_shares(self._has_unpaired_classes)
        of_all = self._class_shares(self._has_classes) if self._unsettled else None
        class_changes = [
            self._compare_rate(number, shares, -math.log(1 - limit))
            for number in range(CLASS_BINS)
            if (shares := of_all if number in self._unsettled else of_unpaired)
        ]
        measured = [change for change in class_changes if change is not None]
        if not measured:
            return None
        # 1 - exp(-x) turns the logarithm of a ratio back into the share that a rate has lost.
        beyond = [change for change in measured if -math.expm1(-change.excess) > limit]
        worst = min(beyond or measured, key=lambda change: 1 if change.p is None else change.p)
        p = None if worst.p is None else min(1, worst.p * len(measured))
        return Regression(Signal.RATES, -math.expm1(-worst.excess), p, worst.words, worst.scores)

    def _compare_rate(self, number: int, shares: _Histograms, limit: float) -> Regression | None:
        """Measure how much the rate of the class `number` has changed, beyond the controls' change.

        `limit` and the result's `excess` are natural logarithms of a ratio of rates.
        """
        count = np.minimum(shares.count_then, shares.count_now)
        expected, control_expected = self._split_controls(
            shares.then[:, number] * count, shares.usable
        )
        observed, control_observed = self._split_controls(
            shares.now[:, number] * count, shares.usable
        )
        if (occurrences := max(expected.sum(), observed.sum())) < _MIN_INFERENCES_PER_CLASS:
            return None
        # If single devices see this class too rarely, pool several devices into each sample.
        group_size = math.ceil(_MIN_INFERENCES_PER_CLASS * len(observed) / occurrences - 1e-9)
        group_size = min(group_size, len(control_observed) // MIN_CONTROL_DEVICES or group_size)
        new = _log_ratio(_sum_runs(observed, group_size), _sum_runs(expected, group_size))
        control = _log_ratio(
            _sum_runs(control_observed, group_size), _sum_runs(control_expected, group_size)
        )
        control_change = float(np.median(control)) if len(control) else 0.0
        # Exchanged classes rise at some sites and fall at others, so the sign must not count.
        new = abs(new - control_change)
        control = abs(control - control_change)
        total = count[shares.usable & self._is_updated].sum()
        words = (
            f"the rate of class {number} has changed by a factor of {math.exp(_mean(new)):,.1f} on "
            f"a typical device (in all it has {observed.sum() / total:.1%} of inferences, and had "
            f"{expected.sum() / total:.1%})"
        )
        if not len(control):
            return _test_scores(Signal.RATES, new, control, 2 * limit, words)
        # The module's effect and the sites' own changes are independent, so their squares add up.
        effect = math.sqrt(max(_mean(new) ** 2 - _mean(control) ** 2, 0))
        if len(observed) < _MIN_UPDATED_DEVICES and effect <= 2 * limit:
            effect = 0.0  # one site often changes that much by itself
        return replace(_test_scores(Signal.RATES, new, control, limit, words), excess=effect)


class _Histograms(NamedTuple):
    """Normalised histograms, shaped (devices, bins), for the past and the comparison period.

    `count_then` and `count_now` are each device's totals before normalising. `usable` marks the
    devices that have both histograms.
    """

    then: Floats
    now: Floats
    count_then: Floats
    count_now: Floats
    usable: Mask


def explain_shares(then: Floats, now: Floats, expected: ExpectedChange | None) -> Floats:
    """Return the former shares of the classes, moved towards the new as far as is `expected`."""
    if expected is None:
        return then
    recall_ratios = np.array(expected.known)
    max_shares = np.where(recall_ratios > 0, then / np.maximum(recall_ratios, 1e-9), 1)
    return np.clip(now, then - np.array(expected.dropped), max_shares)


def _test_scores(
    signal: Signal, new: Floats, control: Floats, bound: float, words: str
) -> Regression:
    """Test whether the `new` scores exceed the control's or, without a control, `bound`.

    A score is a device's change from its own past, so with a control this is a difference in
    differences: mean(new) − mean(control), judged by a one-sided t-test.
    """
    if len(control):
        p = significance.t_test_greater(new, control)
        return Regression(signal, _mean(new) - _mean(control), p, words, (new, control))
    if _mean(new) <= bound:
        return Regression(signal, 0, 1, words)
    return Regression(
        signal, _mean(new), significance.p_value_above(new, bound) if len(new) > 1 else None, words
    )


def _safe_ratio(part: Floats, total: Floats) -> Floats:
    return np.asarray(part / np.where(total > 0, total, np.inf))


def _pooled_ratio(part: Floats, total: Floats, rows: Mask) -> float:
    return float(part[rows].sum() / max(total[rows].sum(), 1))


def _mean(values: Floats) -> float:
    return float(values.mean()) if len(values) else 0.0


def _log_ratio(observed: Floats, expected: Floats) -> Floats:
    """Return log(`observed` / `expected`), with 1 added to both so that 0 is allowed."""
    return np.asarray(np.log((observed + 1) / (expected + 1)))


def _sum_runs(values: Floats, unit: int) -> Floats:
    """Split `values` into consecutive groups of about `unit` items; return each group's sum."""
    count = len(values) // unit
    return np.bincount(np.arange(len(values)) * count // max(len(values), 1), values).astype(float)
