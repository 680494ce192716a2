"""Turns the user's own classes into the two of a trained anomaly detector, as its training did."""

from __future__ import annotations

import numpy as np

from tinymlaas.contract.codes import Code, about_file
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.module.training_report import ANOMALY_CLASS, NORMAL_CLASS
from tinymlaas.contract.text import fold_name
from tinymlaas.data.evaluate.text import name_list
from tinymlaas.data.samples.groups import to_names
from tinymlaas.models.arrays import Array


def to_detector_classes(
    labels: Array, normal_class: str, file_name: str
) -> tuple[Array, str] | None:
    """Return `labels` as "normal" for `normal_class` and else "anomaly", and a note on that.

    The result is None if they are in the detector's own terms: those two words, or 0 and 1.

    Raises:
        UsageError: none is normal, so that a misspelt normal class would count as an anomaly.
    """
    if labels.ndim == 0 or labels.size != len(labels):
        return None
    distinct_names, indices = np.unique(to_names(labels), return_inverse=True)
    names = distinct_names.tolist()
    keys = [fold_name(name.strip()) for name in names]
    normal_key = fold_name(normal_class)
    if normal_key not in keys or normal_key == NORMAL_CLASS:
        normal_key = NORMAL_CLASS
        own_numbers = set() if normal_class in ("0", "1") else {"0", "1", "false", "true"}
        if ANOMALY_CLASS in keys or set(keys) <= {NORMAL_CLASS, "", *own_numbers}:
            return None
    if normal_key not in keys:
        reason = Code.NO_NORMAL_CLASS(normal=repr(normal_class[:40]), labels=name_list(names))
        raise UsageError(about_file(file_name, reason))
    # A sample without a label stays without one.
    classes = [key and (NORMAL_CLASS if key == normal_key else ANOMALY_CLASS) for key in keys]
    anomalies = [name for name, kind in zip(names, classes, strict=True) if kind == ANOMALY_CLASS]
    note = Code.COUNTED_AS_ANOMALIES(classes=name_list(anomalies)) if anomalies else ""
    return np.array(classes)[indices], note
