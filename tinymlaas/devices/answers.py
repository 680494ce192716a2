"""Judges a new module's answers against the former module's on the same inputs, by their task.

Classes differ if 25% of the inputs get another class, or half as many of those on which the former
module was 75% sure. Rates differ if a class loses 45% of such inputs, or grows by the same factor
(1.8) and by 4% of all.

Values differ if the typical difference is 60% of the former values' spread, or the spread changes
by a factor of 4. Two anomaly scores may differ twice as much if they are correlated. One score from
0 to 1 is judged as a class, and also differs if its mean changes by a factor of 30 and is above
0.03. An output of unknown meaning must differ both as classes and as values.

A class counts as constant only after 12 hours of devices in all, unless its floats never move.

The *pool* sums the devices' comparisons. Its *situations* are the inputs that count as independent.
A *site* is where one device works. An output is *dead* if it has become constant.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

from tinymlaas.contract.fleets.field import AnswerComparison, ExpectedChange, Signal
from tinymlaas.contract.models.evaluation import Meaning, TaskName
from tinymlaas.data.evaluate.tasks import TASKS, DeviceCheck
from tinymlaas.devices.answer_pool import AnswerPool, Yardstick
from tinymlaas.devices.differences import (
    MIN_SITUATIONS,
    ComparisonFindings,
    ModuleDifference,
    is_spread_proven,
)

MIN_PAIRS = 32
"""The inputs that both modules must have answered before the new one is called no worse."""

_SCORE_FACTOR = 30.0  # small probabilities differ by large factors between two good models
_NO_MEANING = "its {} differ, but its image has no --meaning"
_YARDSTICKS = {
    DeviceCheck.VALUES: Yardstick(0.02, steady=True),
    DeviceCheck.ANOMALY_SCORE: Yardstick(0.5, rank=True),
    DeviceCheck.SCORES: Yardstick(0.5, 0.05),
    DeviceCheck.RANGE: Yardstick(0.25, factor=10.0, least_limit=4.0),
}
_VALUE_OR_ANOMALY_SCORE = Yardstick(0.25, rank=True, steady=True)
_TASK_OF_MEANING = {
    Meaning.PROBABILITIES: TaskName.MULTI_CLASS,
    Meaning.LOGITS: TaskName.MULTI_CLASS,
    Meaning.CLASS: TaskName.MULTI_CLASS,
    Meaning.SCORE: TaskName.MULTI_LABEL,
    Meaning.VALUES: TaskName.REGRESSION,
    Meaning.BOXES: TaskName.DETECTION,
    Meaning.RECONSTRUCTION: TaskName.ANOMALY,
}

Limits = Mapping[Signal, float]


@dataclass(frozen=True)
class AnswerVerdict:
    """What the comparisons of `devices` show, which are in the `pool`.

    `signals` were compared. `difference` is the worst that was found. Without one, `missing` says
    why the answers are not judged, if that is so. More inputs are `awaited` if they are on their
    way, and could change the verdict. The answers `may_differ` if their classes do, but it is not
    known that they are classes.
    """

    devices: int
    pool: AnswerPool
    signals: tuple[Signal, ...] = ()
    difference: ModuleDifference | None = None
    missing: str = ""
    awaited: bool = False
    may_differ: bool = False


def judge_answers(
    comparisons: Sequence[AnswerComparison],
    task: TaskName | None,
    meaning: Meaning | None,
    limits: Limits,
    min_failed: int = 1,
    *,
    fleet: float = math.inf,
    classes: Sequence[int] = (),
    expected: ExpectedChange | None = None,
    stops_if_dead: bool = False,
) -> AnswerVerdict | None:
    """Judge the devices' comparisons; return None if none of them has or will have any.

    `task` and `meaning` are those of the first output, as far as the image states them.
    Errors count only once `min_failed` devices have them. The rollout has `fleet` devices, and
    those that compare have counted the new module's `classes` over all its inferences. Labelled
    samples have shown the `expected` change. With `stops_if_dead`, a constant output is a
    difference whatever the `limits`.
    """
    useful = [comparison for comparison in comparisons if not comparison.is_fruitless]
    if not useful:
        return None
    pool = AnswerPool(useful, fleet, expected)
    findings = ComparisonFindings(needs_more=bool(limits.keys() & {Signal.CLASSES, Signal.VALUES}))
    dead: tuple[ModuleDifference, ...] = ()
    if pool.inputs:
        findings = _check_task(pool, task, meaning, limits, classes)
        has_classes = _has_classes(pool, task, meaning)
        # A classifier that has predicted two classes in any of its inferences is not dead.
        if stops_if_dead and not (has_classes and sum(map(bool, classes)) > 1):
            dead = pool.find_dead_output(has_classes=has_classes)
    failures = pool.compare_failures(limits, min_failed).differences
    worst = max(
        (*failures, *dead, *findings.differences),
        key=lambda difference: difference.proven,
        default=None,
    )
    verdict = AnswerVerdict(len(useful), pool, findings.signals, worst, findings.missing)
    if findings.may_differ:
        return replace(verdict, may_differ=True, awaited=pool.is_running)
    # Nothing was compared, so more inputs can matter only for finding a dead output.
    if not (findings.signals or findings.needs_more or worst):
        return replace(
            verdict, awaited=stops_if_dead and pool.is_running and pool.situations < MIN_SITUATIONS
        )
    if pool.inputs < MIN_PAIRS:
        few = f"its devices have compared it on {pool.inputs} of {MIN_PAIRS} inputs"
        verdict = replace(verdict, missing=few)
    elif not (worst or findings.missing):
        # The margins for few sites and for retrained scores keep a module from being blamed. But it
        # is called no worse only if it also passes without them.
        without_margin = _check_task(
            pool.without_margin(), task, meaning, limits, classes
        ).differences
        words = pool.describe_scatter() if findings.signals == (Signal.VALUES,) else ""
        if words := without_margin[0].words if without_margin else words:
            verdict = replace(
                verdict, missing=f"{words}, but the devices' surroundings may explain that"
            )
    min_inputs = MIN_PAIRS * min(len(useful), MIN_SITUATIONS)
    open_ended = bool(worst) or findings.needs_more or pool.inputs < min_inputs
    return replace(verdict, awaited=open_ended and pool.is_running)


def describe_difference(
    pool: AnswerPool, task: TaskName | None, meaning: Meaning | None, limits: Limits
) -> str:
    """Say how the pool's answers exceed the `limits`, proven or not; empty if they do not."""
    findings = _check_task(pool, task, meaning, limits, ())
    if findings.differences:
        return findings.differences[0].words
    return findings.missing if findings.may_differ else ""


