"""Folders of logs, and classes from folders, file names and Edge Impulse's exports."""

from __future__ import annotations

import json
import shutil
import zipfile
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from tests.support.samples.files import spec
from tinymlaas import read_features, write_features
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.sensor import Sensor
from tinymlaas.contract.front_ends.stream import StreamRequest, Window
from tinymlaas.data.samples import ModelTensors, check_file
from tinymlaas.data.samples.events.sources import find_recordings
from tinymlaas.data.samples.folder_samples import open_samples
from tinymlaas.data.samples.formats.clips import CutSettings
from tinymlaas.data.samples.recordings import load_recording_part, split_into_calls
from tinymlaas.prepare.quantise.calibration import load_calibration

XYZ = np.random.default_rng(0).integers(-79, 79, (200, 3)) / 8
CLASSES = ("walk", "sit")
WINDOWS = ModelTensors([spec(1, 8, 3)], spec(1, 2), classes=CLASSES)
MOTION = {"kind": "motion", "sample_rate": 50, "axes": 3, "resolution": 0.125, "window": 16}


def _log(rows, step=20, labels=None) -> str:
    lines = [f"{at * step},{z},{y},{x}" for at, (x, y, z) in enumerate(rows)]
    if labels is None:
        return "\n".join(["timestamp,z,y,x", *lines, ""])
    return "\n".join(["timestamp,z,y,x,label", *map("{},{}".format, lines, labels), ""])


def _write(folder: Path, files: dict[str, str | bytes]) -> Path:
    for name, content in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(content.encode() if isinstance(content, str) else content)
    return folder


def _load(folder: Path, ends=WINDOWS, window=None, **options):
    file, cut = open_samples(folder, "data", **options), CutSettings(window, stream=bool(window))
    check_file(file.data, "d", need_labels=True)
    return split_into_calls(load_recording_part(file.whole(), "d", ends, cut), ends, cut, "d")


@pytest.mark.parametrize("shape", [(1, 8, 3), (1, 3, 8), (1, 24)])
def test_each_log_of_a_folder_is_cut_into_its_own_windows(tmp_path, shape):
    logs = {"sit/a.csv": XYZ[:19], "sit/b.CSV": XYZ[:7], "walk/day 1/c.txt": XYZ[100:108]}
    _write(tmp_path, {name: _log(rows) for name, rows in logs.items()} | {"README.txt": "Logs"})
    found = _load(tmp_path, replace(WINDOWS, inputs=[spec(*shape)]))
    expected = np.stack([XYZ[:8], XYZ[8:16], XYZ[100:108]])
    expected = expected.swapaxes(1, 2) if shape[1] == 3 else expected
    np.testing.assert_array_equal(np.ravel(found.samples), expected.ravel())
    assert (found.labels.tolist(), found.starts) == ([1, 1, 0], (0, 2, 3))
    assert "d/sit/b.CSV: was left out: a window takes 8 readings" in found.remarks


def test_a_folder_of_tables_gives_a_sample_for_each_row(tmp_path):
    _write(tmp_path, {"0/a.csv": "a,b\n1,2\n3,4\n", "1/a.csv": "a,b\n5,6\n"})
    found = _load(tmp_path, replace(WINDOWS, inputs=[spec(1, 2)]))
    assert (np.ravel(found.samples).tolist(), found.labels.tolist()) == ([*range(1, 7)], [0, 0, 1])


STREAM = replace(WINDOWS, inputs=[spec(1, 3, 3)], sensor=Sensor(rate=50))
WINDOW = Window(inputs=(0,), axis=2, length=6, hop=3)


def test_a_stream_gets_each_log_after_a_reset_and_at_its_rate(tmp_path):
    logs = {"sit/a.csv": _log(XYZ[:8]), "walk/b.csv": _log(np.ones((24, 3)), step=10)}
    found = _load(_write(tmp_path, logs), STREAM, WINDOW)
    assert (found.starts, found.ends, found.labels.tolist()) == ((0, 3), [2, 6], [1, 0])
    played = np.concatenate([hop[0].T for (hop,) in found.samples[:3]])
    np.testing.assert_array_equal(played, XYZ[[0, *range(8)]])


