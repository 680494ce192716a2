"""Describes the accuracy that quantising has cost: briefly, or with all metrics side by side."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from tinymlaas.contract.models.evaluation import Evaluation, MetricName
from tinymlaas.contract.results.quantisation import QuantisationReport
from tinymlaas.contract.results.report import MIXED
from tinymlaas.data.evaluate import text
from tinymlaas.data.evaluate.limits import overall_loss

_MAX_LISTED_LAYERS = 3


def loss_line(report: QuantisationReport) -> str:
    """Say in one line how much accuracy the quantised model has lost against the float model."""
    if not report.samples:
        return "not measured: add --calibration FILE with samples"
    evaluation = report.evaluation
    metric = overall_loss(evaluation) if evaluation else None
    if evaluation is None or metric is None or metric.loss is None:  # as in old records
        worst = max(report.errors, key=lambda error: error.max_error)
        return f"differs from the float model by up to {worst.max_error:.1%} of the output's range"
    loss = text.format_share(metric.loss)
    samples = _describe_samples(report, evaluation)
    if metric.name is MetricName.ACCURACY:
        if metric.loss.value <= 0:
            return describe_no_loss(samples, metric.loss.high)
        return f"accuracy lost: {loss} on {samples}"
    if metric.name.of_task:
        return lead_with_error(f"{metric.name.title_text} lost: {loss} on {samples}", evaluation)
    unit = " of its range" if metric.name is MetricName.ERROR else ""
    if metric.noise is not None:
        unit += f" and {text.percent(metric.noise.value)} of its standard deviation"
    return f"{text.describe_metric(metric, evaluation)} is {loss}{unit} on {samples}"


def lead_with_error(loss: str, evaluation: Evaluation | None) -> str:
    """Put the change of a regression's error before the line on its `loss`."""
    change = text.describe_error_change(evaluation)
    return f"{change}; {loss}" if change else loss


def worst_class_rows(evaluation: Evaluation | None) -> Iterator[tuple[str, str]]:
    """Yield a labelled line on the class that has lost most, if any has."""
    if change := text.describe_worst_class(evaluation):
        yield "worst", change


def describe_no_loss(samples: str, upper_bound: float) -> str:
    """Say that no accuracy was lost on `samples`, with the confidence interval's upper bound."""
    bound = f" (at most {upper_bound:.2%}, with 95% confidence)" if upper_bound > 0 else ""
    return f"no accuracy lost on {samples}{bound}"


def assumed_rows(evaluation: Evaluation | None) -> Iterator[tuple[str, str]]:
    """Yield a labelled line on what outputs were assumed to be, such as logits, if not stated."""
    if evaluation and (line := text.describe_assumed_meanings(evaluation)):
        yield "assumed", line


def describe_types(report: QuantisationReport) -> str:
    """Return the type that a quantised model computes in, or how many layers have each type."""
    if not report.layers:
        return report.activations.value
    counts = Counter(layer.dtype for layer in report.layers).most_common()
    shares = " and ".join(f"{dtype} in {count:,}" for dtype, count in counts)
    return f"{shares} of {len(report.layers):,} layers"


def mixed_rows(report: QuantisationReport) -> Iterator[tuple[str, str]]:
    """Yield a labelled line on the layers that mixed precision keeps in a wider type, if any."""
    if not (wider := [layer for layer in report.layers or () if layer.reason]):
        return
    names = ", ".join(f"{layer.operator} in {layer.dtype}" for layer in wider[:_MAX_LISTED_LAYERS])
    ellipsis = ", …" if len(wider) > _MAX_LISTED_LAYERS else ""
    count = f"{len(wider):,} of {len(report.layers or ()):,} layers"
    # Layers without an integer form stay wide without a trial, so no damage was measured for them.
    untried = next((layer for layer in wider if layer.always_float), None)
    verdict = "does not suit" if untried else "would damage"
    cause = f"; {untried.operator} stays in float since {untried.reason}" if untried else ""
    yield "mixed", f"{report.activations} {verdict} {count}: {names}{ellipsis}{cause}"


def layer_types(report: QuantisationReport) -> Iterator[str]:
    """Yield a line for each layer of a mixed-precision model, with its type and the reason."""
    for layer in report.layers or ():
        origin = f" ({layer.origin})" if layer.origin else ""
        reason = f": {layer.reason}" if layer.reason else ""
        yield f"  {layer.dtype:<9} {layer.operator}{origin}{reason}"


def comparison_lines(report: QuantisationReport) -> Iterator[str]:
    """Yield the lines of a table with each metric of the float model and of the quantised one."""
    if (evaluation := report.evaluation) is None:
        return
    heading = text.MetricCells(
        "", "float", MIXED if report.mixed else report.activations.value, "samples"
    )
    rows = [heading, *text.metric_rows(evaluation)]
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    yield f"evaluated   on {_describe_samples(report, evaluation)}, with 95% confidence intervals"
    if not evaluation.labelled:
        yield "            without labels, the float model's answers count as right"
    for row in rows:
        yield "  " + "  ".join(map(str.ljust, row, widths)).rstrip()
    if evaluation.omitted:
        yield f"  {evaluation.omitted:,} other figures are no worse, and are not shown"


def _describe_samples(report: QuantisationReport, evaluation: Evaluation) -> str:
    if evaluation.with_state:
        recording = "--data" if report.evaluated_on_data else "the calibration"
        return f"{evaluation.samples:,} calls of {recording}, with its own state fed back"
    samples = "sample" if evaluation.samples == 1 else "samples"
    if report.evaluated_on_data:
        return f"{evaluation.samples:,} {samples} of --data"
    return f"{evaluation.samples:,} calibration {samples}"
