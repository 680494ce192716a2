"""Checks a model's quality metrics against the user's limits, or against default limits.

A *loss* is how much worse the compiled module is than the original model in a metric. *Damage* is
a loss above the default threshold that `tasks` gives. A *part* is one class or one predicted value.
*Truth* means the samples' right answers; without it, the original's answers stand in, and the
thresholds can be more generous. A numeric error also has a *noise*: the RMS error as a fraction of
the output's standard deviation. Each figure has a `value`, and a confidence interval from `low` to
`high`.

A loss above its threshold stops a model even if chance could explain it. A mean loss against the
truth counts however few the samples are. Otherwise at least two samples must be lost: three for one
class's recall, and eight for a precision or among more than 32 classes. Without truth, a smaller
mean loss gets a warning if its interval reaches the generous threshold, and lies wholly above the
one that would apply with truth.

An evaluation is inconclusive if a class could lose 15 points more than its limit unnoticed, but
only if the class looks lost or has under a fifth of the others' samples.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace

from tinymlaas.contract.codes import Code, CodeLevel, fields_of
from tinymlaas.contract.levels import find_stops, level_of
from tinymlaas.contract.models.evaluation import (
    Evaluation,
    Interval,
    Metric,
    MetricLimit,
    MetricName,
)
from tinymlaas.contract.text import respell
from tinymlaas.data.evaluate.mistakes import describe_chance_stop
from tinymlaas.data.evaluate.tasks import TASKS, damage_threshold
from tinymlaas.data.evaluate.text import (
    count_text,
    describe_metric,
    format_change,
    format_value,
    headline,
    name_list,
)

DAMAGING_NOISE = 0.25
"""A model is damaged if an output's error exceeds this fraction of its standard deviation."""
# However small `--max-loss` is, a value's error may reach this fraction of its standard deviation.
_LOST_NOISE = 0.5
# The multiple of `--max-loss` that these metrics of an anomaly detector may lose.
_ALARM_FACTORS = {
    MetricName.AUC: 2,
    MetricName.FALSE_ALARMS: 2,
}
_PART_FACTOR = 5
"""Each class or value may lose this multiple of `--max-loss`."""
# A class is rare if the others have, on average, over this many times its samples.
_RARE_CLASS_FACTOR = 5
# The data that each metric of an event detector needs, for the message if it was not measured.
_EVENTS_NEED = {
    MetricName.MISSES: "recordings with events",
    MetricName.FALSE_ACCEPTS: "recordings with background between or beside the events",
    MetricName.DELAY: "events that the detector finds",
}
_MIN_LIMIT = 0.01  # a smaller limit on the mean does not tighten those on the parts
_WITH_DATA = " with --data"
# A class is in doubt if the interval of its loss reaches this far beyond the allowed loss.
_MAX_HIDDEN_LOSS = 0.15
_ROUNDING = 1e-9  # a loss of 10 in 1,000 samples is 1%
# The fewest lost samples that make a loss count: overall without truth, in one class, and in one of
# many classes.
_MIN_LOST = 2
_MIN_LOST_OF_CLASS = 3
_MIN_LOST_OF_MANY = 8
# A loss is gross if it is so many times what is allowed, and amounts to so many samples.
_GROSS_FACTOR = 2
_MIN_GROSS_SAMPLES = 30
_EMPTY_EVALUATION = Evaluation(samples=0, labelled=False, outputs=(), metrics=())


@dataclass(frozen=True)
class Findings:
    """The result of checking quality limits, as one line of text for each finding.

    `broken` are the violated limits, and `doubts` the limits that have too few samples to decide.
    With `unmeasured`, a limit counts as broken because its metric was not measured.
    """

    broken: tuple[str, ...] = ()
    doubts: tuple[str, ...] = ()
    unmeasured: bool = False


