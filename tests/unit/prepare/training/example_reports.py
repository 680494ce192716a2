"""The report of a training on recordings in given units."""

from __future__ import annotations

from dataclasses import replace

from tests.unit.prepare.training.recordings import make_request, make_windows
from tinymlaas.contract.module.training_report import TrainingReport
from tinymlaas.prepare.training.units import measure_rms


def make_data(factor=1.0):
    windows = [replace(x, readings=x.readings * factor) for x in make_windows(axes=3)]
    return make_request(windows).data


def make_report(features, **fields):
    counts = {"training_windows": 9, "training_groups": 3, "test_windows": 4, "test_groups": 2}
    design = {"window": 32, "axes": 3, "features": features}
    rms = measure_rms(make_data())
    return TrainingReport(candidates=(), learnt=True, design=design, rms=rms, **counts, **fields)
