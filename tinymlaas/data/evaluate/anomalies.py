"""Measures a detector that gives one score for each sample: AUC, false alarms and recall.

The *original* is the user's model, and the *module* is what was compiled from it. The module's C
header may state an alarm threshold.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator, Sequence

import numpy as np

from tinymlaas.contract.models.evaluation import (
    Interval,
    Meaning,
    Metric,
    MetricName,
    OutputMeaning,
)
from tinymlaas.data.evaluate import intervals
from tinymlaas.data.evaluate.classes import paired_metric
from tinymlaas.data.evaluate.dependence import Dependence
from tinymlaas.data.evaluate.meanings import Array, Context, batches

FALSE_ALARMS = 0.01
"""The share of normal samples whose score lies above the threshold."""
ANOMALY = "anomaly"  # the name of the class whose recall is reported


def anomaly_scores(reconstruction: Array, signal: Array) -> Array:
    """Return the mean squared difference between each sample and its reconstruction."""
    actual = reconstruction.reshape(len(signal), -1)
    expected = signal.reshape(len(signal), -1)
    scores = np.empty(len(signal))
    for rows in batches(expected):
        scores[rows] = ((actual[rows].astype(np.float64) - expected[rows]) ** 2).mean(axis=1)
    return np.asarray(np.nan_to_num(scores, nan=sys.float_info.max))


def threshold_for_false_alarms(normal_scores: Array, false_alarms: float = FALSE_ALARMS) -> float:
    """Return the anomaly score threshold that gives the false alarm rate `false_alarms`."""
    return float(np.quantile(normal_scores, 1 - false_alarms))


def find_original_threshold(
    outputs: Sequence[Array], context: Context, meanings: Sequence[OutputMeaning]
) -> float | None:
    """Return the threshold that an autoencoder's `outputs` on calibration samples set.

    There is none unless labels or a stated meaning say that the samples are normal.
    """
    reconstructions = [
        position
        for position, output in enumerate(meanings)
        if output.meaning is Meaning.RECONSTRUCTION
    ]
    if len(reconstructions) != 1 or context.signal is None:
        return None
    if context.labels is None and not meanings[reconstructions[0]].stated:
        return None
    scores = anomaly_scores(outputs[reconstructions[0]], context.signal)
    normal = scores if context.labels is None else scores[context.labels == 0]
    return threshold_for_false_alarms(normal) if len(normal) else None


def alarm_metrics(
    output: str, original: Array | None, module: Array, context: Context
) -> Iterator[Metric]:
    """Yield the metrics of anomaly scores. Samples are normal if their label is 0, or missing.

    A module with a threshold in its header is held to that, and its recall is compared with the
    original's at as many false alarms. Otherwise both are held to the original's threshold, which
    is the one that firmware would keep.
    """
    normal = np.ones(len(module), bool) if context.labels is None else context.labels == 0
    header_threshold = context.header_threshold
    dependence = context.dependence

    def alarms(
        name: MetricName, rows: Array, of_original: float | None, of_module: float
    ) -> Metric:
        """Return the share of `rows` whose score exceeds each model's threshold, as a metric."""
        before = None if original is None or of_original is None else original[rows] > of_original
        row_dependence = dependence.select(np.flatnonzero(rows), len(rows))
        return paired_metric(name, output, before, module[rows] > of_module, row_dependence)

    # The thresholds that the two models are held to.
    of_original, of_module = context.original_threshold, header_threshold
    if normal.any():
        normal_scores = (module if original is None else original)[normal]
        of_original = (
            threshold_for_false_alarms(normal_scores) if of_original is None else of_original
        )
        if header_threshold is not None:
            alarms_at_header = alarms(MetricName.FALSE_ALARMS, normal, None, header_threshold)
            yield alarms_at_header.model_copy(update={"threshold": header_threshold})
        # Without anomalies, only the original's threshold shows that the scores have risen.
        if header_threshold is None or (original is not None and normal.all()):
            alarms_at_original = alarms(MetricName.FALSE_ALARMS, normal, of_original, of_original)
            yield alarms_at_original.model_copy(update={"threshold": of_original})
        else:
            # Give the original as many false alarms as the module, so that their recalls compare.
            of_original = threshold_for_false_alarms(normal_scores, alarms_at_header.module.value)
    if (
        not normal.all()
        and (of_module := of_original if of_module is None else of_module) is not None
    ):
        recall = alarms(MetricName.RECALL, ~normal, of_original, of_module)
        yield recall.model_copy(update={"part": ANOMALY, "number": 1})
        if normal.any():
            yield auc_metric(output, original, module, ~normal, dependence)


def auc_metric(
    output: str, original: Array | None, module: Array, positive: Array, dependence: Dependence
) -> Metric:
    """Return the ROC AUC of the scores; there must be both `positive` and negative samples."""
    class_dependences = [
        dependence.select(np.flatnonzero(x), len(x)) for x in (~positive, positive)
    ]

    def area(negatives: Array, positives: Array, least: float = 0.0) -> Interval:
        counts = (
            class_dependences[0].count_independent(negatives),
            class_dependences[1].count_independent(positives),
        )
        return intervals.auc(negatives, positives, counts, least)

    # DeLong's method: each sample gets the share of the other class that it is ranked correctly
    # against. Subtracting these sample by sample gives a paired interval for the loss.
    module_ranks = intervals.delong_placements(module[~positive], module[positive])
    original_auc = loss = None
    if original is not None:
        original_ranks = intervals.delong_placements(original[~positive], original[positive])
        original_auc = area(*original_ranks)
        loss = area(
            original_ranks[0] - module_ranks[0], original_ranks[1] - module_ranks[1], least=-1.0
        )
    return Metric(
        name=MetricName.AUC,
        output=output,
        samples=len(module),
        original=original_auc,
        module=area(*module_ranks),
        loss=loss,
    )