def overall_loss(evaluation: Evaluation) -> Metric | None:
    """Return the metric whose loss ``--max-loss`` limits; None if there is no original.

    It is the metric of the task that the samples have the truth for, such as accuracy or mAP.
    Otherwise it is the worst of all outputs: their task's metric, or else their disagreement and
    the errors of all their values. An output whose task is unclear counts with all of these.
    """
    compared = [metric for metric in evaluation.all_metrics if metric.loss is not None]
    main = [metric for metric in main_metrics(evaluation) if metric.loss is not None]
    # The original has a figure of its own only if the samples have a truth.
    candidates = [metric for metric in main if metric.original is not None]
    if not candidates:
        outputs_with_clear_task = {
            output.output for output in evaluation.outputs if not output.unclear
        }
        outputs_judged_by_task = outputs_with_clear_task & {metric.output for metric in main}
        generic_metrics = (MetricName.DISAGREEMENT, MetricName.ERROR)
        candidates = main + [
            m
            for m in compared
            if m.name in generic_metrics and m.output not in outputs_judged_by_task
        ]
    return max(candidates, key=lambda metric: _loss_or_zero(metric).value, default=None)


def main_metrics(evaluation: Evaluation) -> list[Metric]:
    """Return the one figure of each output that says how well it does its task, if it has one."""
    task_metrics = {
        (output.output, TASKS[output.task].metric) for output in evaluation.outputs if output.task
    }
    return [
        metric
        for metric in evaluation.all_metrics
        if metric.part is None
        and (
            metric.name is MetricName.ACCURACY
            or (metric.name.of_task and (metric.output, metric.name) in task_metrics)
        )
    ]


def largest_error(evaluation: Evaluation) -> float:
    """Return the largest difference from the original, as a share of each value's own range."""
    return max((metric.largest or 0.0 for metric in evaluation.metrics), default=0.0)


def check_default_limits(evaluation: Evaluation, *, names_option: bool = True) -> Findings:
    """Return the metrics in which the module is significantly worse than default limits allow.

    With `names_option`, the doubts say that more samples are given with ``--data``.
    """
    return _check_losses(
        evaluation, damage_threshold, DAMAGING_NOISE, _WITH_DATA if names_option else ""
    )


def describe_unproven_damage(evaluation: Evaluation) -> str | None:
    """Return a message that stops if a measured loss is too large, even if that may be chance.

    A loss that only may be too large gets a warning.
    """
    if change := _describe_excess(evaluation):
        if evaluation.labelled:
            return Code.DOUBTFUL_LOSS(change=change)
        return Code.UNPROVEN_DAMAGE(change=change)
    worst = max(filter(_may_be_damage, evaluation.all_metrics), key=relative_damage, default=None)
    return None if worst is None else Code.POSSIBLE_LOSS(change=format_change(worst, evaluation))


def check_measured_losses(evaluation: Evaluation) -> Findings:
    """Return the findings of `check_default_limits`, and else a loss that is measured too large."""
    findings = check_default_limits(evaluation)
    change = None if findings.broken else _describe_excess(evaluation)
    return findings if change is None else replace(findings, broken=(change,))


def as_warning(message: str) -> str:
    """Return a quantiser's `message`; one that stops becomes a warning of the same loss."""
    if level_of(message) is not CodeLevel.STOPS:
        return message
    return Code.POSSIBLE_LOSS(change=fields_of(message).get("change", "its answers change"))


def warnings_beside_verdict(warnings: Iterable[str], *, allows_loss: bool) -> tuple[str, ...]:
    """Return a quantiser's `warnings` without those that stop, which are reasons instead.

    If the user `allows_loss`, they stop nothing, and remain as warnings.
    """
    if allows_loss:
        return tuple(map(as_warning, warnings))
    return tuple(warning for warning in warnings if level_of(warning) is not CodeLevel.STOPS)


def _describe_excess(evaluation: Evaluation) -> str | None:
    """Describe the worst measured loss that is above its threshold; a mean comes before a part."""
    metrics = [metric for metric in evaluation.all_metrics if _is_excess(metric, evaluation)]
    means = [metric for metric in metrics if metric.part is None]
    worst = max(means or metrics, key=relative_damage, default=None)
    return None if worst is None else format_change(worst, evaluation)