def test_labels_in_the_rows_of_a_folders_logs_are_for_every_hop(tmp_path):
    log = _log(XYZ[:9], labels=["sit"] * 4 + ["walk"] * 5)
    found = _load(_write(tmp_path, {"1.csv": log, "2.csv": log}), STREAM, WINDOW)
    assert (found.starts, found.ends, found.labels.tolist()) == ((0, 3), None, [1, 0, 0] * 2)


def test_a_folder_of_logs_calibrates_a_stream_at_its_rate(tmp_path):
    data = open_samples(_write(tmp_path, {"a.csv": _log(np.ones((64, 3)), step=10)}), "c").data
    given = (data, "c", WINDOWS.inputs, WINDOWS.output)
    found = load_calibration(*given, stream=StreamRequest(hop=2), sensor=Sensor(rate=50))
    assert len(found.samples.samples) == 4


def test_short_logs_are_never_taken_for_features(tmp_path):
    features = read_features(MOTION | {"window": 64})
    data = open_samples(_write(tmp_path, {"a.csv": _log(XYZ[:60])}), "c").data
    with pytest.raises(UsageError, match="none of its logs has the 64 readings of a window"):
        load_calibration(
            data, "c", [spec(1, features.definition.width)], spec(1, 2), features=features
        )


@pytest.mark.parametrize(
    ("content", "said"),
    [
        (_log(XYZ[:9]).replace("\n40,", "\n40,?"), "d/sit/b.csv: line 4 holds"),
        ("a,b\n1,2\n", "d/sit/b.csv: has 2 columns, but the model takes 3"),
        ('{"payload": {"values": [1]}}', "d/sit/b.csv: as a sample of Edge Impulse, its payload"),
    ],
    ids=range(3),
)
def test_a_bad_log_in_a_folder_is_named(tmp_path, content, said):
    with pytest.raises(UsageError, match=said):
        _load(_write(tmp_path, {"sit/a.csv": _log(XYZ[:9]), "sit/b.csv": content}))


@pytest.mark.parametrize(
    ("names", "classes", "labels"),
    [
        (["sit.4f2a.csv", "sit.77.csv", "walk.9.csv"], None, [1, 1, 0]),
        (["sit_01.csv", "sit_02.csv", "walk (3).csv"], None, [1, 1, 0]),
        (["Sit-left_1.csv", "walk.csv"], CLASSES, [1, 0]),
        (["sit.csv", "walk.csv"], None, None),
        (["sit_1.csv", "sit_2.csv"], CLASSES, None),
        (["day1.csv", "day2.csv", "night1.csv"], CLASSES, None),
        (["0_a.csv", "0_b.csv", "1.1.csv"], None, None),
    ],
)
def test_file_names_are_classes_only_if_they_look_so(tmp_path, names, classes, labels):
    found = _load(_write(tmp_path, dict.fromkeys(names, _log(XYZ[:8]))), classes=classes)
    assert labels == (None if found.labels is None else found.labels.tolist())
    assert any("names are their classes" in each for each in found.remarks) == bool(labels)


@pytest.fixture(params=["json", pytest.param("cbor", marks=pytest.mark.full_setup)])
def export(request, tmp_path):
    """As in docs.edgeimpulse.com/tools/specifications: data-acquisition, and ei-labels."""
    encode = pytest.importorskip(request.param.replace("cbor", "cbor2")).dumps
    files, listed = {}, []
    for at, (part, label) in enumerate(
        [("training", "sit"), ("testing", "walk"), ("testing", "sit")]
    ):
        sensors = [{"name": f"acc{axis}", "units": "m/s2"} for axis in "XYZ"]
        payload = {"interval_ms": 20, "sensors": sensors, "values": XYZ[16 * at :][:16].tolist()}
        path = f"{part}/sample{at}.ingestion-5d.{request.param}"
        files[path] = encode(
            {"protected": {"ver": "v1"}, "signature": "0" * 64, "payload": payload}
        )
        listed.append({"path": path, "category": part, "label": {"type": "label", "label": label}})
    return _write(tmp_path / "export", files | {"info.labels": json.dumps({"files": listed})})


def test_all_commands_read_an_export_of_edge_impulse(export, tmp_path):
    tested = _load(export, replace(WINDOWS, sensor=Sensor(rate=50)))
    np.testing.assert_array_equal(np.ravel(tested.samples), XYZ[16:48].ravel())
    assert tested.labels.tolist() == [0, 0, 1, 1]
    assert "d: only the folder testing was read, and not training" in tested.remarks
    assert _load(export, training=True).labels.tolist() == [1, 1]
    assert write_features(MOTION, export, tmp_path / "f.npz").classes == ("sit",)
    assert [each.folder for each in find_recordings([export], None, [])] == ["walk", "sit", "sit"]


