"""A figure covers all that was given: what stops a test or a training, and what is counted."""

from __future__ import annotations

import io
from dataclasses import replace

import numpy as np
import pytest
from PIL import Image
from scipy.io import wavfile

from tests.support.samples.data_set_layouts import (
    CLASSES,
    STEPS,
    by_path,
    take,
    text,
    write,
)
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.sensor import Sensor
from tinymlaas.contract.job.training import Training
from tinymlaas.contract.models.left_out import LeftOut, format_left_out
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.data.samples import ModelTensors, encode_npz, load
from tinymlaas.data.samples.folder_samples import open_samples
from tinymlaas.data.samples.folders.sample_folders import FolderChoice
from tinymlaas.data.samples.formats.clips import CutSettings
from tinymlaas.data.samples.training_sets.file_listing import open_folder
from tinymlaas.data.samples.training_sets.given_recordings import read_for_training
from tinymlaas.data.samples.training_sets.recording_reader import ReadOptions
from tinymlaas.data.user_files.excerpts import Excerpt, ExcerptReader
from tinymlaas.prepare.training.packing import pack_data_set, unpack_data_set

LOGS = by_path("{c}/{p}.csv")
WITHOUT_WAVE = {name: log for name, log in LOGS.items() if not name.startswith("wave")}
SHORT_LOG = text(take(7, 0, 2), "x,y,z")
OTHER_LOG = text(take(5, 0), "x,y,z")


def describe_model(shape=(1, STEPS, 3), classes=CLASSES, **settings):
    inputs = [TensorSpec(name="x", shape=shape, dtype=DType.FLOAT32)]
    outputs = [TensorSpec(name="y", shape=(1, 3), dtype=DType.FLOAT32)]
    return ModelTensors.of(inputs, outputs, classes, sensor=Sensor(**settings), is_test=True)


def load_path(path, tensors, cut=None):
    packed = open_samples(path, "data", classes=tensors.classes)
    return load(ExcerptReader(packed.whole()), packed.name, tensors, cut=cut)


def load_labels(labels, tensors):
    data = encode_npz({"x": np.zeros((len(labels), STEPS, 3), "f4"), "labels": labels})
    return load(ExcerptReader(Excerpt.whole(data)), "rows.npz", tensors)


def read_training(folder, training=None, **options):
    return read_for_training(folder, None, ReadOptions(**options), training or Training())


def refusal_of(call, *arguments, **keywords):
    with pytest.raises(UsageError) as caught:
        call(*arguments, **keywords)
    return caught.value.reasons[0]


def write_sounds(folder, names=CLASSES, channels=1, rate=8000):
    random = np.random.default_rng(0)
    for name in names:
        (folder / name).mkdir(parents=True)
        for number in range(2):
            samples = random.integers(-9999, 9999, (STEPS, channels), np.int16)
            wavfile.write(folder / name / f"{number}.wav", rate, samples)
    return folder


@pytest.mark.parametrize(
    ("labels", "unknown", "kept"),
    [
        (["idle", "walk", "waving", "wave"], ("waving",), [0, 1, 2]),
        (["idle", "a", "b", "b"], ("a", "b"), [0]),
        (["idle", "walk", "2023"], ("2023",), [0, 1]),
        ([0, 1, 7, 2], ("7",), [0, 1, 2]),
    ],
)
def test_unknown_labels_stop_a_test_unless_they_are_left_out(labels, unknown, kept):
    reason = refusal_of(load_labels, labels, describe_model())
    assert reason.code == "unknown-classes"
    assert all(f"'{name}'" in reason for name in (*unknown, labels[0]))
    loaded = load_labels(labels, describe_model(leaves_out_classes=True))
    assert loaded.labels.tolist() == kept
    assert loaded.left_out == LeftOut(samples=len(labels) - len(kept), classes=unknown)


def test_labels_that_count_from_one_are_not_left_out():
    tensors = describe_model(leaves_out_classes=True)
    assert "here they count from 1" in refusal_of(load_labels, [1, 2, 3], tensors)


def test_calibration_still_loses_a_stray_label():
    tensors = replace(describe_model(), is_test=False)
    assert load_labels(["idle", "walk", "?", "wave"], tensors).labels.tolist() == [0, 1, 2]


@pytest.mark.parametrize(
    ("files", "count"),
    [
        ({"wave/.gitkeep": ""}, 0),
        ({"wave/a.xlsx": "x", "wave/b.xlsx": "x"}, 2),
        ({"wave/a.csv": "x,y,z\n"}, 1),
        ({"wave/a.csv": SHORT_LOG}, 1),
    ],
)
def test_a_class_without_a_usable_file_stops_a_test_and_a_training(files, count, tmp_path):
    write(tmp_path, WITHOUT_WAVE | files)
    for reason in (
        refusal_of(load_path, tmp_path, describe_model()),
        refusal_of(read_training, tmp_path),
    ):
        assert (reason.code, reason.fields) == (
            "class-without-files",
            {"classes": "'wave'", "others": "'idle', 'walk'"},
        )
    left_out = LeftOut(files=count, classes=("wave",))
    assert load_path(tmp_path, describe_model(leaves_out_classes=True)).left_out == left_out
    data = unpack_data_set(pack_data_set(read_training(tmp_path, leaves_out_classes=True)))
    assert (data.classes, data.left_out) == (("idle", "walk"), left_out)


