"""Adds up the devices' comparisons of a new module with the former one, and judges the sums.

Both modules run on the same inputs, so any difference comes from the modules. But a few devices may
see untypical inputs, so the limits are wider when few devices have reported.

A *situation* is an independent input; consecutive inputs are alike, and count as few (see
`count_situations`). A *row* holds the means, variances and mean squared difference of both modules'
values, for every fourth element of the output. A difference is *proven* if chance cannot explain
it.
"""

from __future__ import annotations

import copy
import math
from collections.abc import Mapping, Sequence
from typing import NamedTuple

import numpy as np

from tinymlaas.contract.fleets.field import (
    LIMITS,
    AnswerComparison,
    ExpectedChange,
    Moments,
    Signal,
)
from tinymlaas.devices.differences import (
    FULL_WATCH_SECONDS,
    MIN_SITUATIONS,
    ComparisonFindings,
    ModuleDifference,
    compare_share,
    count_situations,
    is_spread_proven,
)
from tinymlaas.devices.tally import pool_moments

_MIN_GAINED = 0.04  # share of the sure answers that a class must win; `events` judges rarer ones
# This share of the devices, those with the largest values, is left out: their sensors may be
# broken.
_OUTLIER_SHARE = 0.1
# A site is the place where one device works. If its inputs hardly vary, the measured standard
# deviation of an output is too small. The true one is assumed to reach this share of the mean, or
# this number of quantisation steps. Two good models may vary apart there by twice that share of
# this hidden deviation.
_HIDDEN_SHARE = 0.1
_HIDDEN_STEPS = 32
_FEW_SITES = 3
# One input for each device shows no deviation. It is then taken to be this share of the mean.
_RESTING_SHARE = 0.5


class Yardstick(NamedTuple):
    """How to judge the difference between two modules' values, for one kind of output.

    The unit of a difference is the standard deviation of the former module's values.

    Attributes:
        share: The unit is at least this share of the mean.
        floor: The unit is at least this number.
        rank: Only the order of the values matters, so the limit doubles if they are correlated.
        steady: A device's inputs may hardly vary, so the measured deviation may be too small.
        factor: The standard deviation may grow or shrink by this factor.
        least_limit: The lowest limit for a difference, whatever the rollout asks for.
    """

    share: float
    floor: float = 0.0
    rank: bool = False
    steady: bool = False
    factor: float = 4.0
    least_limit: float = 1e-9


