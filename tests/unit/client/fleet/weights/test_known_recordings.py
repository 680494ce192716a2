"""A module knows the folder that it was trained on."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

from tests.unit.prepare.training.example_reports import make_report
from tinymlaas.client.fleet.weights.known_recordings import has_trained_on
from tinymlaas.client.orders.data_set_summary import to_read_options
from tinymlaas.contract.job.training import Training
from tinymlaas.contract.module.module_record import ModuleRecord
from tinymlaas.contract.requests.options import Options
from tinymlaas.data.evaluate.sample_verdict import SampleVerdict
from tinymlaas.data.samples.training_sets.given_recordings import read_for_training
from tinymlaas.data.samples.training_sets.recording_reader import ReadOptions
from tinymlaas.prepare.training.fingerprints import encode_fingerprints, repeats_training


def write_logs(folder: Path, seed: int) -> Path:
    random = np.random.default_rng(seed)
    for name in ("idle", "walk"):
        (folder / name).mkdir(parents=True)
        for number in range(3):
            readings = random.normal(size=(200, 3))
            path = folder / name / f"{number}.csv"
            np.savetxt(path, readings, delimiter=",", header="x,y,z", comments="")
    return folder


def test_only_the_folder_of_the_training_is_known(tmp_path: Path) -> None:
    old, new = write_logs(tmp_path / "old", 0), write_logs(tmp_path / "new", 1)
    data = read_for_training(old, None, to_read_options(Options()), Training())
    record = ModuleRecord(training=make_report(None, trained_on=encode_fingerprints(data)))
    assert has_trained_on(record, Options(data=old))
    assert not has_trained_on(record, Options(data=new))


@pytest.mark.parametrize(
    ("loss", "code"), [(0.1, "maybe-worse-than-former"), (0.5, "worse-than-former")]
)
def test_a_head_start_excuses_only_a_small_loss(loss: float, code: str) -> None:
    verdict = SampleVerdict("figures", "worse", least_loss=loss)
    comparison = verdict.to_comparison("samples", accepts_worse=False, has_head_start=True)
    assert comparison.to_message().code == code


def test_the_lowest_fingerprints_stand_for_all(tmp_path: Path) -> None:
    old, new = (
        read_for_training(write_logs(tmp_path / str(seed), seed), None, ReadOptions(), Training())
        for seed in (0, 1)
    )
    lowest_two = encode_fingerprints(old)[:8]
    assert repeats_training(old, lowest_two, capacity=2)
    assert not repeats_training(new, lowest_two, capacity=2)
