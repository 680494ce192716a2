"""A trained anomaly detector is tested with the user's own names for the classes."""

from __future__ import annotations

import numpy as np
import pytest

from tinymlaas.contract.errors import UsageError
from tinymlaas.data.samples.labels.normal_class import to_detector_classes


@pytest.mark.parametrize(
    ("labels", "normal_class", "is_anomaly"),
    [
        (["idle", "Walk", "run"], "walk", [1, 0, 1]),
        (["walk", "walk"], "walk", [0, 0]),
        (["slow", "normal", "anomaly"], "slow", [0, 1, 1]),
        (["normal", "bearing"], "pump", [0, 1]),
        (["normal", "bearing"], "normal", [0, 1]),
        ([0, 1, 2], "1", [1, 0, 1]),
        ([0.0, 1.0], "1", [1, 0]),
    ],
)
def test_all_but_the_normal_class_are_anomalies(labels, normal_class, is_anomaly) -> None:
    classes, note = to_detector_classes(np.array(labels), normal_class, "day2")
    assert classes.tolist() == [("normal", "anomaly")[flag] for flag in is_anomaly]
    assert bool(note) == any(is_anomaly)


@pytest.mark.parametrize("labels", [["normal", "anomaly", "unsorted"], ["anomaly"], [0, 1], [True]])
def test_the_detectors_own_labels_stay(labels) -> None:
    assert to_detector_classes(np.array(labels), "walk", "day2") is None


@pytest.mark.parametrize(("labels", "normal_class"), [(["wlak", "run"], "walk"), ([0, 0], "1")])
def test_labels_without_the_normal_class_are_refused(labels, normal_class) -> None:
    with pytest.raises(UsageError, match=f"normal class, '{normal_class}'"):
        to_detector_classes(np.array(labels), normal_class, "day2")
