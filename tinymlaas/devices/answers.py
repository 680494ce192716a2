"""Judges a new module's answers against the former module's on the same inputs.

Devices run both modules and send counts and sums, so the world cannot differ between the two. What
is left to chance is which inputs a few sites happen to see, so limits are wider for few devices and
few inferences. ADRs 0086 and 0098 have the reasons.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

import numpy as np

from tinymlaas.contract.fleets.field import AnswerComparison, Moments, Signal
from tinymlaas.contract.models.evaluation import Meaning, TaskName
from tinymlaas.devices.tally import pool_moments
from tinymlaas.evaluate.significance import correlation_test_less, poisson_test, variance_ratio_test
from tinymlaas.evaluate.tasks import TASKS, DeviceCheck

MIN_PAIRS = 32
"""The inputs that both modules must have answered before the new one is called no worse."""

_MAX_AWAITED_PAIRS = 256
# Inputs in quick succession show one situation, so a device's count only as this many, and one
# more for each such time.
_FIRST_SITUATIONS, _SITUATION_SECONDS = 3, 30.0
_FULL_WATCH_SECONDS = 43_200.0  # a site that was compared for so long has shown its inputs
_MIN_PAIRS_TO_HALT, _MIN_FAILED = 8, 3
_MIN_RARER = 8  # sure answers outside the commonest class, or a deaf module would look right
_SITUATIONS_OF_A_STEADY_SCORE, _SITUATIONS_OF_RARE_ALARMS = 15, 200
_MIN_CHANGED_SITUATIONS = 8  # two good models may differ for minutes on one odd input
_LEVEL = 0.005  # of each test
_LOOKS = 10  # values are tested anew at each report, in effect once for each doubling to 1,024
_MIN_GAINED = 0.04  # share of the sure answers that a class must win before that counts
_SPREAD_FACTOR, _GROSS_SPREAD_FACTOR, _GROSS_DISTANCE = 4.0, 10.0, 4.0
_SCORE_FACTOR, _MIN_SCORE = 30.0, 0.03
_NO_MEANING = "its {} differ, but its image has no --meaning"
_MIN_CORRELATION = 0.6
# However long a steady site is watched, the model's spread may be this share of the mean, or so
# many steps of a quantised output. Floats near zero give no such scale, so until several sites
# show one, they are taken to be standardised.
_HIDDEN_SHARE, _HIDDEN_STEPS, _STANDARD_SPREAD, _MIN_SITES_FOR_A_SCALE = 0.1, 32, 1.0, 3
_STEADY_SHARE = 0.2  # of that spread, by which two good models may vary apart on a steady site
_OUTLIERS = 0.1  # share of devices, those with the largest values, whose sensors may be broken


class _Yardstick(NamedTuple):
    """The least spread that differences are measured in: a `share` of the mean, or a `floor`.

    If the values only `rank` their inputs, a difference counts half while they agree on that.
    If a site may be `steady`, its values may show little of the model's spread.
    """

    share: float
    floor: float = 0.0
    rank: bool = False
    steady: bool = False


_YARDSTICKS = {
    DeviceCheck.VALUES: _Yardstick(0.02, steady=True),
    DeviceCheck.ANOMALY_SCORE: _Yardstick(0.5, rank=True),
    DeviceCheck.SCORES: _Yardstick(0.5, 0.05),
    DeviceCheck.RANGE: _Yardstick(0.25),
}
_VALUE_OR_ANOMALY_SCORE = _Yardstick(0.25, rank=True, steady=True)
_TASK_OF_MEANING = {
    Meaning.PROBABILITIES: TaskName.MULTI_CLASS,
    Meaning.LOGITS: TaskName.MULTI_CLASS,
    Meaning.CLASS: TaskName.MULTI_CLASS,
    Meaning.SCORE: TaskName.MULTI_LABEL,
    Meaning.VALUES: TaskName.REGRESSION,
    Meaning.BOXES: TaskName.DETECTION,
    Meaning.RECONSTRUCTION: TaskName.ANOMALY,
}


class Difference(NamedTuple):
    """A difference beyond its limit, in `words`; it is `proven` if chance cannot explain it."""

    signal: Signal
    words: str
    proven: bool


@dataclass(frozen=True)
class AnswerVerdict:
    """What the comparisons of `devices` on `inputs` show.

    `signals` were compared. `difference` is the worst that was found. Without one, `missing` says
    why the answers are not judged, if that is so. More inputs are `awaited` if they are on their
    way, and could change the verdict.
    """

    devices: int
    inputs: int
    signals: tuple[Signal, ...] = ()
    difference: Difference | None = None
    missing: str = ""
    awaited: bool = False


class _Findings(NamedTuple):
    signals: tuple[Signal, ...]
    differences: Sequence[Difference]
    missing: str = ""
    needs_more: bool = False


def judge_answers(
    comparisons: Sequence[AnswerComparison],
    task: TaskName | None,
    meaning: Meaning | None,
    limits: Mapping[Signal, float],
    min_failed: int = 1,
    *,
    fleet: float = math.inf,
    classes: Sequence[int] = (),
) -> AnswerVerdict | None:
    """Judge the devices' comparisons; return None if none of them has or will have any.

    `task` and `meaning` are those of the first output, as far as the image states them.
    Errors count only once `min_failed` devices have them. The rollout has `fleet` devices, and
    those that compare have counted the new module's `classes` over all its inferences.
    """
    useful = [each for each in comparisons if not each.is_fruitless]
    if not useful:
        return None
    pool = _Pool(useful, fleet, classes)
    found = _check_task(pool, task, meaning, limits)
    differences = [*pool.compare_failures(limits, min_failed), *found.differences]
    worst = max(differences, key=lambda each: each.proven, default=None)
    verdict = AnswerVerdict(len(useful), pool.inputs, found.signals, worst, found.missing)
    if not (found.signals or found.needs_more or worst):
        return verdict
    if pool.inputs < MIN_PAIRS:
        few = f"its devices have compared it on {pool.inputs} of {MIN_PAIRS} inputs"
        verdict = replace(verdict, missing=few)
    wanted = min(MIN_PAIRS * len(useful), _MAX_AWAITED_PAIRS)
    open_ended = bool(worst) or found.needs_more or pool.inputs < wanted
    return replace(verdict, awaited=open_ended and any(each.running for each in useful))


def _check_task(
    pool: _Pool, task: TaskName | None, meaning: Meaning | None, limits: Mapping[Signal, float]
) -> _Findings:
    if not pool.inputs:
        return _Findings((), (), needs_more=bool(limits.keys() & {Signal.CLASSES, Signal.VALUES}))
    is_one_score = meaning is Meaning.SCORE and pool.elements == 1
    if is_one_score and task in (None, TaskName.BINARY):
        return _check_single_score(pool, limits, may_be_anomaly_score=task is None)
    task = task or (_TASK_OF_MEANING.get(meaning) if meaning else None)
    if task is None:
        unknown = _check_logits_or_values if pool.elements > 1 else _check_value_or_anomaly_score
        return unknown(pool, limits)
    check = TASKS[task].on_device
    if check is DeviceCheck.CLASSES:
        return pool.compare_classes(limits)
    if check is DeviceCheck.RANGE:
        return _Findings((), pool.compare_ranges(limits), "only the range of boxes is compared")
    return pool.compare_values(_YARDSTICKS[check], limits)


def _check_single_score(
    pool: _Pool, limits: Mapping[Signal, float], *, may_be_anomaly_score: bool
) -> _Findings:
    """Check a number that may be the probability of a class, or an anomaly score."""
    (row,) = pool.values
    as_anomaly_score = pool.compare_values(_YARDSTICKS[DeviceCheck.ANOMALY_SCORE], limits)
    if not 0 <= row.former_mean <= 1 or row.former_variance > 0.25:  # no probability does that
        return as_anomaly_score
    classes = pool.compare_classes(limits)
    low, high = sorted((row.former_mean, abs(row.mean)))
    # Small probabilities differ by large factors between two good models.
    if classes.signals and as_anomaly_score.signals and high > max(_MIN_SCORE, _SCORE_FACTOR * low):
        # A few false alarms of one model make a high mean too, but with a still higher spread.
        is_steady = high**2 > max(row.former_variance, row.variance)
        needed = _SITUATIONS_OF_A_STEADY_SCORE if is_steady else _SITUATIONS_OF_RARE_ALARMS
        is_gone = pool.situations >= needed and pool.is_proven(high / (_SCORE_FACTOR * low + 1e-30))
        gone = Difference(Signal.VALUES, _describe_values(row, ""), is_gone)
        return classes._replace(differences=[*classes.differences, gone])
    if classes.missing and as_anomaly_score.signals and may_be_anomaly_score:
        if not (as_anomaly_score.differences or as_anomaly_score.missing):
            return as_anomaly_score._replace(differences=classes.differences, needs_more=True)
        advice = "; if it is an anomaly score, make its image with --meaning anomaly"
        return classes._replace(missing=classes.missing + advice)
    return classes


def _check_value_or_anomaly_score(pool: _Pool, limits: Mapping[Signal, float]) -> _Findings:
    """Check one number of unknown meaning, by limits between those of its two likely meanings."""
    found = pool.compare_values(_VALUE_OR_ANOMALY_SCORE, limits)
    if pool.compare_values(_YARDSTICKS[DeviceCheck.VALUES], limits).differences:
        return found._replace(missing=_NO_MEANING.format("values"), needs_more=True)
    return found


def _check_logits_or_values(pool: _Pool, limits: Mapping[Signal, float]) -> _Findings:
    """Check an output of unknown meaning: a difference counts if it would under either meaning."""
    both = (
        pool.compare_classes(limits),
        pool.compare_values(_YARDSTICKS[DeviceCheck.VALUES], limits),
    )
    classes, values = both
    if gross := pool.compare_ranges(limits):
        return _Findings(values.signals, gross)
    if classes.differences and values.differences:
        proven = all(any(one.proven for one in each.differences) for each in both)
        return _Findings(values.signals, [values.differences[0]._replace(proven=proven)])
    if classes.differences or values.differences:
        what = "classes" if classes.differences else "values"
        return _Findings((), (), _NO_MEANING.format(what))
    if not (classes.signals and values.signals):
        return _Findings((), ())
    if classes.missing:
        return values
    return values._replace(signals=(*classes.signals, *values.signals))


class _Pool:
    """The comparisons of several devices, each weighted by the situations that it has seen."""

    def __init__(
        self, comparisons: Sequence[AnswerComparison], fleet: float, classes: Sequence[int]
    ) -> None:
        self._all, self._classes = comparisons, classes
        self.inputs = sum(each.compared for each in comparisons)
        self.elements = max(each.elements for each in comparisons)
        self._answering = [c for c in comparisons if c.compared and c.elements == self.elements]
        self._situations = [*map(_count_situations, self._answering)]
        self.situations = sum(self._situations)
        self._weights = np.divide(self._situations, [each.compared for each in self._answering])
        # One site may see mostly those inputs on which two good models differ. As with any sample
        # of a finite population, that doubt ends once the whole fleet has been seen.
        seen = sum(min(_measure_seconds(c) / _FULL_WATCH_SECONDS, 1) for c in self._answering)
        self._site_margin = 1 + 0.5 * max(1 - seen / fleet, 0) / max(len(self._answering), 1)
        self.values = [self._pool_row(row) for row in range(min(self.elements, 4))]

    def is_proven(self, excess: float) -> bool:
        """Return whether chance cannot explain a ratio of spreads that is `excess` limits."""
        enough = self.inputs >= _MIN_PAIRS_TO_HALT
        return enough and variance_ratio_test(excess * excess, self.situations) < _LEVEL / _LOOKS

    def _pool_row(self, row: int) -> Moments:
        rows = [*zip((c.values[row] for c in self._answering), self._situations, strict=True)]
        rows.sort(key=lambda each: each[0].former_variance + each[0].former_mean ** 2)
        return pool_moments(rows[: len(rows) - int(_OUTLIERS * len(rows))])

    def compare_failures(
        self, limits: Mapping[Signal, float], min_devices: int
    ) -> Iterator[Difference]:
        """Yield a difference if the new module fails on inputs that the former one answers."""
        failed = sum(each.failed for each in self._all)
        enough = failed >= _MIN_FAILED and sum(c.failed > 0 for c in self._all) >= min_devices
        if Signal.ERRORS in limits and enough:
            total = failed + self.inputs
            words = f"it fails on {failed / total:.1%} of the inputs that the former one answers"
            if failed > limits[Signal.ERRORS] * total:
                yield Difference(Signal.ERRORS, words, proven=True)

    def compare_classes(self, limits: Mapping[Signal, float]) -> _Findings:
        """Compare the classes: of all inputs, and of those on which the former module is sure."""
        former, new, kept, (total, changed) = (
            self._weights @ np.array(rows, float)
            for rows in zip(
                *((c.former_classes, c.classes, c.kept, (c.compared, c.changed))
                  for c in self._answering),
                strict=True,
            )
        )  # fmt: skip
        sure, margin, found = former.sum(), self._site_margin, list[Difference]()
        if (limit := limits.get(Signal.CLASSES)) is not None:
            words = f"{changed / total:.0%} of the same inputs get another class"
            found += _test_share(Signal.CLASSES, changed, total, limit * margin, words)
            found += _test_share(Signal.CLASSES, sure - kept.sum(), sure, limit * margin / 2, words)
        if (limit := limits.get(Signal.RATES, 1.0)) < 1:
            for number, (had, has, same) in enumerate(zip(former, new, kept, strict=True)):
                where = f"of the inputs on which the former module was sure of class {number}"
                words = f"{1 - same / max(had, 1e-9):.0%} {where} get another"
                found += _test_share(Signal.RATES, had - same, had, limit * margin, words)
                allowed = max(_MIN_GAINED, had / max(sure, 1) * limit / (1 - limit)) * margin
                words = (
                    f"class {number} gets {(has - same) / max(sure, 1):.0%} of the inputs on which "
                    "the former module was sure of another"
                )
                found += _test_share(Signal.RATES, has - same, sure, allowed, words)
        signals = tuple(each for each in (Signal.CLASSES, Signal.RATES) if each in limits)
        # A model that is hardly ever sure is judged by all its answers alone.
        is_sure = sure > total / 10
        sure_classes = np.sum([each.former_classes for each in self._answering], axis=0)
        counts = sure_classes if is_sure else self._classes
        if signals and sum(counts) and sum(counts) - max(counts) < _MIN_RARER:
            missing = f"nearly all of {self.inputs:,} inputs had one class"
            return _Findings(signals, found, missing, needs_more=is_sure)
        return _Findings(signals, found)

    def compare_values(self, yardstick: _Yardstick, limits: Mapping[Signal, float]) -> _Findings:
        """Compare the values' spreads, and their difference in units of the former spread."""
        if (limit := limits.get(Signal.VALUES)) is None:
            return _Findings((), ())
        limit = max(limit, 1e-9) * self._site_margin
        found = self._find_value_differences(yardstick, limit, _SPREAD_FACTOR)
        least = max(yardstick.floor, self._step())
        if all(math.sqrt(row.former_variance) <= least for row in self.values):
            missing = f"the former module's output hardly varied over {self.inputs:,} inputs"
            return _Findings((Signal.VALUES,), found, missing, needs_more=True)
        return _Findings((Signal.VALUES,), found)

    def compare_ranges(self, limits: Mapping[Signal, float]) -> list[Difference]:
        """Return differences of values that are too large for any output of a retrained model."""
        if (limit := limits.get(Signal.VALUES)) is None:
            return []
        return self._find_value_differences(
            _YARDSTICKS[DeviceCheck.RANGE], max(limit, _GROSS_DISTANCE), _GROSS_SPREAD_FACTOR
        )

    def _step(self) -> float:
        return max(each.step for each in self._answering)

    def _find_value_differences(
        self, yardstick: _Yardstick, limit: float, factor: float
    ) -> list[Difference]:
        found = []
        for number, row in enumerate(self.values):
            spreads = math.sqrt(row.former_variance), math.sqrt(row.variance)
            least = max(yardstick.floor, 2 * self._step(), 1e-4 * abs(row.former_mean))
            unit = max(spreads[0], yardstick.share * abs(row.former_mean), least)
            if not unit:  # the former value is always 0, so nothing says what a large one is
                continue
            distance = math.sqrt(row.squared_difference) / unit
            stretch = max(spreads) / max(min(spreads), 1e-30) / factor * (max(spreads) > least)
            noticeable = min(limit, 1) / 2
            p_unlike = self._test_ranking(row) if yardstick.rank else 0.0
            allowed = limit * (2 if p_unlike > 0.5 else 1)
            if distance > allowed or (distance > noticeable and stretch > 1):
                hidden = self._estimate_hidden_spread(row) if yardstick.steady else 0.0
                # After a few situations, the true spread may be a good part of the mean.
                unseen = max(abs(row.former_mean) / self.situations, _STEADY_SHARE * hidden)
                certain = _measure_distance(row, max(unit, unseen), hidden) / limit
                certain /= 1 if p_unlike < _LEVEL else 2
                if _measure_distance(row, unit, hidden) > noticeable:
                    certain = max(certain, stretch)
                words = _describe_values(row, self._name_row(number))
                found.append(Difference(Signal.VALUES, words, self.is_proven(certain)))
        return found

    def _estimate_hidden_spread(self, row: Moments) -> float:
        """Return a spread that the model may have without its showing on so few sites."""
        sites = len(self._answering)
        of_floats = _STANDARD_SPREAD if sites < _MIN_SITES_FOR_A_SCALE else 0.0
        least = _HIDDEN_STEPS * self._step() or of_floats
        return max(_HIDDEN_SHARE * abs(row.former_mean), least) / math.sqrt(sites)

    def _test_ranking(self, row: Moments) -> float:
        """Return the p-value that the two modules do not rank their inputs alike."""
        varying = row.squared_difference - (row.mean - row.former_mean) ** 2
        covariance = (row.variance + row.former_variance - varying) / 2
        spreads = math.sqrt(row.variance * row.former_variance)
        correlation = covariance / spreads if spreads else -1.0  # a constant ranks nothing
        return correlation_test_less(correlation, _MIN_CORRELATION, self.situations)

    def _name_row(self, number: int) -> str:
        if self.elements > 4:
            return f" (elements {number}, {number + 4}, ...)"
        return f" (element {number})" if self.elements > 1 else ""


