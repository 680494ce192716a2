"""Formats a model's quality metrics as sentences and table rows, for terminal and reports.

A metric has a figure for the compiled `module`, and one for the `original` model if the samples
have right answers. Its `loss` is how much worse the module is. Its `part` names one class or value,
and is None for the whole output.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from tinymlaas.contract.models.evaluation import (
    Evaluation,
    Interval,
    Meaning,
    Metric,
    MetricName,
    OutputMeaning,
    TaskName,
)
from tinymlaas.contract.models.left_out import format_left_out
from tinymlaas.data.evaluate.tasks import TASKS

_LISTED = 5  # the most names in one list
_MAX_NAME_CHARS = 40
_MEANINGS = {
    Meaning.PROBABILITIES: "the probabilities of classes",
    Meaning.LOGITS: "the logits of classes",
    Meaning.CLASS: "the number of a class",
    Meaning.SCORE: "a score",
    Meaning.VALUES: "values with their own units",
    Meaning.BOXES: "boxes beside scores",
    Meaning.RECONSTRUCTION: "a reconstruction of the input",
}
_UNCLEAR = {
    Meaning.LOGITS: ("logits or values, so both its classes and its error are checked", "logits"),
    Meaning.SCORE: ("scores or values, so its error is checked too", "multi-label"),
    Meaning.VALUES: ("values or logits, and its error is checked", "logits"),
}
"""What an output of an unclear task may be, and the `--meaning` for it besides ``values``."""


class MetricCells(NamedTuple):
    """One metric as the cells of a table. A cell is empty if there is no such figure."""

    metric: str
    original: str
    module: str
    samples: str


def percent(share: float) -> str:
    """Return a share in percent, with three significant digits."""
    return f"{format_number(100 * share)}%"


def format_value(name: MetricName, value: float) -> str:
    """Return a value of the metric `name`, with its unit."""
    if name is MetricName.FALSE_ACCEPTS:
        return f"{format_number(value)} per hour"
    if name is MetricName.MAE:
        return format_number(value)
    return f"{format_number(value)} s" if name is MetricName.DELAY else percent(value)


def format_number(value: float) -> str:
    """Return a number with three significant digits, or more if it has more before the point."""
    return f"{value:.3g}" if abs(value) < 999 else f"{value:,.0f}"


def time_text(seconds: float) -> str:
    """Return a length of time in seconds, minutes or hours."""
    if seconds < 120:
        return f"{seconds:.3g} s"
    return f"{seconds / 60:.3g} min" if seconds < 3600 else f"{format_number(seconds / 3600)} h"


def count_text(metric: Metric) -> str:
    """Return what a metric was measured on, such as "200 samples"."""
    if metric.name is MetricName.FALSE_ACCEPTS:
        return f"{time_text(metric.samples)} of background"
    return f"{metric.samples:,} {'events' if metric.name.of_events else 'samples'}"


def name_list(names: Sequence[str]) -> str:
    """Return the first few of `names`, quoted."""
    first_names = ", ".join(_quote(name) for name in names[:_LISTED])
    return f"{first_names} and more" if len(names) > _LISTED else first_names


def headline(findings: Sequence[str]) -> str:
    """Return the first of `findings`, which is the worst, and how many more there are."""
    other_count = len(findings) - 1
    return f"{findings[0]} (and {other_count:,} more)" if other_count else findings[0]


def describe_assumed_meanings(evaluation: Evaluation) -> str | None:
    """Return a line saying how model outputs were interpreted; None if nothing was assumed."""
    guessed_layouts = [
        f"the mAP of output {_quote(output.output)} rests on a guess of its layout, since "
        f"{output.layout_doubt}"
        for output in evaluation.outputs
        if output.layout_doubt
    ]
    return "; ".join(filter(None, (_describe_inferred(evaluation), *guessed_layouts[:1]))) or None


def _describe_inferred(evaluation: Evaluation) -> str | None:
    inferred = [output for output in evaluation.outputs if not output.stated]
    if not inferred:
        return None
    parts = [f"{_quote(output.output)} {_describe_output(output)}" for output in inferred[:_LISTED]]
    ellipsis = ", …" if len(inferred) > _LISTED else ""
    advice = "to change that, use --meaning"
    if unclear := next((output for output in inferred if output.unclear), None):
        advice = f"to settle it, use --meaning {_UNCLEAR[unclear.meaning][1]} or --meaning values"
    return f"output {', '.join(parts)}{ellipsis} ({advice})"


def _describe_output(output: OutputMeaning) -> str:
    if output.unclear:
        return f"may be {_UNCLEAR[output.meaning][0]}"
    if output.task is TaskName.BINARY and output.meaning is Meaning.LOGITS:
        return "is one logit, which is split at 0"
    template = TASKS[output.task].described if output.task else "{}"
    return f"is {template.format(_MEANINGS[output.meaning])}"


def describe_main_figures(evaluation: Evaluation) -> str:
    """Return the figures of tasks that have no accuracy, such as "mAP 42% on 500 samples"."""
    figures = (
        f"{metric.name.title_text} {format_value(metric.name, metric.module.value)}"
        for metric in evaluation.all_metrics
        if metric.part is None
        and (metric.name.of_task or metric.name is MetricName.AUC)
        and (metric.original or not metric.loss)  # otherwise the original is its truth
    )
    figure_list = ", ".join(figures)
    return figure_list and f"{figure_list} on {evaluation.samples:,} labelled samples"


def describe_gaps(evaluation: Evaluation | None) -> str:
    """Return the end of a figure's line: what it leaves out, and the classes without a sample."""
    if evaluation is None:
        return ""
    recalls = (metric for metric in evaluation.metrics if metric.name is MetricName.RECALL)
    absent = [metric.part for metric in recalls if metric.part and not metric.samples]
    lack = f"; the test has no sample of {name_list(absent)}" if absent else ""
    return format_left_out(evaluation.left_out) + (lack if evaluation.labelled else "")


