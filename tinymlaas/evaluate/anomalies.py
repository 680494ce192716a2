"""Measures a detector that gives one score for each sample: AUC, false alarms and recall."""

from __future__ import annotations

import sys
from collections.abc import Iterator

import numpy as np

from tinymlaas.contract.models.evaluation import Metric, MetricName
from tinymlaas.evaluate import intervals
from tinymlaas.evaluate.classes import paired_metric
from tinymlaas.evaluate.meanings import Array, batches

FALSE_ALARMS = 0.01
"""The share of normal samples whose score lies above the threshold."""
ANOMALY = "anomaly"


def anomaly_scores(reconstruction: Array, signal: Array) -> Array:
    """Return the mean squared difference between each sample and its reconstruction."""
    got, want = reconstruction.reshape(len(signal), -1), signal.reshape(len(signal), -1)
    scores = np.empty(len(signal))
    for rows in batches(want):
        scores[rows] = ((got[rows].astype(np.float64) - want[rows]) ** 2).mean(axis=1)
    return np.asarray(np.nan_to_num(scores, nan=sys.float_info.max))


def threshold_for_false_alarms(normal_scores: Array, false_alarms: float = FALSE_ALARMS) -> float:
    """Return the anomaly score threshold that gives the false alarm rate `false_alarms`."""
    return float(np.quantile(normal_scores, 1 - false_alarms))


def alarm_metrics(
    output: str, original: Array | None, module: Array, labels: Array | None, overlap: float
) -> Iterator[Metric]:
    """Yield the metrics of anomaly scores. Samples are normal if their label is 0, or missing.

    Both models are held to the original's threshold, which is the one that firmware would keep.
    """
    normal = np.ones(len(module), bool) if labels is None else labels == 0
    if not normal.any():
        return
    threshold = threshold_for_false_alarms((module if original is None else original)[normal])

    def alarms(name: MetricName, among: Array) -> Metric:
        before = None if original is None else original[among] > threshold
        return paired_metric(name, output, before, module[among] > threshold, overlap)

    yield alarms(MetricName.FALSE_ALARMS, normal).model_copy(update={"threshold": threshold})
    if not normal.all():
        yield alarms(MetricName.RECALL, ~normal).model_copy(update={"part": ANOMALY, "number": 1})
        yield auc_metric(output, original, module, ~normal, overlap)


def auc_metric(
    output: str, original: Array | None, module: Array, positive: Array, overlap: float
) -> Metric:
    """Return the ROC AUC of the scores; there must be both `positive` and negative samples."""
    after = intervals.delong_placements(module[~positive], module[positive])
    area = loss = None
    if original is not None:
        before = intervals.delong_placements(original[~positive], original[positive])
        area = intervals.auc(*before, overlap)
        loss = intervals.auc(before[0] - after[0], before[1] - after[1], overlap, least=-1.0)
    return Metric(
        name=MetricName.AUC,
        output=output,
        samples=len(module),
        original=area,
        module=intervals.auc(*after, overlap),
        loss=loss,
    )