class AnswerPool:
    """Sums up what devices saw when they ran the new and the former module on the same inputs.

    Its methods test the sums against a rollout's limits. Each device is weighted by its number of
    independent inputs. Three arrays count, by class, the inputs on which the former module was
    confident: `former` by its answer, `new` by the new module's, and `kept` where the two agree.
    """

    def __init__(
        self,
        comparisons: Sequence[AnswerComparison],
        fleet: float,
        expected: ExpectedChange | None = None,
    ) -> None:
        """Combine `comparisons`. `fleet` is the total number of devices.

        `expected` is the change that labelled samples showed before the rollout.
        """
        # `_all` includes devices that have compared nothing; `_answering` has only those with
        # answers of the same size. `_situations` has the weight of each of the latter.
        self._all = comparisons
        self.expected = expected or ExpectedChange()
        self.inputs = sum(comparison.compared for comparison in comparisons)
        self.is_running = any(comparison.running for comparison in comparisons)
        self.elements = max(comparison.elements for comparison in comparisons)
        self._answering = [c for c in comparisons if c.compared and c.elements == self.elements]
        self._situations = [
            count_situations(c.compared, c.until - c.since) for c in self._answering
        ]
        self.situations = sum(self._situations)
        self._is_at_rest = all(comparison.compared == 1 for comparison in self._answering)
        # Three histograms of 16 classes each, and then the number of changed answers.
        counts = np.zeros(3 * 16 + 1)
        for device, situations in zip(self._answering, self._situations, strict=True):
            row = (*device.former_classes, *device.classes, *device.kept, device.changed)
            counts += np.multiply(row, situations / device.compared)
        (self.former, self.new, self.kept) = counts[:-1].reshape(3, 16)
        self._changed = counts[-1]
        # Devices sum element n of the output in row n modulo 4.
        self.values = [self._pool_row(row) for row in range(min(self.elements, 4))]
        # The coarsest quantisation step of the output, or 0 if the output is a float.
        self._step = max((comparison.step for comparison in self._answering), default=0.0)
        # One site may see mostly those inputs on which two good models differ. As with any sample
        # of a finite population, that doubt ends once the whole fleet has been seen.
        shares = (
            (comparison.until - comparison.since) / FULL_WATCH_SECONDS
            for comparison in self._answering
        )
        self._watched_devices = sum(min(max(share, 0), 1) for share in shares)
        self._unseen_margin = max(1 - self._watched_devices / fleet, 0) / max(
            len(self._answering), 1
        )

    def without_margin(self) -> AnswerPool:
        """Return a copy whose limits are not widened for the devices that have not reported."""
        pool = copy.copy(self)
        pool._unseen_margin = 0.0
        return pool

    def _pool_row(self, row: int, *, within_sites: bool = False) -> Moments:
        """Pool the devices' statistics of one row of the output, without the outliers.

        With `within_sites`, each device's means are subtracted first.
        """
        rows = [*zip((c.values[row] for c in self._answering), self._situations, strict=True)]
        rows.sort(
            key=lambda weighted_row: (
                weighted_row[0].former_variance + weighted_row[0].former_mean ** 2
            )
        )
        rows = rows[: len(rows) - int(_OUTLIER_SHARE * len(rows))]
        return pool_moments(
            [(_centre(moments) if within_sites else moments, n) for moments, n in rows]
        )

    def _widen(self, limit: float, explained: float = 0.0) -> float:
        """Return `limit` plus a safety margin, which is larger if few devices have reported.

        `explained` is the change that the user's samples predict. It is allowed too, with a larger
        margin, because one device may see far more of it than the average.
        """
        return limit * (1 + self._unseen_margin / 2) + explained * (
            1 + 2 * math.sqrt(self._unseen_margin)
        )

    def compare_failures(
        self, limits: Mapping[Signal, float], min_devices: int
    ) -> ComparisonFindings:
        """Report a defect if the new module fails on too many inputs that the former one answers.

        That takes a share above the limit for errors, three failures, and `min_devices` that have
        one.
        """
        failed = sum(comparison.failed for comparison in self._all)
        share = failed / max(failed + self.inputs, 1)
        # Three errors are enough without a statistical test, as in a device's trial period.
        enough = (
            failed >= 3 and sum(comparison.failed > 0 for comparison in self._all) >= min_devices
        )
        if not enough or share <= limits.get(Signal.ERRORS, 1):
            return ComparisonFindings()
        words = f"it fails on {share:.1%} of the inputs that the former one answers"
        return ComparisonFindings(
            differences=(ModuleDifference(Signal.ERRORS, words, proven=True, defect=True),)
        )

    def find_dead_output(self, *, has_classes: bool) -> tuple[ModuleDifference, ...]:
        """Return a defect if the new module's answer is constant while the former one's varies.

        A good classifier may also give one class for hours. So it counts as dead only after a full
        comparison, or if its float outputs do not change at all.
        """
        # 1e-7 of the mean is about the rounding error of a float32.
        is_constant = all(row.variance <= (1e-7 * row.mean) ** 2 for row in self.values)
        confident = self.former.sum()
        # The confident answers of the former module outside its commonest class.
        minority = confident - self.former.max()
        if has_classes and self._watched_devices < 1:
            is_dead = is_constant and not self._step and minority >= MIN_SITUATIONS
        elif has_classes:
            # Quantised probabilities saturate, as when a detector has lost its false alarms.
            is_stuck = is_constant and not (self._step and any(self.expected.dropped))
            min_minority = 0 if is_stuck else confident * LIMITS[Signal.CLASSES] / 2
            is_dead = np.count_nonzero(self.new) == 1 and minority >= max(
                min_minority, MIN_SITUATIONS
            )
        else:
            varied = any(math.sqrt(r.former_variance) > self._resolution(r) for r in self.values)
            is_dead = is_constant and varied and self.situations >= MIN_SITUATIONS
        if not is_dead:
            return ()
        words = f"it gives class {self.new.argmax()} to inputs that the former module tells apart"
        words = words if has_classes else self.describe_values(0)
        return (ModuleDifference(Signal.CLASSES, words, proven=True, defect=True),)

    def compare_classes(
        self, limits: Mapping[Signal, float], class_counts: Sequence[int]
    ) -> ComparisonFindings:
        """Find the ways in which the new module's predicted classes differ by more than `limits`.

        It checks the share of changed answers, among all inputs and among the confident ones, and
        how many inputs each class has lost or gained. If nearly all inputs had one class, the
        result says that evidence is missing. For a model that is seldom confident, that is decided
        from `class_counts`, the new module's class counts over all its inferences.
        """
        total = self.situations
        confident = self.former.sum()
        # The share of the inputs that each class gets rightly, and did not get before.
        repaired = self.new / max(confident, 1) * (1 - np.array(self.expected.known))
        differences: list[ModuleDifference] = []
        if (limit := limits.get(Signal.CLASSES)) is not None:
            words = f"{self._changed / total:.0%} of the same inputs get another class"
            explained = max(repaired.sum(), self.expected.changed)
            # First all inputs, then the confident ones, whose limit is half as large.
            for count, among, share in (
                (self._changed, total, limit),
                (confident - self.kept.sum(), confident, limit / 2),
            ):
                allowed = self._widen(share, explained)
                differences += compare_share(Signal.CLASSES, count, among, allowed, words)
        if (limit := limits.get(Signal.RATES, 1.0)) < 1:
            for number in range(len(self.former)):
                differences += self._compare_class(number, limit, repaired[number])
        signals = tuple(signal for signal in (Signal.CLASSES, Signal.RATES) if signal in limits)
        # A model that is hardly ever sure is judged by all its answers alone.
        is_often_confident = confident > total / 10
        counts = (
            np.sum([c.former_classes for c in self._answering], 0)
            if is_often_confident
            else class_counts
        )
        if signals and sum(counts) and sum(counts) - max(counts) < MIN_SITUATIONS:
            missing = f"nearly all of {self.inputs:,} inputs had one class"
            return ComparisonFindings(
                signals, tuple(differences), missing, needs_more=is_often_confident
            )
        return ComparisonFindings(signals, tuple(differences))

    def _compare_class(self, number: int, limit: float, repaired: float) -> list[ModuleDifference]:
        """Test whether the class `number` has lost or gained too many of the confident inputs.

        `repaired` is the share of the inputs that it is expected to gain, by labelled samples.
        """
        former_count, new_count, kept_count = (
            float(histogram[number]) for histogram in (self.former, self.new, self.kept)
        )
        confident = max(self.former.sum(), 1)
        of_confident = "of the inputs on which the former module was sure of"
        lost = (
            f"{1 - kept_count / max(former_count, 1e-9):.0%} {of_confident} "
            f"class {number} get another"
        )
        gained = (
            f"class {number} gets {(new_count - kept_count) / confident:.0%} {of_confident} another"
        )
        may_lose = self._widen(
            limit, self.expected.dropped[number] * confident / max(former_count, 1e-9)
        )
        may_gain = self._widen(
            max(_MIN_GAINED, former_count / confident * limit / (1 - limit)), repaired
        )
        return [
            *compare_share(Signal.RATES, former_count - kept_count, former_count, may_lose, lost),
            *compare_share(Signal.RATES, new_count - kept_count, confident, may_gain, gained),
        ]

    def compare_values(
        self, yardstick: Yardstick, limits: Mapping[Signal, float]
    ) -> ComparisonFindings:
        """Check whether the new module's output values differ too much from the former module's.

        It compares their standard deviations, and measures their difference in units of the former
        one. If the former module's values hardly varied, the result also asks for more inputs.
        """
        if (limit := limits.get(Signal.VALUES)) is None:
            return ComparisonFindings()
        limit = max(limit, yardstick.least_limit)
        rows = (self._compare_row(number, yardstick, limit) for number in range(len(self.values)))
        differences = tuple(filter(None, rows))
        least = max(yardstick.floor, self._step)
        if all(math.sqrt(row.former_variance) <= least for row in self.values):
            missing = f"the former module's output hardly varied over {self.inputs:,} inputs"
            return ComparisonFindings((Signal.VALUES,), differences, missing, needs_more=True)
        return ComparisonFindings((Signal.VALUES,), differences)

    def describe_scatter(self) -> str:
        """Describe an output on which the modules disagree by more than its usual variation.

        This is checked across the fleet, and also within each device. Returns "" if there is none.
        """
        for number, row in enumerate(self.values if not self.expected.values else ()):
            both = _centre(row), self._pool_row(number, within_sites=True)
            least = self._resolution(row) ** 2
            if any(
                moments.squared_difference > max(moments.former_variance, least) for moments in both
            ):
                return self.describe_values(number)
        return ""

    def _resolution(self, row: Moments) -> float:
        """Return the smallest difference of values that is more than rounding noise."""
        return max(2 * self._step, 1e-4 * abs(row.former_mean))

    def _compare_row(
        self, number: int, yardstick: Yardstick, limit: float
    ) -> ModuleDifference | None:
        """Return how one row of the output differs beyond `limit`, or None if it does not.

        It differs if the RMS distance of the two modules' values is too large. A smaller but
        noticeable distance suffices if the standard deviation has also changed too much.
        """
        row = self.values[number]
        resolution = self._resolution(self.values[number])
        resolution = max(resolution, yardstick.floor)
        unit = max(
            math.sqrt(row.former_variance), yardstick.share * abs(row.former_mean), resolution
        )
        if self._is_at_rest:
            least = _HIDDEN_STEPS * self._step or 1.0
            unit = max(unit, _RESTING_SHARE * abs(row.former_mean), least * yardstick.steady)
        if not unit:  # the former value is always 0, so nothing says what a large one is
            return None
        explained = 0.0
        factor = yardstick.factor
        # This runs once if the labelled samples have statistics of this row, and else never.
        for expected_row in self.expected.values[number : number + 1]:
            explained = math.sqrt(expected_row.squared_difference)
            factor *= _measure_stretch(expected_row, resolution)
        may_rank_alike = yardstick.rank and (self._is_at_rest or _ranks_alike(row))
        allowed = self._widen(limit * (2 if may_rank_alike else 1))
        explained_distance = self._widen(0, explained)
        noticeable = min(self._widen(limit), 1) / 2
        distance = math.sqrt(row.squared_difference)
        deviation_excess = _measure_stretch(row, resolution) / factor
        if distance <= allowed * unit + explained_distance and not (
            distance > noticeable * unit and deviation_excess > 1
        ):
            return None
        # The row differs. The rest decides whether that is proven, in a more cautious unit.
        hidden = self._estimate_hidden_spread(row) if yardstick.steady else 0.0
        # After a few situations, the true spread may be a good part of the mean.
        wider_unit = max(unit, abs(row.former_mean) / self.situations, 2 * _HIDDEN_SHARE * hidden)
        excess = _measure_distance(row, wider_unit + explained_distance / allowed, hidden) / allowed
        if _measure_distance(row, unit, hidden) > noticeable:
            excess = max(excess, deviation_excess)
        proven = self.inputs >= MIN_SITUATIONS and is_spread_proven(excess, self.situations)
        return ModuleDifference(Signal.VALUES, self.describe_values(number), proven)

    def _estimate_hidden_spread(self, row: Moments) -> float:
        """Return a floor for an output's standard deviation, which few devices may understate.

        It grows with the former module's mean in `row`, and shrinks as more devices report. With
        fewer than three devices, a float output is assumed to have a deviation of about 1.
        """
        sites = len(self._answering)
        least = _HIDDEN_STEPS * self._step or float(sites < _FEW_SITES)
        return max(_HIDDEN_SHARE * abs(row.former_mean), least) / math.sqrt(sites)

    def describe_values(self, number: int) -> str:
        """Describe both modules' mean and deviation of an output, and their difference.

        `number` selects the output's element. With over four elements, every fourth is pooled with
        it.
        """
        row = self.values[number]
        which = f" (element {number})" if self.elements > 1 else ""
        if self.elements > 4:
            which = f" (elements {number}, {number + 4}, ...)"
        new, former, difference = map(
            math.sqrt, (row.variance, row.former_variance, row.squared_difference)
        )
        return (
            f"on the same inputs its output{which} is {row.mean:.3g} ± {new:.2g}, and was "
            f"{row.former_mean:.3g} ± {former:.2g}; they typically differ by {difference:.2g}"
        )