@pytest.mark.parametrize(
    "files",
    [
        {".cache/a.csv": OTHER_LOG, "_background_noise_/a.csv": OTHER_LOG},
        {"noise/.gitkeep": "", "docs/README.md": "", "results/.gitkeep": ""},
        {"sketch/sketch.ino": "", "figs_2023/a.png": "", "__pycache__/a.pyc": ""},
    ],
)
def test_folders_that_are_no_classes_stop_nothing(files, tmp_path):
    write(tmp_path, LOGS | files)
    assert not load_path(tmp_path, describe_model()).left_out
    assert not read_training(tmp_path).left_out


def test_an_empty_folder_of_a_person_stops_nothing(tmp_path):
    rows = [[*row, name] for kind, name in enumerate(CLASSES) for row in take(kind, 0)]
    write(tmp_path / "rows", {"ann/a.csv": text(rows, "x,y,z,label"), "bob/.gitkeep": ""})
    write(tmp_path / "paths", by_path("user{n}/{c}/a.csv") | {"user3/wave/.gitkeep": ""})
    for folder in tmp_path.iterdir():
        assert not load_path(folder, describe_model()).left_out
        assert not read_training(folder).left_out


def test_single_files_are_counted_unless_the_user_has_left_them_out(tmp_path):
    write(tmp_path, LOGS | {"walk/short.csv": SHORT_LOG, "loose.csv": OTHER_LOG, "idle/a.xlsx": ""})
    assert load_path(tmp_path, describe_model()).left_out == LeftOut(files=3)
    assert format_left_out(read_training(tmp_path).left_out) == "; left out: 3 files"
    assert not read_training(tmp_path, file_pattern="{label}/bob.csv").left_out


def test_a_class_that_only_the_test_split_has_is_for_an_anomaly_detector(tmp_path):
    test = {"test/wave/a.csv": OTHER_LOG, "test/idle/a.csv": text(take(6, 0), "x,y,z")}
    write(tmp_path, {f"train/{name}": log for name, log in WITHOUT_WAVE.items()} | test)
    assert refusal_of(read_training, tmp_path).fields["classes"] == "'wave'"
    assert read_training(tmp_path, Training(normal="idle")).classes == CLASSES
    left_out = read_training(tmp_path, leaves_out_classes=True).left_out
    assert left_out == LeftOut(files=1, classes=("wave",))


def test_the_background_of_a_stream_needs_no_class(tmp_path):
    write(tmp_path, LOGS)
    tensors = describe_model((1, 3), ("background", "walk", "wave"))
    loaded = load_path(tmp_path, tensors, CutSettings(stream=True))
    assert loaded.left_out == LeftOut(files=2, classes=("idle",))


def test_folders_of_sounds_and_pictures_state_what_they_lack(tmp_path):
    sounds = write(write_sounds(tmp_path / "sounds", ("idle", "walk")), {"wave/a.mp3": ""})
    assert refusal_of(load_path, sounds, describe_model((1, STEPS))).code == "class-without-files"
    pictures = write(tmp_path / "pictures", {"wave/a.bmp": "", "idle/b.bmp": "", "walk/.keep": ""})
    for name in ("idle", "walk"):
        Image.new("L", (2, 2)).save(pictures / name / "a.png")
    folder = open_folder(pictures, "data", FolderChoice(classes=CLASSES))
    assert folder.left_out == LeftOut(files=2, classes=("wave",))


@pytest.mark.parametrize(
    ("channels", "rate", "may_be_axes"), [(2, 8000, False), (2, 6667, True), (3, 8000, True)]
)
def test_only_stereo_sound_is_averaged_unasked(channels, rate, may_be_axes, tmp_path):
    write_sounds(tmp_path, channels=channels, rate=rate)
    path = tmp_path / "idle/0.wav"
    if may_be_axes:
        reasons = [refusal_of(load_path, x, describe_model((1, STEPS))) for x in (path, tmp_path)]
        reasons.append(refusal_of(read_training, tmp_path))
        assert {reason.code for reason in reasons} == {"many-channels"}
    allowed = {"averages_channels": may_be_axes}
    mean = wavfile.read(io.BytesIO(path.read_bytes()))[1].mean(axis=1) / 32768
    for source in (path, tmp_path):
        loaded = load_path(source, describe_model((1, STEPS), **allowed))
        np.testing.assert_allclose(loaded.inputs[0][0, 0], mean, atol=2e-5)
    readings = read_training(tmp_path, **allowed).recordings[0].readings
    np.testing.assert_allclose(readings[:, 0], mean, atol=1e-6)


@pytest.mark.parametrize("heading", ["trial", "session", "recording_id"])
@pytest.mark.parametrize("form", ["subject{n}/{c}/a.csv", "{c}/S{n}_a.csv", "{p}/{c}.csv"])
def test_people_in_paths_outrank_a_column_of_trials(form, heading, tmp_path):
    has_label_column = form.startswith("{p}")
    for number, person in enumerate(("ann", "bob", "cy")):
        for kind, name in enumerate(CLASSES):
            rows = [
                [*row, 1 + index // STEPS, *[name] * has_label_column]
                for index, row in enumerate(take(kind, number))
            ]
            log = text(rows, f"x,y,z,{heading}" + ",label" * has_label_column)
            write(tmp_path, {form.format(n=number, c=name, p=person): log})
    data = read_training(tmp_path)
    people = {
        (recording.group, round(recording.readings[:, 1].mean())) for recording in data.recordings
    }
    assert len(people) == len(data.groups) == 3
    assert [len(recording.readings) for recording in data.recordings] == [STEPS] * 18
    assert read_training(tmp_path, group_column=heading).groups == ("1", "2")