def _has_classes(pool: AnswerPool, task: TaskName | None, meaning: Meaning | None) -> bool:
    """Return whether the output is judged by the classes that it predicts."""
    if meaning is Meaning.SCORE and pool.elements == 1 and task is None:
        return _may_be_probability(pool)
    task = task or (_TASK_OF_MEANING.get(meaning) if meaning else None)
    return task is not None and TASKS[task].on_device is DeviceCheck.CLASSES


def _may_be_probability(pool: AnswerPool) -> bool:
    # The variance of numbers from 0 to 1 is at most 0.25.
    return 0 <= pool.values[0].former_mean <= 1 and pool.values[0].former_variance <= 0.25


def _check_task(
    pool: AnswerPool,
    task: TaskName | None,
    meaning: Meaning | None,
    limits: Limits,
    class_counts: Sequence[int],
) -> ComparisonFindings:
    """Compare the answers in the way that suits the output's task, or else its meaning."""
    classes = pool.compare_classes(limits, class_counts)
    is_one_score = meaning is Meaning.SCORE and pool.elements == 1
    if is_one_score and task in (None, TaskName.BINARY):
        return _check_single_score(pool, limits, classes, may_be_anomaly_score=task is None)
    task = task or (_TASK_OF_MEANING.get(meaning) if meaning else None)
    if task is None and pool.elements > 1:
        return _check_logits_or_values(pool, limits, classes)
    if task is None:
        return _check_value_or_anomaly_score(pool, limits)
    check = TASKS[task].on_device
    if check is DeviceCheck.CLASSES:
        return classes
    value_findings = pool.compare_values(_YARDSTICKS[check], limits)
    if check is DeviceCheck.RANGE:
        return ComparisonFindings(
            (), value_findings.differences, "only the range of boxes is compared"
        )
    return value_findings