def _measure_distance(row: Moments, unit: float, hidden: float) -> float:
    """Return the typical difference in `unit`, but its constant part in at least `hidden`.

    On a steady site, two good models differ by a constant that is a share of their whole spread.
    """
    offset = min(abs(row.mean - row.former_mean), math.sqrt(row.squared_difference))
    varying = math.sqrt(max(row.squared_difference - offset**2, 0))
    return math.hypot(varying / unit, offset / max(unit, hidden))


def _measure_seconds(comparison: AnswerComparison) -> float:
    return max(comparison.until - comparison.since, 0)


def _count_situations(comparison: AnswerComparison) -> int:
    later = int(_measure_seconds(comparison) / _SITUATION_SECONDS)
    return min(comparison.compared, _FIRST_SITUATIONS + later)


def _describe_values(row: Moments, which: str) -> str:
    new, former, difference = map(
        math.sqrt, (row.variance, row.former_variance, row.squared_difference)
    )
    return (
        f"on the same inputs its output{which} is {row.mean:.3g} ± {new:.2g}, and was "
        f"{row.former_mean:.3g} ± {former:.2g}; they typically differ by {difference:.2g}"
    )


def _test_share(
    signal: Signal, count: float, total: float, limit: float, words: str
) -> Iterator[Difference]:
    """Yield a difference if `count` is more than the share `limit` of `total`."""
    count = min(count, total)  # a faulty device may send any numbers
    if count > limit * total + 1e-9:
        proven = poisson_test(count, limit, total - count, 1 - limit) < _LEVEL
        yield Difference(signal, words, proven and count >= _MIN_CHANGED_SITUATIONS)
