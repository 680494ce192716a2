"""`write_features` puts the features of a folder's recordings into one file."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest
from scipy.io import wavfile

from tests.support.feature_libraries import CASES, sound
from tests.support.features.descriptions import fitted
from tinymlaas import UsageError, compute_features, write_features
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.data.samples import ModelTensors, load
from tinymlaas.data.user_files.excerpts import Excerpt, ExcerptReader
from tinymlaas.models.features.extraction import Extractor

KALDI = {"kind": "mfcc", "like": "kaldi", "sample_rate": 8000}


def recordings(folder: Path, lengths: dict[str, int]) -> dict[str, np.ndarray]:
    clips = {name: sound(length, seed) for seed, (name, length) in enumerate(lengths.items())}
    for name, clip in clips.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        wavfile.write(folder / name, 8000, clip)
    return clips


def test_each_file_is_one_clip_with_the_class_of_its_folder(tmp_path) -> None:
    lengths = {"yes/a.wav": 2000, "yes/b.WAV": 900, "nö/a.wav": 2000, "nö/b.wav": 90000}
    clips = recordings(tmp_path / "in", lengths)
    report = write_features(KALDI, tmp_path / "in", tmp_path / "out/a.npz")
    assert (report.shape, report.samples, report.classes) == ((4, 23, 13), 2000, ("nö", "yes"))
    assert ["cut" in note for note in report.notes] == [True, False]
    with np.load(tmp_path / "out/a.npz") as file:
        assert sorted(file["files"]) == sorted(lengths)
        for name, label, x in zip(file["files"], file["labels"], file["x"], strict=True):
            assert name.startswith(file["classes"][label])
            assert np.array_equal(x, compute_features(KALDI, np.pad(clips[name], (0, 2000))[:2000]))


@pytest.mark.parametrize("layout", ["frames-first", "bands-first"])
@pytest.mark.parametrize("axis", ["features", "first", "last"])
def test_a_stated_layout_is_that_of_the_models_input(layout, axis, tmp_path) -> None:
    keys = KALDI | {"deltas": 1, "layout": layout, "delta_axis": axis, "samples": 1000}
    (clip,) = recordings(tmp_path, {"7/a.wav": 1000}).values()
    write_features(keys, tmp_path, tmp_path / "a.npz")
    with np.load(tmp_path / "a.npz") as file:
        assert (file["labels"].tolist(), "classes" in file) == ([7], False)
        assert np.array_equal(file["x"], Extractor(fitted(keys, *file["x"].shape))([clip[None]])[0])


def test_logs_of_motion_are_cut_into_windows(tmp_path) -> None:
    keys, readings = CASES["motion"].keys, np.random.RandomState(0).randn(300, 3).round(3)
    for name, rows in (("walk/a.csv", 300), ("sit/a.csv", 130), ("sit/b.csv", 20)):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        np.savetxt(tmp_path / name, readings[:rows], "%.3f", ",", header="x,y,z", comments="")
    report = write_features(keys, tmp_path, tmp_path / "a.npz")
    assert any("b.csv: was left out" in note for note in report.notes)
    with np.load(tmp_path / "a.npz") as file:
        assert file["labels"].tolist() == [0, 1, 1, 1, 1]
        assert np.array_equal(file["x"][1:, 0], compute_features(keys, readings))


def test_a_damaged_recording_is_named_and_the_old_file_stays(tmp_path) -> None:
    recordings(tmp_path / "in", {"a.wav": 2000})
    (tmp_path / "in/b.wav").write_bytes(b"RIFF")
    (tmp_path / "a.npz").write_bytes(b"old")
    with pytest.raises(UsageError, match=r"b\.wav"):
        write_features(KALDI | {"samples": 2000}, tmp_path / "in", tmp_path / "a.npz")
    assert (tmp_path / "a.npz").read_bytes() == b"old"
    assert sorted(each.name for each in tmp_path.iterdir()) == ["a.npz", "in"]
    with pytest.raises(UsageError, match=r"ends in \.npz"):
        write_features(KALDI, tmp_path / "in", tmp_path / "in/a.wav")


@pytest.mark.parametrize(
    ("names", "scores", "wanted"),
    [
        (("yes", "no"), 2, [1, 0]),
        (("other", "Yes", "No"), 3, [2, 1]),
        (("yes", "no"), 1, [1, 0]),
        (("nein", "ja"), 2, [0, 1]),
        ((), 2, [0, 1]),
        (("yes", "stop"), 2, None),
    ],
)
def test_the_written_labels_are_read_by_their_names(names, scores, wanted, tmp_path) -> None:
    recordings(tmp_path, {"no/a.wav": 2000, "yes/a.wav": 2000})
    write_features(KALDI, tmp_path, tmp_path / "a.npz")
    x, y = (TensorSpec(name="t", shape=s, dtype=DType.FLOAT32) for s in ((1, 23, 13), (1, scores)))
    file = ExcerptReader(Excerpt.whole((tmp_path / "a.npz").read_bytes()))
    ends = ModelTensors.of([x], [y], names)
    if wanted is None:
        with pytest.raises(UsageError, match="label 'no' is not one of the model's classes"):
            load(file, "a.npz", ends)
        return
    found = load(file, "a.npz", ends)
    assert found.labels.tolist() == wanted
    notes = ["in the order no, yes" in each for each in found.remarks]
    assert notes == ([] if "yes" in map(str.lower, names) else [True])
