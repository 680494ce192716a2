"""What users give `train`: read, packed for a job, and taken again by `predict`."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pytest

from tests.support.samples.loading import load_samples
from tinymlaas.client.inference.trained_modules import predict_recordings
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.module.training_report import TrainingReport
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.data.samples.formats.python_objects import encode_npz
from tinymlaas.data.samples.training_sets.given_recordings import name_classes, read_recordings
from tinymlaas.data.samples.training_sets.recording_reader import ReadOptions
from tinymlaas.data.samples.training_sets.whole_data_set import DataSet
from tinymlaas.prepare.training.model_files import INPUT
from tinymlaas.prepare.training.packing import pack_data_set, unpack_data_set

X = np.random.default_rng(0).normal(size=(6, 40, 3)).astype(np.float32)
Y = ["sit", "walk"] * 3
RAGGED = [each[: 30 + at] for at, each in enumerate(X)]
FRAME = pd.DataFrame(X.reshape(-1, 3), columns=["accX", "accY", "accZ"])


def read(source: Any, groups: Any = None) -> DataSet:
    """Return the data set as a worker gets it."""
    return unpack_data_set(pack_data_set(read_recordings(source, groups, ReadOptions(rate=50))))


@pytest.mark.parametrize(
    ("x", "y", "wanted"),
    [
        (X, Y, X),
        (X.transpose(0, 2, 1), np.array(Y, object), X),
        (X.tolist(), pd.Series(Y, index=range(9, 15)), X),
        (list(X), pd.Categorical(Y), X),
        (X[..., 0], Y, X[..., :1]),
        (RAGGED, Y, RAGGED),
        ([each.T for each in RAGGED], pd.Series(Y, index=range(9, 15)), RAGGED),
        ([pd.DataFrame(each) for each in RAGGED], Y, RAGGED),
        ([pd.DataFrame(x, columns=[*"xyz"]).assign(time=range(40)) for x in X], Y, X),
        (RAGGED, [[label] * len(x) for label, x in zip(Y, RAGGED, strict=True)], RAGGED),
    ],
)
def test_every_form_gives_the_same_recordings(x: Any, y: Any, wanted: Any) -> None:
    data = read((x, y), groups=list("aabbcc"))
    assert (data.classes, data.groups, data.rate) == (("sit", "walk"), ("a", "b", "c"), 50)
    assert [each.labels[-1] for each in data.recordings] == [0, 1] * 3
    for each, own in zip(data.recordings, wanted, strict=True):
        np.testing.assert_array_equal(each.readings, own)


@pytest.mark.parametrize("x", [FRAME, FRAME.to_numpy()])
def test_one_long_recording_has_a_label_and_a_group_for_each_step(x: Any) -> None:
    data = read((x, np.repeat(Y, 40)), groups=np.repeat([7, 8, 9], 80))
    windows = data.cut_windows(40)
    np.testing.assert_array_equal(windows.x, X)
    assert (windows.labels.tolist(), data.groups) == ([0, 1] * 3, ("7", "8", "9"))


def test_a_files_split_and_resolution_reach_the_worker_in_16_bits(tmp_path: Path) -> None:
    counts, test = np.rint(X * 1000).astype(np.int16), np.arange(6) > 3
    facts = {"classes": Y[:2], "test": test, "rate": 50, "resolution": 0.001}
    np.savez(tmp_path / "set.npz", x=counts, labels=[0, 1] * 3, groups=range(6), **facts)
    data = read(tmp_path / "set.npz")
    windows = data.cut_windows(40)
    np.testing.assert_array_equal(windows.x, counts * np.float32(0.001))
    assert (windows.is_test.tolist(), data.resolution) == (test.tolist(), 0.001)
    assert len(pack_data_set(data)) < counts.nbytes + 1000


@pytest.mark.parametrize(
    ("source", "groups", "words"),
    [
        ((X, Y[1:]), None, "Give a row of y for each sample"),
        ((RAGGED, Y[1:]), None, "6 recordings, and y 5"),
        ((RAGGED, "sit"), None, "6 recordings, and y 1"),
        ((X, Y), [1, 2], "`groups` has the shape"),
        ((np.where(X > 2, np.nan, X), Y), None, "NaN"),
        (([np.where(x > 2, np.inf, x) for x in RAGGED], Y), None, "NaN"),
        ((X.astype(float) * 1e200, Y), None, "beyond"),
        (([*RAGGED[:5], X[5, :, :2]], Y), None, r"x\[5\] is float32 of shape \(40, 2\)"),
        ((X, np.linspace(0, 1, 6)), None, "class"),
        (([], []), None, "give the path"),
        (None, None, "give the path"),
        ("folder", [1], "is for arrays"),
    ],
)
def test_unusable_input_is_refused(source: Any, groups: Any, words: str) -> None:
    with pytest.raises(UsageError, match=words):
        read(source, groups)


def test_integers_at_a_microphones_rate_are_sounds() -> None:
    clips = np.rint(X[..., 0] * 1000).astype(np.int16)
    sound, sensor = (read_recordings((clips, Y), None, ReadOptions(rate=x)) for x in (16000, 50))
    assert (sound.is_audio, sound.resolution, sensor.resolution) == (True, 1 / 32768, 1)
    np.testing.assert_array_equal(sound.recordings[0].readings[:, 0] * 32768, clips[0])


def test_numbered_classes_can_be_named() -> None:
    data = read((X, [2, 0] * 3))
    assert name_classes(data, ["a", "b", "c"]).classes == ("a", "c")
    with pytest.raises(UsageError, match="names 2 classes"):
        name_classes(data, ["a", "b"])


@pytest.mark.parametrize("kept", [0, 30, 300, -1])
def test_a_damaged_file_is_refused(kept: int) -> None:
    with pytest.raises(UsageError, match="holds no recordings"):
        unpack_data_set(pack_data_set(read((X, Y)))[:kept])


def predict(x: Any, classes: tuple[str, ...] = ("-1", "5")) -> Any:
    """Answer as a module would that tells windows of 10 × 3 by whether the first axis passes 1."""

    def run(windows: np.ndarray) -> np.ndarray:
        assert windows.shape[1:] == (10, 3)
        high = windows[:, :, 0].max(axis=1) > 1
        return np.stack([~high, high], axis=1).astype(np.float32)

    report = TrainingReport.model_construct(
        classes=classes, design={"window": 10, "axes": 3}, resolution=0.1
    )
    return np.asarray(predict_recordings(x, report, run, scores=False)).tolist()


def test_predict_takes_the_forms_that_train_takes() -> None:
    x = np.zeros((2, 10, 3))
    x[1, :, 0], x[0, :, 1] = 2, 2
    for form in (x, x.transpose(0, 2, 1), x.tolist(), x.reshape(2, 30), x.reshape(20, 3), (x, Y)):
        assert predict(form) == [-1, 5]
    assert predict(x[1]) == 5
    assert predict(pd.DataFrame(x.reshape(20, 3)[:, ::-1], columns=[*"zyx"])) == [-1, 5]
    assert predict(x, ("low", "high")) == ["low", "high"]
    assert (predict(x.astype(int)), predict((x * 10).astype(int))) == ([-1, -1], [-1, 5])
    assert predict([x[1, :4], x[[1, 0, 0]].reshape(-1, 3)]) == [5, -1]
    with pytest.raises(UsageError, match=r"give numbers as \(steps, 3\)"):
        predict(x[..., :2])


@pytest.mark.parametrize(("name", "step"), [(INPUT, 0.001), ("readings", 1), ("x", 1)])
def test_a_files_resolution_holds_only_for_a_model_of_train(name: str, step: float) -> None:
    counts = np.rint(X * 1000).astype(np.int16)
    file = encode_npz({"x": counts, "labels": np.arange(6) % 2, "resolution": 0.001})
    spec = TensorSpec(name=name, shape=(1, 40, 3), dtype="float32")
    loaded = load_samples(file, "set.npz", [spec])
    found = np.concatenate([each[0] for each in loaded.samples])
    np.testing.assert_allclose(found, counts * step, rtol=1e-6)
    assert ("not read: resolution" in loaded.remarks) == (step == 1)