def relative_damage(metric: Metric) -> float:
    """Return a metric's measured loss as a share of the loss that counts as damage."""
    if metric.noise is not None:
        return metric.noise.value / DAMAGING_NOISE
    return _loss_or_zero(metric).value / damage_threshold(metric)


def _is_excess(metric: Metric, evaluation: Evaluation) -> bool:
    """Return whether a measured loss counts, proven or not; see the module's docstring."""
    if metric.noise is not None:
        return relative_damage(metric) > 1
    loss = _loss_or_zero(metric)
    threshold = damage_threshold(metric)
    if metric.part is not None:
        # One of many small classes always loses a sample or two, and gains some from the others.
        # Metrics are `omitted` only if there are many classes.
        is_noisy = evaluation.omitted or metric.name is MetricName.PRECISION
        min_lost = _MIN_LOST_OF_MANY if is_noisy else _MIN_LOST_OF_CLASS
        return loss.value > threshold and loss.value * metric.samples > min_lost - _ROUNDING
    # Without truth, a single changed answer is as often a gain as a loss.
    is_enough = metric.original is not None or loss.value * metric.samples > _MIN_LOST - _ROUNDING
    return is_enough and loss.value > threshold + _ROUNDING


def _may_be_damage(metric: Metric) -> bool:
    """Return whether a mean loss may reach its threshold, and would be damage with truth."""
    loss = _loss_or_zero(metric)
    return (
        metric.part is None
        and metric.noise is None
        and loss.high > damage_threshold(metric)
        and loss.low > damage_threshold(metric, with_truth=True)
    )


def rules_out_damage(evaluation: Evaluation) -> bool:
    """Return whether the truth of enough samples shows that no output is damaged in its task."""
    measured = {
        metric.output for metric in main_metrics(evaluation) if metric.original and metric.loss
    }
    return len(measured) == len(evaluation.outputs) and all(
        _loss_or_zero(metric).high <= damage_threshold(metric) for metric in evaluation.all_metrics
    )


def check_part_losses(evaluation: Evaluation, max_loss: float) -> Findings:
    """Return the classes, values and alarms that lose far more than `max_loss` allows on average.

    The average itself is not judged here: see `overall_loss`.
    """
    limit = max(max_loss, _MIN_LIMIT)

    def allowed(metric: Metric) -> float:
        if metric.part is not None and metric.name is not MetricName.ERROR:
            return _PART_FACTOR * limit
        return _ALARM_FACTORS.get(metric.name, float("inf")) * limit

    # The range of a normal distribution's samples is about six standard deviations.
    return _check_losses(evaluation, allowed, max(_LOST_NOISE, 6 * limit))


def check_user_limits(evaluation: Evaluation, limits: Sequence[MetricLimit]) -> Findings:
    """Check the module's metrics against the user's `limits`. An unmeasured metric fails.

    As with all limits, the measured value decides; an interval that crosses it is a doubt.
    """
    broken = list[str]()
    doubts = list[str]()
    unmeasured = False
    for limit in limits:
        if not (matching := _find_limited_metrics(limit, evaluation)):
            unmeasured = True
            same_name_metrics = [
                candidate for candidate in evaluation.all_metrics if candidate.name is limit.name
            ]
            broken.append(_not_measured_message(limit, same_name_metrics))
        is_minimum = limit.name.higher_is_better
        requirement = (
            f"{'at least' if is_minimum else 'at most'} {format_value(limit.name, limit.bound)}"
        )
        for metric in matching:
            subject = describe_metric(metric, evaluation)
            figure = metric.module
            # `sign` makes a violation positive, and `worst` is the interval's unfavourable end.
            sign, worst = (-1, figure.low) if is_minimum else (1, figure.high)
            value = format_value(limit.name, figure.value)
            if sign * (figure.value - limit.bound) > _ROUNDING:
                broken.append(f"{subject} is {value}, and must be {requirement}")
            elif sign * (worst - limit.bound) > _ROUNDING:
                doubts.append(
                    f"cannot tell whether {subject} is {requirement}: it is {value} "
                    f"on {count_text(metric)}, "
                    f"which cannot rule out {format_value(limit.name, worst)}"
                )
    return Findings(tuple(broken), tuple(doubts), unmeasured)