def describe_error_change(evaluation: Evaluation | None) -> str:
    """Return how the MAE has changed, of the value for which it has grown most; empty without one.

    R² hides that if the original is good: from 99.94% to 99.92%, the error grows by a sixth.
    """
    if evaluation is None:
        return ""
    errors = [m for m in evaluation.task_metrics if m.name is MetricName.MAE and m.original]
    parts = [metric for metric in errors if metric.part is not None]
    if (worst := max(parts or errors, key=_growth, default=None)) is None or not worst.original:
        return ""
    old = worst.original.value
    new = worst.module.value
    growth = _growth(worst)
    change = f"{describe_metric(worst, evaluation)} {'falls' if new < old else 'rises'}"
    if format_number(old) == format_number(new):
        return f"{describe_metric(worst, evaluation)} stays at {format_number(new)}"
    # Nobody can picture "by 198,194%".
    amount = f"a factor of {format_number(1 + growth)}" if growth >= 1 else percent(abs(growth))
    by = f" by {amount}," if old else ""
    return f"{change}{by} from {format_number(old)} to {format_number(new)}"


def _growth(metric: Metric) -> float:
    """Return by what fraction the module's figure exceeds the original's."""
    old = metric.original.value if metric.original else 0.0
    return (metric.module.value - old) / max(old, 1e-30)


def describe_worst_class(evaluation: Evaluation | None) -> str:
    """Return the change of the class that has lost most; empty if none has lost anything."""
    kinds = (MetricName.RECALL, MetricName.F1, MetricName.IOU, MetricName.MAP)
    metrics = evaluation.all_metrics if evaluation else ()
    losses = [(m.loss.value, m) for m in metrics if m.name in kinds and m.part and m.loss]
    loss, worst = max(losses, key=lambda pair: pair[0], default=(0.0, None))
    return format_change(worst, evaluation) if worst and evaluation and loss > 0 else ""


def describe_alarms(evaluation: Evaluation | None) -> str:
    """Return the false alarms of a module alone, and the share of anomalies that it finds."""
    metrics = evaluation.metrics if evaluation else ()
    if (alarms := next((m for m in metrics if m.threshold is not None), None)) is None:
        return ""
    text = f"{format_share(alarms.module)} of {alarms.samples:,} normal samples"
    for metric in metrics:
        if (metric.name, metric.output) == (MetricName.RECALL, alarms.output):
            text += f", and {format_share(metric.module)} of {metric.samples:,} anomalies"
    return text


