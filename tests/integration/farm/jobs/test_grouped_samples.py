"""Samples with groups on a real farm."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

from tests.support.cli.nearest_class_model import nearest_class
from tests.support.farm import farm
from tests.support.samples.data_set_layouts import CLASSES, STEPS, by_path, take, write
from tinymlaas import HttpClient

pytestmark = pytest.mark.slow


def test_groups_widen_the_interval(tmp_path: Path) -> None:
    (model := tmp_path / "net.onnx").write_bytes(nearest_class())
    # One of four people has all the wrong labels, and the people take turns.
    kinds, people = np.arange(120) % 3, np.arange(120) % 4
    x = np.stack([take(kind, at, STEPS) for at, kind in enumerate(kinds)]).astype("f4")
    x[..., 1] = 0
    labels = np.where(people == 0, (kinds + 1) % 3, kinds)
    np.savez(arrays := tmp_path / "people.npz", x=x, labels=labels, groups=people)
    logs = write(tmp_path / "logs", by_path("user_{n}/{c}/1.csv"))
    with farm(tmp_path / "farm", ["native"], TINYMLAAS_API_TOKENS="a=" + "t" * 32) as running:
        client = HttpClient(running.schedulers[0].url, "t" * 32)
        options = {"compiler": "native", "classes": CLASSES, "quantised_only": True}
        jobs = [
            client.submit(model, "host", calibration=arrays, data=data, **options)
            for data in (arrays, logs)
        ]
        results = [job.result(timeout=300) for job in jobs]
    assert [(each.status, each.reasons) for each in results] == [("done", ())] * 2
    grouped, of_logs = (each.quantisation.evaluation.metrics[0].module for each in results)
    assert (grouped.value, of_logs.value) == (0.75, 1)
    assert grouped.low < 0.5