def _check_single_score(
    pool: AnswerPool, limits: Limits, classes: ComparisonFindings, *, may_be_anomaly_score: bool
) -> ComparisonFindings:
    """Check a number that may be the probability of a class, or an anomaly score."""
    as_anomaly_score = pool.compare_values(_YARDSTICKS[DeviceCheck.ANOMALY_SCORE], limits)
    if not _may_be_probability(pool):
        return as_anomaly_score
    (row,) = pool.values
    (low, _), (high, variance) = sorted(
        ((row.former_mean, row.former_variance), (abs(row.mean), row.variance))
    )
    # The ratio of the higher mean to the lower, in multiples of the allowed factor.
    excess = high / (_SCORE_FACTOR * max(low, _SCORE_FACTOR**-2))
    if classes.signals and as_anomaly_score.signals and excess > 1 and not pool.expected.values:
        # A few false alarms make a high mean too. Only the situations that carry the mean count.
        # This is their effective number: the squared sum of the scores over the sum of squares.
        carrying = pool.situations * high**2 / (high**2 + variance)
        is_proven = carrying >= MIN_SITUATIONS and is_spread_proven(excess, pool.situations)
        mean_change = ModuleDifference(Signal.VALUES, pool.describe_values(0), is_proven)
        return replace(classes, differences=(*classes.differences, mean_change))
    if classes.missing and as_anomaly_score.signals and may_be_anomaly_score:
        if not (as_anomaly_score.differences or as_anomaly_score.missing):
            return replace(as_anomaly_score, differences=classes.differences, needs_more=True)
        advice = "; if it is an anomaly score, make its image with --meaning anomaly"
        return replace(classes, missing=classes.missing + advice)
    return classes


def _check_value_or_anomaly_score(pool: AnswerPool, limits: Limits) -> ComparisonFindings:
    """Check one number of unknown meaning, by limits between those of its two likely meanings."""
    findings = pool.compare_values(_VALUE_OR_ANOMALY_SCORE, limits)
    if pool.compare_values(_YARDSTICKS[DeviceCheck.VALUES], limits).differences:
        return replace(findings, missing=_NO_MEANING.format("values"), needs_more=True)
    return findings


def _check_logits_or_values(
    pool: AnswerPool, limits: Limits, classes: ComparisonFindings
) -> ComparisonFindings:
    """Check an output of unknown meaning: a difference counts if it would under either meaning."""
    values = pool.compare_values(_YARDSTICKS[DeviceCheck.VALUES], limits)
    if gross := pool.compare_values(_YARDSTICKS[DeviceCheck.RANGE], limits).differences:
        return ComparisonFindings(values.signals, gross)
    if classes.differences and values.differences:
        proven = all(
            any(difference.proven for difference in findings.differences)
            for findings in (classes, values)
        )
        return ComparisonFindings(values.signals, (values.differences[0]._replace(proven=proven),))
    if classes.differences or values.differences:
        # Values alone hold no gate: the logits of two good classifiers often differ.
        return ComparisonFindings(
            missing=_NO_MEANING.format("classes" if classes.differences else "values"),
            may_differ=bool(classes.differences),
        )
    if not (classes.signals and values.signals):
        return ComparisonFindings()
    if classes.missing:
        return values
    return replace(values, signals=(*classes.signals, *values.signals))