def is_measured(limit: MetricLimit, evaluation: Evaluation) -> bool:
    """Return whether an evaluation has a figure for this limit."""
    return bool(_find_limited_metrics(limit, evaluation))


def _find_limited_metrics(limit: MetricLimit, evaluation: Evaluation) -> list[Metric]:
    """Return the measured metrics to which `limit` applies."""
    same_name_metrics = [metric for metric in evaluation.all_metrics if metric.name is limit.name]
    matching = [
        metric for metric in _metrics_for_part(limit.part, same_name_metrics) if metric.samples
    ]
    if (limit.name.of_events or limit.name.of_task) and limit.part is None:
        matching = [metric for metric in matching if metric.part is None]  # all classes together
    if limit.name is MetricName.FALSE_ALARMS:  # at the header's threshold, if there is one
        matching = [metric for metric in matching if metric.loss is None] or matching
    return matching


def check_by_default(
    compared: Evaluation | None,
    figures: Evaluation | None,
    limits: Sequence[MetricLimit],
    *,
    accept_loss: bool = False,
    warnings: Iterable[str] = (),
) -> Findings:
    """Return the reasons to reject a model's quality when ``--max-loss`` was not given.

    Args:
        compared: Its evaluation against the original, which must pass `check_default_limits`,
            on samples on which the original beats chance. None if it is the original.
        figures: The evaluation that `limits` are for; None if nothing was measured.
        limits: The user's limits on single metrics.
        accept_loss: Whether the user accepts damage.
        warnings: Those of its quantiser, which has seen more samples than `compared` covers. They
            are reasons if they stop.
    """
    of_user_limits = check_user_limits(figures or _EMPTY_EVALUATION, limits)
    if compared is None or accept_loss:
        return of_user_limits
    default_findings = check_default_limits(compared)
    broken = list(of_user_limits.broken)
    if at_chance := describe_chance_stop(compared):  # a loss on such samples says nothing
        broken.append(at_chance)
    elif default_findings.broken:
        broken.append(
            f"quantising has damaged the model: {headline(default_findings.broken)}; "
            "--accept-loss allows that"
        )
    else:
        broken += find_stops(warnings)
    return Findings(
        tuple(broken),
        (*of_user_limits.doubts, *default_findings.doubts),
        of_user_limits.unmeasured,
    )


def _metrics_for_part(part: str | None, metrics: Sequence[Metric]) -> Sequence[Metric]:
    """Return the metrics of one class or channel, or all. An exact name is preferred."""
    if part is None:
        return metrics
    part = part and respell(part, (metric.part for metric in metrics if metric.part))
    exact = [metric for metric in metrics if metric.part == part]
    return exact or [metric for metric in metrics if metric.answers_to(part)]


def _not_measured_message(limit: MetricLimit, same: Sequence[Metric]) -> str:
    """Say why `limit` could not be checked; `same` are the metrics that have its name."""
    subject = limit.name if limit.part is None else f"{limit.name} of {limit.part!r}"
    if parts := [metric.part for metric in same if metric.part is not None and metric.samples]:
        return f"the {subject} was not measured; the samples have {name_list(parts)}"
    if limit.name.of_events:
        return f"the limit on {subject} cannot be checked: it needs {_EVENTS_NEED[limit.name]}"
    if limit.name in (MetricName.DISAGREEMENT, MetricName.ERROR):
        kind = "classes" if limit.name is MetricName.DISAGREEMENT else "values"
        return f"the {subject} was not measured: it needs an output of {kind}; see --meaning"
    return f"the {subject} was not measured: it needs labelled samples, or another --meaning"


def _loss_or_zero(metric: Metric) -> Interval:
    return metric.loss or Interval(value=0.0, low=0.0, high=0.0)