def _centre(row: Moments) -> Moments:
    """Return the statistics that two modules' outputs would have with their means subtracted."""
    varying = row.squared_difference - (row.mean - row.former_mean) ** 2
    return row._replace(former_mean=0.0, mean=0.0, squared_difference=varying)


def _measure_stretch(row: Moments, least: float) -> float:
    """Return the ratio of two modules' standard deviations, the larger to the smaller.

    The result is 1 if neither exceeds `least`.
    """
    small, large = sorted(map(math.sqrt, (row.former_variance, row.variance)))
    return large / max(small, 1e-30) if large > least else 1.0


def _ranks_alike(row: Moments) -> bool:
    """Return whether the two modules' values have a correlation above one half."""
    return (
        # The first term is twice the covariance.
        row.variance + row.former_variance - _centre(row).squared_difference
        > math.sqrt(row.variance * row.former_variance)
        > 0
    )


def _measure_distance(row: Moments, unit: float, hidden: float) -> float:
    """Return the RMS difference between the two modules' values, in multiples of `unit`.

    A constant offset is divided by `hidden` instead, if that is larger: two good models show such
    an offset on a device whose inputs hardly vary.
    """
    offset = min(abs(row.mean - row.former_mean), math.sqrt(row.squared_difference))
    varying = math.sqrt(max(row.squared_difference - offset**2, 0))
    return math.hypot(varying / unit, offset / max(unit, hidden))