def describe_metric(metric: Metric, evaluation: Evaluation) -> str:
    """Return what a metric measures, such as "the recall of class 'fault'"."""
    return f"the {_metric_title(metric, evaluation)}"


def format_change(metric: Metric, evaluation: Evaluation) -> str:
    """Return a sentence on how the module differs from the original in one metric."""
    subject = describe_metric(metric, evaluation)
    now = percent(metric.module.value)
    if metric.noise is not None:
        noise = percent(metric.noise.value)
        return f"{subject} is {now} of its range, and {noise} of its usual variation"
    samples = "on 1 sample" if metric.samples == 1 else f"on {metric.samples:,} samples"
    if metric.original is None:
        return f"{subject} is {now} {samples}, judged by the original's answers"
    verb = "falls" if metric.module.value < metric.original.value else "rises"
    return f"{subject} {verb} from {percent(metric.original.value)} to {now} {samples}"


def metric_rows(evaluation: Evaluation) -> Iterator[MetricCells]:
    """Yield each metric with the original's figure beside the module's."""
    for metric in evaluation.all_metrics:
        if metric.samples:
            show = _format_amount if metric.name is MetricName.MAE else format_share
            title = _metric_title(metric, evaluation)
            if metric.threshold is not None:
                title += f" at a threshold of {metric.threshold:.4g}"
            if metric.name.of_events:
                yield MetricCells(title, "", _format_event_metric(metric), count_text(metric))
            else:
                yield MetricCells(
                    title,
                    original=show(metric.original),
                    module=show(metric.module),
                    samples=f"{metric.samples:,}",
                )


def _format_amount(amount: Interval | None) -> str:
    if amount is None:
        return ""
    value, low, high = map(format_number, (amount.value, amount.low, amount.high))
    return f"{value} ({low} to {high})"


def _format_event_metric(metric: Metric) -> str:
    value = format_value(metric.name, metric.module.value)
    interval = metric.module
    if metric.name is MetricName.FALSE_ACCEPTS:
        return f"{value} (at most {format_number(interval.high)})"
    if metric.name is MetricName.DELAY:
        return f"{value} ({format_number(interval.low)} to {format_number(interval.high)})"
    return format_share(interval)


def footnotes(evaluation: Evaluation) -> Iterator[str]:
    """Yield the footnotes for the table of a model's quality metrics."""
    if not evaluation.labelled and any(metric.loss for metric in evaluation.all_metrics):
        yield "Without labels, the original's answers count as right."
    if evaluation.left_out:
        yield f"Measured on {evaluation.samples:,} samples{format_left_out(evaluation.left_out)}."
    if evaluation.omitted:
        yield f"{evaluation.omitted:,} figures of better classes or values are left out."


def format_share(share: Interval | None) -> str:
    """Return a share in percent with its confidence interval; nothing for None."""
    if share is None:
        return ""
    return f"{percent(share.value)} ({percent(share.low)[:-1]} to {percent(share.high)[:-1]})"


def _metric_title(metric: Metric, evaluation: Evaluation) -> str:
    """Return a metric's name with its class or value, and with its output if there are several."""
    title = metric.name.title_text
    if metric.part is not None and metric.name in (MetricName.ERROR, MetricName.R2, MetricName.MAE):
        title += f" of value {metric.part}" if metric.part.isdecimal() else f" of the {metric.part}"
    elif metric.part is not None:
        title += f" of class {_quote(metric.part)}"
    elif metric.name is MetricName.ERROR and any(
        other.name is metric.name and other.output == metric.output and other.part
        for other in evaluation.metrics
    ):
        title += " of all values together"
    if len(evaluation.outputs) > 1:
        title += f" in output {_quote(metric.output)}"
    return title


def _quote(name: str) -> str:
    """Quote a user's text; `repr` escapes what could act on a terminal."""
    return repr(name if len(name) <= _MAX_NAME_CHARS else f"{name[:_MAX_NAME_CHARS]}…")
