"""Notices results that point to a mistake in the user's samples or labels, and not in the model.

A metric has a figure for the `original` model and one for the compiled `module`, each with a
confidence interval from `low` to `high`. It has a `part` if it is for one class only.
"""

from __future__ import annotations

from collections.abc import Iterator

from tinymlaas.contract.codes import Code
from tinymlaas.contract.models.evaluation import Evaluation, Interval, Meaning, Metric, MetricName
from tinymlaas.data.evaluate.text import describe_metric, format_value

_MIN_SAMPLES = 10
# A figure up to this multiple of the chance level counts as guessing.
_NEAR_CHANCE = 1.2
# The figure that guessing gives, for the metrics in which the number of classes plays no part.
_CHANCE = {MetricName.AUC: 0.5, MetricName.R2: 0.0, MetricName.MAP: 0.01}
# What the warning asks the user to check: `_ORDER`, unless `_CHECKS` has a text for the metric.
_ORDER = "the labels are numbered in the order of the model's classes"
_CHECKS = {
    MetricName.AUC: "label 0 is the normal class",
    MetricName.R2: "the true values have the unit that the model was trained on",
    MetricName.MAP: f"{_ORDER}, that the output has decoded boxes",
}


def warn_of_chance(evaluation: Evaluation | None) -> Iterator[str]:
    """Yield a warning if the original, or else the module, does no better than guessing."""
    if evaluation is None or not evaluation.labelled:
        return
    for metric, figure, _ in _find_at_chance(evaluation):
        yield Code.AT_CHANCE(
            metric=describe_metric(metric, evaluation),
            value=format_value(metric.name, figure.value),
            check=_CHECKS.get(metric.name, _ORDER),
        )
        return
    yield from _warn_of_wrong_split(evaluation)


def describe_chance_stop(evaluation: Evaluation) -> str | None:
    """Return a message that stops if the samples show the float model to be guessing.

    They are then probably scaled wrongly, and a quantised model would keep their range for good.
    """
    for metric, figure, chance in _find_at_chance(evaluation):
        # On few samples a fair model may seem to guess. The figure's own interval cannot tell: it
        # is wide for one constant answer to sorted classes. 1 / sqrt(n) bounds two standard errors.
        is_poor = figure.value + metric.samples**-0.5 < (1 + chance) / 2
        if metric.original is not None and is_poor:
            return Code.QUANTISED_AT_CHANCE(
                metric=describe_metric(metric, evaluation),
                value=format_value(metric.name, figure.value),
                check=_CHECKS.get(metric.name, _ORDER),
            )
    return None


def _find_at_chance(evaluation: Evaluation) -> Iterator[tuple[Metric, Interval, float]]:
    """Yield each metric that is no better than guessing, with its figure and that of guessing."""
    for metric in evaluation.all_metrics if evaluation.labelled else ():
        # A loss without an original's figure means that the original served as the truth.
        figure = metric.original or (None if metric.loss else metric.module)
        chance = _chance_level(metric, evaluation)
        if figure is None or chance is None or metric.samples < _MIN_SAMPLES:
            continue
        if figure.low <= chance and figure.value <= _NEAR_CHANCE * chance:
            yield metric, figure, chance


def _chance_level(metric: Metric, evaluation: Evaluation) -> float | None:
    """Return the figure that guessing would give for an overall metric; None if it is unknown."""
    if metric.part is not None:
        return None
    if metric.name not in (MetricName.ACCURACY, MetricName.IOU):
        return _CHANCE.get(metric.name)
    per_class_metric = MetricName.RECALL if metric.name is MetricName.ACCURACY else metric.name
    output_metrics = (figure for figure in evaluation.all_metrics if figure.output == metric.output)
    class_count = max(
        sum(
            figure.name is per_class_metric and figure.part is not None for figure in output_metrics
        ),
        2,
    )
    if metric.name is MetricName.IOU:  # guessing gives at most this; one class alone, less
        return 1 / (2 * class_count - 1) if class_count > 2 else None
    # `omitted` counts the per-class metrics that were dropped to keep the evaluation short.
    return 1 / (class_count + evaluation.omitted)


def _warn_of_wrong_split(evaluation: Evaluation) -> Iterator[str]:
    """Warn if one number ranks two classes well, but 0 as its threshold loses one of them."""
    for output in evaluation.outputs:
        output_metrics = [metric for metric in evaluation.metrics if metric.output == output.output]
        # For each of the two metrics, the lowest upper end among its confidence intervals.
        auc, recall = (
            min(
                ((m.original or m.module).high for m in output_metrics if m.name is name),
                default=None,
            )
            for name in (MetricName.AUC, MetricName.RECALL)
        )
        is_assumed_logit = output.meaning is Meaning.LOGITS and not output.stated
        if (
            is_assumed_logit
            and auc is not None
            and recall is not None
            and recall < 0.7
            and auc > 0.95
        ):
            yield Code.DOUBTFUL_LOGIT(output=output.output[:40])
