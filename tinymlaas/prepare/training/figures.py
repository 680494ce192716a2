"""Measures a trained model's quality on held-out data, with confidence intervals.

The intervals take into account that windows from the same person or recording are alike. A
`Dependence` describes that, by the windows' groups and overlap. The metric functions can compare a
module with an original model. There is none here, so they get None, and `.module` is the figure.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import numpy as np

from tinymlaas.contract.models.evaluation import Interval, MetricName
from tinymlaas.contract.module.training_report import MAX_FALSE_ALARMS
from tinymlaas.data.evaluate import intervals
from tinymlaas.data.evaluate.anomalies import auc_metric
from tinymlaas.data.evaluate.classes import paired_metric
from tinymlaas.data.evaluate.dependence import Dependence
from tinymlaas.data.evaluate.regression import regression_figures
from tinymlaas.data.samples import Windows
from tinymlaas.models.arrays import Array
from tinymlaas.prepare.training.detectors import THRESHOLD
from tinymlaas.prepare.training.windows import balance_weights


def _share(hits: Array, rows: Array, dependence: Dependence) -> Interval | None:
    """Return the share of `hits` among the windows that `rows` marks; None if it marks none."""
    if not rows.any():
        return None
    row_dependence = dependence.select(np.flatnonzero(rows), len(rows))
    return paired_metric(MetricName.RECALL, "", None, hits[rows], row_dependence).module


def balanced_accuracy(right: Array, labels: Array, dependence: Dependence) -> Interval:
    """Return the mean of the classes' recalls, with its confidence interval.

    Rare classes and correlated errors widen the interval. `right` marks the samples that were
    classified correctly.
    """
    weights = balance_weights(labels)
    effective_size = len(right) ** 2 / float(weights @ weights)  # Kish's effective size
    # A class with one group shows no variance between groups. That between classes is used instead.
    groups = np.zeros(len(labels), int) if dependence.groups is None else dependence.groups
    class_group_pairs = np.unique(np.stack([labels, groups]), axis=1)
    recalls = np.bincount(labels, right) / np.maximum(np.bincount(labels), 1)
    # Not a weighted sum: its rounding residue would count as an error that all windows share.
    mean_recall = float(recalls[np.unique(labels)].mean())
    expected = np.where(np.bincount(class_group_pairs[0]) > 1, recalls, mean_recall)[labels]
    # The design effect is the factor by which correlated errors raise the variance of the mean.
    effective_size /= dependence.design_effect(weights * (right - expected))
    effective_size = max(effective_size, 1.0)
    return intervals.wilson(mean_recall * effective_size, effective_size)


def join_tests(tests: Sequence[tuple[Array, Windows]]) -> tuple[Array, Windows]:
    """Merge the test results of all cross-validation folds into one set of outputs and windows.

    They are sorted so that the windows of each person, machine or recording stay together.

    The readings are left out, since each fold has chosen its own length of window.
    """
    if len(tests) == 1:
        return tests[0]
    outputs, windows = zip(*tests, strict=True)
    order = np.argsort(
        np.concatenate([fold_windows.groups for fold_windows in windows]), kind="stable"
    )
    names = ["labels", "groups", "recordings", "is_test", "is_mixed"]
    names += [] if windows[0].values is None else ["values"]
    joined = {name: np.concatenate([getattr(x, name) for x in windows])[order] for name in names}
    overlap = max(fold_windows.overlap for fold_windows in windows)
    empty = np.zeros((len(order), 0, 0))
    return np.concatenate(outputs)[order], Windows(x=empty, overlap=overlap, **joined)


def _measure_regression(outputs: Array, values: Array, test: Windows) -> dict[str, Any]:
    """Return R², the mean absolute error, and that error for always answering the median."""
    folds = Dependence(test.groups, test.overlap).assign_folds(len(values))
    by_name = {
        metric.name: metric.module
        for figures in regression_figures(values[:, None], None, outputs, folds)
        for metric in figures.metrics("", len(values), test.overlap)
    }
    r2 = by_name.get(MetricName.R2)  # there is none if the test's values are all the same
    return {
        "r2": r2,
        "mae": by_name[MetricName.MAE],
        "median_mae": float(np.abs(values - np.median(values)).mean()),
        "learnt": r2 is not None and r2.low > 0,
    }


def measure_model(outputs: Array, test: Windows) -> dict[str, Any]:
    """Score a model's `outputs` on the `test` windows; return the fields of a `TrainingReport`.

    A classifier gets accuracies, an anomaly detector false alarms and AUC, and a regression MAE and
    R². The field ``learnt`` says whether the model is better than guessing.
    """
    sizes = {"test_windows": len(outputs), "test_groups": len(np.unique(test.groups))}
    if test.values is not None:
        return sizes | _measure_regression(outputs, test.values, test)
    labels = test.labels
    is_detector = outputs.shape[1] == 1
    answers = (outputs[:, 0] >= THRESHOLD).astype(int) if is_detector else outputs.argmax(axis=1)
    class_count = max(outputs.shape[1], 2)
    right = answers == labels
    dependence = Dependence.of(test.groups, test.overlap, labels)
    confusion = np.bincount(labels * class_count + answers, minlength=class_count**2).reshape(
        class_count, class_count
    )
    fields: dict[str, Any] = {
        **sizes,
        "recalls": tuple(
            _share(right, labels == label, dependence) for label in range(class_count)
        ),
        "confusion": tuple(map(tuple, confusion.tolist())),
    }
    tested_classes = len(np.unique(labels))
    if is_detector:
        alarms = _share(~right, labels == 0, dependence)
        # Without anomalies, only its silence on normal windows can be judged.
        if tested_classes == 1:
            quiet = alarms is not None and alarms.value < MAX_FALSE_ALARMS
            return fields | {"false_alarms": alarms, "learnt": quiet}
        auc = auc_metric("", None, outputs[:, 0], labels == 1, dependence).module
        return fields | {"false_alarms": alarms, "auc": auc, "learnt": auc.low > 0.5}
    balanced = balanced_accuracy(right, labels, dependence)
    return fields | {
        "accuracy": _share(right, np.ones(len(right), bool), dependence),
        "balanced_accuracy": balanced,
        "commonest_accuracy": float(confusion.sum(axis=1).max() / len(labels)),
        "learnt": balanced.low > 1 / max(tested_classes, 2),
    }