def _exceeds(loss: Interval | None, allowed: float, samples: int) -> bool:
    """Return whether a loss is measurably above what is `allowed`.

    A few recordings prove nothing about others, but a gross loss on them is bad enough.
    """
    if loss is None:
        return False
    is_gross = (
        loss.value > _GROSS_FACTOR * allowed and min(loss.value, 1) * samples >= _MIN_GROSS_SAMPLES
    )
    return loss.low > allowed or is_gross


def _certain_loss(metric: Metric) -> float:
    """Return the loss by which findings are ranked; a wide interval does not hide a gross one."""
    loss = metric.noise or _loss_or_zero(metric)
    is_many = loss.value * metric.samples >= _MIN_GROSS_SAMPLES
    return max(loss.low, loss.value / _GROSS_FACTOR) if is_many else loss.low


def _check_losses(
    evaluation: Evaluation,
    allowed: Callable[[Metric], float],
    noise: float,
    advice: str = _WITH_DATA,
) -> Findings:
    """Return the metrics whose loss exceeds what is `allowed`, the worst first, and any doubts.

    `noise` limits an error, as a fraction of the output's standard deviation. `advice` is the text
    with which a doubt says how to give more samples.
    """
    broken = [
        metric
        for metric in evaluation.all_metrics
        if _exceeds(metric.loss, allowed(metric), metric.samples)
        or _exceeds(metric.noise, noise, metric.samples)
        # Drift is one long error, so its interval stays wide however long the recording is.
        or (evaluation.with_state and metric.noise is not None and metric.noise.value > noise)
    ]
    broken.sort(key=_certain_loss, reverse=True)
    return Findings(
        tuple(format_change(metric, evaluation) for metric in broken),
        tuple(_warn_unsure(evaluation, allowed, broken, advice)),
    )


def _warn_unsure(
    evaluation: Evaluation,
    allowed: Callable[[Metric], float],
    broken: Sequence[Metric],
    advice: str,
) -> Iterator[str]:
    """Yield a doubt about the classes that look lost, or are too rare for a loss to show."""
    class_metrics = (MetricName.RECALL, MetricName.F1, MetricName.IOU, MetricName.MAP)
    classes = [
        metric for metric in evaluation.all_metrics if metric.name in class_metrics and metric.part
    ]
    total = sum(metric.samples for metric in classes)
    other_class_count = max(len(classes) - 1, 1)

    def matters(metric: Metric) -> bool:
        rare = _RARE_CLASS_FACTOR * metric.samples < (total - metric.samples) / other_class_count
        return rare or _loss_or_zero(metric).value > allowed(metric)

    doubted = (
        metric
        for metric in classes
        if _loss_or_zero(metric).high > allowed(metric) + _MAX_HIDDEN_LOSS and matters(metric)
    )
    # Name each class once, and not at all if it has broken a limit already.
    broken_classes = {(metric.output, metric.part) for metric in broken}
    by_class = {(metric.output, metric.part): metric for metric in doubted}
    unsure = [metric for key, metric in by_class.items() if key not in broken_classes]
    if not unsure:
        return
    unsure.sort(key=lambda metric: _loss_or_zero(metric).value, reverse=True)
    worst = unsure[0]
    names = name_list([metric.part or "" for metric in unsure])
    subject = f"class {names} is" if len(unsure) == 1 else f"classes {names} are"
    if _loss_or_zero(worst).value > allowed(worst):
        reason = format_change(worst, evaluation)
    else:
        max_samples = max(metric.samples for metric in unsure)
        count = f"{max_samples:,} sample" if max_samples == 1 else f"{max_samples:,} samples"
        too_few = f"it has only {count}" if len(unsure) == 1 else f"each has at most {count}"
        none = f"{'it has' if len(unsure) == 1 else 'they have'} no samples"
        reason = too_few if max_samples else none
    yield Code.TOO_FEW_SAMPLES(what=subject, why=reason, how=advice)