@pytest.mark.parametrize("inside", [".", "export"])
def test_all_commands_read_a_zipped_export(export, inside, tmp_path):
    root = export if inside == "." else tmp_path
    zipped = Path(shutil.make_archive(str(tmp_path / "e"), "zip", root, inside))
    assert open_samples(zipped, "data").data == open_samples(export, "data").data
    assert write_features(MOTION, zipped, tmp_path / "f.npz").classes == ("sit",)
    with ExitStack() as cleanup:
        found = find_recordings([zipped], None, [], cleanup=cleanup)
        assert [each.folder for each in found] == ["walk", "sit", "sit"]
        assert found[0].name.startswith(f"{zipped}/testing/sample1.")
    assert not found[0].path.exists()


@pytest.mark.parametrize(("zipped", "member"), [("falls.zip", "1.csv"), ("a.zip", "falls/1.csv")])
def test_zipped_folder_of_clips_has_the_folders_name_as_its_label(zipped, member, tmp_path):
    with zipfile.ZipFile(path := tmp_path / zipped, "w") as archive:
        archive.writestr(member, _log(XYZ))
    with ExitStack() as cleanup:
        assert [x.folder for x in find_recordings([path], None, [], cleanup=cleanup)] == ["falls"]


def test_arrays_in_a_file_called_zip_are_no_folder(tmp_path):
    with (tmp_path / "a.zip").open("wb") as file:
        np.savez(file, x=XYZ)
    assert open_samples(tmp_path / "a.zip", "data").data == (tmp_path / "a.zip").read_bytes()


@pytest.mark.parametrize(("name", "said"), [("../a.csv", "leads out"), ("a.csv", "not a zip")])
def test_unsafe_or_damaged_zip_is_refused(name, said, tmp_path):
    with zipfile.ZipFile(path := tmp_path / "e.zip", "w") as archive:
        archive.writestr(name, _log(XYZ))
    path.write_bytes(path.read_bytes()[: 200 if said == "not a zip" else None])
    with pytest.raises(UsageError, match=f"e.zip: cannot be unpacked .*{said}"):
        open_samples(path, "data")


def test_zip_with_a_feature_that_python_lacks_is_refused(tmp_path):
    with zipfile.ZipFile(path := tmp_path / "e.zip", "w") as archive:
        archive.writestr("a.csv", _log(XYZ))
        archive.filelist[0].flag_bits |= 1 << 5  # patched data: PKWARE's APPNOTE.TXT, 4.4.4
    with pytest.raises(UsageError, match=r"e\.zip: cannot be unpacked .*patched"):
        open_samples(path, "data")


def _export_periods(folder: Path, *periods: tuple[int, int, str]) -> Path:
    """As in docs.edgeimpulse.com/tools/specifications/data-annotation/ei-labels."""
    labels = [dict(zip(("startIndex", "endIndex", "label"), x, strict=True)) for x in periods]
    files = [
        {"path": "a.csv", "label": {"type": "multi-label", "labels": labels}},
        {"path": "b.csv", "label": {"type": "label", "label": "sit"}},
    ]
    logs = {"a.csv": _log(XYZ[:32]), "b.csv": _log(XYZ[:8])}
    return _write(folder, logs | {"info.labels": json.dumps({"files": files})})


@pytest.mark.parametrize("unit", [1, 20], ids=["readings", "milliseconds"])
def test_periods_of_edge_impulse_label_the_rows_of_a_log(unit, tmp_path):
    _export_periods(tmp_path, (0, 8 * unit - 1, "sit"), (8 * unit, 32 * unit - 1, "walk"))
    assert _load(tmp_path).labels.tolist() == [1, 0, 0, 0, 1]
    marked, clip = find_recordings([tmp_path], None, [])
    assert (marked.file.periods, clip.folder) == ([(0, 0.25, "sit"), (0.25, 1, "walk")], "sit")


def test_periods_of_edge_impulse_with_a_gap_are_refused(tmp_path):
    with pytest.raises(UsageError, match="is not Edge Impulse's list"):
        _load(_export_periods(tmp_path, (0, 7, "sit"), (12, 31, "walk")))
