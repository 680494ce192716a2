"""Checks candidates' output quality against ``--limit``, and for damage by quantisation.

A ``--max-loss`` job is checked by what `scheduler.phases.compression` measures instead.

A report's *shortfalls* are the limits that it breaks, and its *doubts* are warnings. A chip with
its *own arithmetic* does not compute the same bits as the model that it was given.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

from tinymlaas.contract.codes import Code
from tinymlaas.contract.levels import find_stops
from tinymlaas.contract.models.evaluation import Evaluation, Interval, Metric, MetricName
from tinymlaas.contract.module.anomaly import AnomalyThreshold
from tinymlaas.contract.requests.race import Limits
from tinymlaas.contract.results.quantisation import QuantisationReport
from tinymlaas.contract.results.report import CandidateReport
from tinymlaas.data.evaluate.limits import (
    Findings,
    check_by_default,
    check_measured_losses,
    check_user_limits,
    describe_unproven_damage,
)
from tinymlaas.data.evaluate.mistakes import describe_chance_stop
from tinymlaas.data.evaluate.text import headline

# The metrics that compare a module's outputs with the original model's, and not with labels.
AGAINST_ORIGINAL = (MetricName.ERROR, MetricName.DISAGREEMENT, MetricName.COSINE)


@dataclass(frozen=True, slots=True)
class QualityChecks:
    """The quality limits for the candidates built from the original or the quantised model.

    `compared` is the evaluation of the job's quantised model against the original, if there is one.
    `warnings` are the quantiser's.
    """

    limits: Limits
    quantised: bool
    compared: Evaluation | None
    warnings: tuple[str, ...] = ()

    @staticmethod
    def from_limits(
        limits: Limits, quantisation: QuantisationReport | None, *, quantised: bool
    ) -> QualityChecks | None:
        """Return the quality checks for the original or quantised model, or None if none apply."""
        compared = quantisation.evaluation if quantisation else None
        if limits.loss is not None:
            # That job checks the other limits itself, but cannot see a loss on such samples.
            if quantised and compared and describe_chance_stop(compared):
                return QualityChecks(Limits(accept_loss=limits.accept_loss), quantised, compared)
            return None
        if not (limits.metrics or (quantised and compared)):
            return None
        return QualityChecks(
            limits, quantised, compared, quantisation.warnings if quantisation else ()
        )

    def before_samples(self) -> QualityChecks:
        """Return the checks without ``--limit``, which waits for a module's run on the samples."""
        return replace(self, limits=self.limits.model_copy(update={"metrics": None}))

    def apply_to_report(
        self, report: CandidateReport, evaluation: Evaluation | None
    ) -> CandidateReport:
        """Add broken quality limits and warnings to `report`, by its module's `evaluation`."""
        if evaluation is not None and report.own_arithmetic is not None:
            # These are against its compiler's model, and would hide what quantising has changed.
            evaluation = evaluation.with_metrics(
                [m for m in evaluation.all_metrics if m.name not in AGAINST_ORIGINAL]
            )
        findings = self.check_evaluation(evaluation, report.anomaly_threshold)
        facts = {"shortfalls": findings.broken or None, "doubts": findings.doubts or None}
        return report.model_copy(update=facts)

    def compare_with_float_module(
        self, report: CandidateReport, evaluation: Evaluation, original: Evaluation
    ) -> CandidateReport:
        """Recheck a quantised module's quality against the float module's on the same samples."""
        compared = _compare(original, evaluation)
        rechecked = replace(self, compared=compared).apply_to_report(report, evaluation)
        if report.shortfalls or rechecked.shortfalls or self.limits.accept_loss:
            # The recheck may reject a module, but neither clears nor rewords a rejection.
            return report if report.shortfalls or not rechecked.shortfalls else rechecked
        if suspicion := describe_unproven_damage(compared):
            if stops := find_stops([suspicion]):
                return report.model_copy(update={"shortfalls": stops})
            doubts = tuple(dict.fromkeys((*(report.doubts or ()), suspicion)))
            return report.model_copy(update={"doubts": doubts})
        return report

    def check_evaluation(
        self, evaluation: Evaluation | None, threshold: AnomalyThreshold | None
    ) -> Findings:
        """Check a module by its own `evaluation`, and by the `threshold` in its header."""
        user_limits = self.limits.metrics or ()
        compared = self.compared
        quantiser_evaluation = compared
        if not self.quantised:
            # The model as given is the original, from which a verified module does not differ.
            user_limits = tuple(
                limit for limit in user_limits if limit.name not in AGAINST_ORIGINAL
            )
            compared, quantiser_evaluation = None, compared and _original_metrics(compared)
        # An anomaly detector raises an alarm when its score exceeds `threshold`.
        if threshold is not None:
            # The quantiser's alarms are at another threshold than the one that the device will use.
            quantiser_evaluation = quantiser_evaluation and quantiser_evaluation.with_metrics(
                [
                    m
                    for m in quantiser_evaluation.all_metrics
                    if not _is_of_alarms(m, quantiser_evaluation)
                ]
            )
            # Without a run on samples, only the alarms on those that set the threshold are known.
            limits_alarms = any(limit.name is MetricName.FALSE_ALARMS for limit in user_limits)
            if evaluation is None and limits_alarms:
                return Findings(broken=(Code.THRESHOLD_NOT_TESTED(),), unmeasured=True)
        return check_by_default(
            compared,
            _merge(evaluation, quantiser_evaluation),
            user_limits,
            accept_loss=self.limits.accept_loss,
            warnings=self.warnings,
        )


