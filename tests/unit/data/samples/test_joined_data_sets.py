"""Joined sensors work wherever one sensor does, and what is said about them is said once."""

from __future__ import annotations

import re
import shutil
from itertools import product
from pathlib import Path

import numpy as np
import pytest

from tests.support.samples.logs import read, to_lines, write
from tests.unit.prepare.training.example_reports import make_report
from tinymlaas.client.orders.data_set_summary import inspect_data
from tinymlaas.client.reports.render.data_sets import list_data_set_facts
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.data.samples import IndexFile, ModelTensors, load
from tinymlaas.data.samples.events.sources import find_recordings
from tinymlaas.data.samples.folder_batches import open_batches
from tinymlaas.data.samples.folder_samples import open_samples
from tinymlaas.data.samples.training_sets.recording_reader import ReadOptions
from tinymlaas.data.samples.training_sets.training_split import open_training_split
from tinymlaas.data.samples.training_sets.written_index import write_index
from tinymlaas.data.user_files.excerpts import ExcerptReader
from tinymlaas.prepare.training.packing import pack_data_set, unpack_data_set
from tinymlaas.prepare.training.verdict import add_verdict

PATTERN = "{sensor:acc,gyr}.csv"


def write_takes(folder: Path, form: str, takes: range = range(3)) -> None:
    """Write takes whose sensors have slightly other rates and starts each time."""
    for (number, label), take, sensor in product(enumerate(("run", "walk")), takes, ("acc", "gyr")):
        path = folder / form.format(label=label, take=take, sensor=sensor)
        late = (sensor == "gyr") * (0.3 + 0.1 * take)
        seconds = np.arange(late, 3, 1 / (50 + 0.01 * take + 0.1 * number))
        readings = np.random.default_rng([*path.as_posix().encode()]).normal(size=len(seconds))
        write(path, "time,x", *to_lines(seconds.round(5), readings.round(3)))


@pytest.mark.parametrize(
    ("form", "pattern"),
    [
        ("SPLIT/{label}/{take}/{sensor}.csv", PATTERN),
        ("SPLIT/{sensor}/{label}/{take}.csv", "{sensor:acc,gyr}/*/*.csv"),
        ("SPLIT_{label}_{take}_{sensor}.csv", "*_{sensor:acc,gyr}.csv"),
    ],
)
def test_each_command_reads_joined_sensors_with_a_test_split(form, pattern, tmp_path):
    write_takes(tmp_path, form.replace("SPLIT", "train"))
    write_takes(tmp_path, form.replace("SPLIT", "test"), range(3, 5))
    data = read(tmp_path, file_pattern=pattern)
    assert [take.split for take in data.recordings].count("test") == 4
    assert (len(data.recordings), data.classes, data.axes) == (
        10,
        ("run", "walk"),
        ("acc x", "gyr x"),
    )
    assert not data.left_out
    again = read(tmp_path, index=IndexFile("takes.csv", write_index(data)))
    assert [take.readings.tobytes() for take in again.recordings] == [
        take.readings.tobytes() for take in data.recordings
    ]
    tensors = ModelTensors([TensorSpec(name="x", shape=(1, 100, 2), dtype=DType.FLOAT32)])
    for is_training, count in ((False, 4), (True, 6)):
        file = open_samples(
            tmp_path, "data", labelled=not is_training, training=is_training, pattern=pattern
        )
        assert len(load(ExcerptReader(file.whole()), file.name, tensors).inputs[0]) == count
    split = open_training_split(tmp_path, ReadOptions(file_pattern=pattern), is_audio=False)
    assert len([*split.reader.iter_recordings()]) == 6
    assert len(find_recordings([tmp_path], None, [], pattern=pattern)) == 10


def test_inspect_tells_of_all_joins_and_of_the_columns_once_and_names_only_real_files(tmp_path):
    write_takes(tmp_path, "{label}-{take}/{sensor}.csv")
    summary = inspect_data(tmp_path, file_pattern=PATTERN)
    text = "\n".join((*(fact for _, fact in list_data_set_facts(summary)), *summary.notes))
    assert [text.count(x) for x in ("were joined", "of the readings of acc", "gyr x")] == [1, 1, 1]
    paths = re.findall(r"[\w/-]+\.csv", text)
    assert paths
    assert all((tmp_path / path).is_file() for path in paths)


@pytest.mark.parametrize(
    "form",
    [
        "{label}/{take}/{sensor}.csv",
        "{label}/{take}_{sensor}.csv",
        "{label}_{take}_{sensor}.csv",
        "{label}-{take}/{sensor}.csv",
    ],
)
def test_the_pattern_for_the_next_recordings_keeps_the_sensors(form, tmp_path):
    write_takes(tmp_path, form)
    data = read(tmp_path, file_pattern=PATTERN if "/{sensor}" in form else f"*_{PATTERN}")
    sensors = unpack_data_set(pack_data_set(data)).sensors.values()
    advice = add_verdict(make_report(None, held_out="files"), (), None, sensors).record_next
    grouped = read(tmp_path, file_pattern=re.search("--file-pattern '(.*)'", advice)[1])
    assert (grouped.axes, grouped.classes, grouped.groups) == (data.axes, data.classes, (*"012",))


def test_run_offers_the_users_own_pattern_with_the_correction_of_a_clock(tmp_path):
    for sensor, start in (("acc", 0), ("gyr", 2)):
        rows = to_lines(start + np.arange(200) / 50, np.sin(np.arange(200)))
        write(tmp_path / f"walk/{sensor}.csv", "time,x", *rows)
    tensors = ModelTensors([TensorSpec(name="x", shape=(1, 100, 2), dtype=DType.FLOAT32)])
    pattern = "{label}/" + PATTERN
    with open_batches(
        tmp_path, None, tensors, None, is_sequence=False, pattern=pattern, index=None
    ) as batch:
        file = batch.file
    with pytest.raises(UsageError, match=re.escape("'{label}/{sensor:acc,gyr@start}.csv'")):
        load(ExcerptReader(file.whole()), file.name, tensors)


def test_zipped_takes_are_told_to_be_unpacked(tmp_path):
    write_takes(tmp_path, "{label}/{take}/{sensor}.csv")
    folders = sorted(tmp_path.glob("*/*"))
    for folder in folders:
        shutil.make_archive(str(folder), "zip", folder)
    shutil.rmtree(folders[0])
    data = read(tmp_path, file_pattern=PATTERN)
    assert (len(data.recordings), data.left_out.files) == (5, 1)
    assert any("run/0.zip: unpack" in note for note in data.notes)
    for folder in folders[1:]:
        shutil.rmtree(folder)
    for pattern in (None, PATTERN):
        with pytest.raises(UsageError, match="unpack ZIP files"):
            read(tmp_path, file_pattern=pattern)
        with pytest.raises(UsageError, match="unpack ZIP files"):
            find_recordings([tmp_path], None, [], pattern=pattern)


def test_a_zip_file_beside_the_folders_of_classes_is_no_take(tmp_path):
    write_takes(tmp_path, "{label}/{take}_{sensor}.csv")
    shutil.make_archive(str(tmp_path / "download"), "zip", tmp_path / "run")
    for pattern in (f"*_{PATTERN}", "{label}/{group}_acc.csv"):
        data = read(tmp_path, file_pattern=pattern)
        assert (len(data.recordings), data.left_out.files) == (6, 0)