def _is_of_alarms(metric: Metric, evaluation: Evaluation) -> bool:
    """Return whether a metric depends on an anomaly threshold."""
    outputs_with_threshold = (
        other_metric.output
        for other_metric in evaluation.metrics
        if other_metric.threshold is not None
    )
    return (
        metric.name in (MetricName.FALSE_ALARMS, MetricName.RECALL)
        and metric.output in outputs_with_threshold
    )


def check_own_arithmetic(report: CandidateReport, limits: Limits) -> CandidateReport:
    """Add to a report what its chip's own arithmetic has damaged, and the limits that it breaks."""
    arithmetic = report.own_arithmetic
    loss = arithmetic.loss if arithmetic else None
    if arithmetic is None or loss is None or loss.evaluation is None or limits.loss is not None:
        return report  # --max-loss replaces the default limits, and checks the others itself
    relative_limits = [limit for limit in limits.metrics or () if limit.name in AGAINST_ORIGINAL]
    findings = check_user_limits(loss.evaluation, relative_limits)
    broken = findings.broken
    doubts = findings.doubts
    if not limits.accept_loss:
        damage = check_measured_losses(loss.evaluation)
        doubts += damage.doubts
        has_quantised = arithmetic.calibration is not None
        if has_quantised and (at_chance := describe_chance_stop(loss.evaluation)):
            broken += (at_chance,)
        elif damage.broken:
            reason = f"the chip's arithmetic has damaged the model: {headline(damage.broken)}"
            broken += (f"{reason}; --accept-loss allows that",)
    shortfalls = tuple(dict.fromkeys((*(report.shortfalls or ()), *broken)))
    doubts = tuple(dict.fromkeys((*(report.doubts or ()), *doubts)))
    return report.model_copy(update={"shortfalls": shortfalls or None, "doubts": doubts or None})


def _merge(evaluation: Evaluation | None, other: Evaluation | None) -> Evaluation | None:
    """Return the metrics of the module's `evaluation`, plus those that only `other` has."""
    if evaluation is None or other is None:
        return evaluation or other
    # Without a threshold in its header, a module alone always has 1% of false alarms.
    outputs_with_threshold = {
        metric.output for metric in other.all_metrics if metric.threshold is not None
    }
    preferred_keys = {
        (metric.name, metric.output)
        for metric in other.all_metrics
        if metric.output in outputs_with_threshold
    }
    module_metrics = [
        metric
        for metric in evaluation.all_metrics
        if (metric.name, metric.output) not in preferred_keys
    ]
    measured = {(metric.name, metric.output) for metric in module_metrics}
    extra_metrics = (
        metric for metric in other.all_metrics if (metric.name, metric.output) not in measured
    )
    return evaluation.with_metrics((*module_metrics, *extra_metrics))


def _compare(original: Evaluation, evaluation: Evaluation) -> Evaluation:
    """Compare the original model's and a module's evaluations, which were made separately.

    Their predictions cannot be paired by sample, so a loss counts only as far as the confidence
    intervals are apart.
    """
    before = {
        (old_metric.name, old_metric.output, old_metric.part): old_metric.module
        for old_metric in original.all_metrics
    }
    metrics = []
    for metric in evaluation.all_metrics:
        if (old := before.get((metric.name, metric.output, metric.part))) is not None:
            # Order the two so that `good` - `bad` is positive if the module is the worse.
            good, bad = (
                (old, metric.module) if metric.name.higher_is_better else (metric.module, old)
            )
            loss = Interval(
                value=good.value - bad.value, low=good.low - bad.high, high=good.high - bad.low
            )
            metrics.append(metric.model_copy(update={"original": old, "loss": loss}))
    return evaluation.with_metrics(metrics)


def _original_metrics(compared: Evaluation) -> Evaluation:
    """Return the original model's metrics from a comparison; without labels they count as 100%."""
    perfect = Interval(value=1.0, low=1.0, high=1.0)

    # Put the original model's figure where the checks expect the module's.
    def turned(metric: Metric) -> Metric:
        return metric.model_copy(update={"module": metric.original or perfect, "original": None})

    absolute_metrics = (
        metric for metric in compared.all_metrics if metric.name not in AGAINST_ORIGINAL
    )
    return compared.with_metrics([*map(turned, absolute_metrics)])
