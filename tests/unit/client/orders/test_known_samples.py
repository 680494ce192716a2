"""A module, and the file of its model, know the recordings or rows that have trained them."""

from __future__ import annotations

import io
from pathlib import Path

import numpy as np
import pandas as pd
import pytest

from tests.support.models.builders import tiny_onnx
from tinymlaas.client.orders.known_samples import (
    check_module_data,
    describe_test,
    has_trained_on,
    leave_out_known_data,
)
from tinymlaas.client.orders.uploads import wrap_upload
from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.job.order import MAX_INLINE
from tinymlaas.contract.job.training import Training
from tinymlaas.contract.module.module_record import ModuleRecord
from tinymlaas.contract.module.training_report import TrainingReport
from tinymlaas.contract.requests.options import Options
from tinymlaas.data.samples import ReadOptions, read_for_training
from tinymlaas.data.user_files.excerpts import UserFile
from tinymlaas.models.known_recordings import (
    Novelty,
    encode_known_recordings,
    without_known_recordings,
)
from tinymlaas.prepare.training.fingerprints import encode_fingerprints, encode_rows


def write_logs(folder: Path, seed: int) -> Path:
    random = np.random.default_rng(seed)
    for name in ("idle", "walk"):
        (folder / name).mkdir(parents=True)
        for number in range(3):
            readings = random.normal(size=(200, 3))
            path = folder / name / f"{number}.csv"
            np.savetxt(path, readings, delimiter=",", header="x,y,z", comments="")
    return folder


def make_table(count: int, seed: int) -> pd.DataFrame:
    random = np.random.default_rng(seed)
    table = pd.DataFrame(random.normal(size=(count, 3)).round(3), columns=["ph", "fat", "salt"])
    return table.assign(label=random.choice(["fresh", "sour"], count))


def make_record(source, axes: int | None = None, **settings) -> ModuleRecord:
    """Return the record of a module that was trained on `source`, without training it."""
    data = read_for_training(source, None, ReadOptions(axes=axes), Training(**settings))
    report = TrainingReport(
        candidates=(),
        learnt=True,
        **dict.fromkeys(("training_windows", "training_groups", "test_windows", "test_groups"), 1),
        design={"window": 1 if data.is_table else 8, "axes": data.recordings[0].readings.shape[1]},
        columns=data.axes,
        regression=settings.get("regression"),
        trained_on=encode_fingerprints(data),
        trained_rows=encode_rows(data),
    )
    return ModuleRecord(training=report)


def test_only_the_folder_of_the_training_is_known(tmp_path: Path) -> None:
    old, new = write_logs(tmp_path / "old", 0), write_logs(tmp_path / "new", 1)
    record = make_record(old)
    assert has_trained_on(record, Options(data=old))
    assert has_trained_on(record, Options(data=old / "walk" / "1.csv"))
    assert not has_trained_on(record, Options(data=new))


def test_flat_windows_in_memory_are_known() -> None:
    windows = np.random.default_rng(0).normal(size=(80, 24))
    labels = np.arange(40) % 2
    record = make_record((windows[:40], labels), axes=3)
    assert has_trained_on(record, Options(data=(windows[:40], labels)))
    assert has_trained_on(record, Options(data=(windows[:40].reshape(40, 8, 3), labels)))
    assert not has_trained_on(record, Options(data=(windows[40:], labels)))


@pytest.mark.parametrize("settings", [{}, {"regression": "salt"}])
def test_a_table_is_known_whole_grown_shuffled_or_in_part(tmp_path, settings) -> None:
    old, new = make_table(300, 0), make_table(100, 1)
    old.to_csv(tmp_path / "old.csv", index=False)
    record = make_record(tmp_path / "old.csv", table=True, **settings)

    def is_known(table: pd.DataFrame) -> bool:
        table.to_csv(tmp_path / "test.csv", index=False)
        return has_trained_on(record, Options(data=tmp_path / "test.csv"))

    for table in (old, pd.concat([new, old]), old[37:140], old[old.columns[::-1]]):
        assert is_known(table)
    assert not is_known(new)
    assert is_known(old.sample(frac=1, random_state=0))
    assert has_trained_on(record, Options(data=(old[["ph", "fat", "salt"]], old["label"])))


@pytest.mark.parametrize("ignore_split", [False, True])
def test_a_test_split_is_known_only_if_the_training_has_ignored_it(tmp_path, ignore_split) -> None:
    path = tmp_path / "milk.npz"
    rows = np.random.default_rng(0).normal(size=(200, 3))
    np.savez(path, x=rows, labels=np.arange(200) % 3, test=np.arange(200) % 4 == 0)
    record = make_record(path, table=True, ignore_split=ignore_split)
    assert has_trained_on(record, Options(data=path)) == ignore_split


@pytest.mark.parametrize("padding", [0, MAX_INLINE])
def test_a_models_file_drops_its_recordings_or_has_a_worker_look(tmp_path, padding) -> None:
    old, new = write_logs(tmp_path / "old", 0), write_logs(tmp_path / "new", 1)
    known = make_record(old).training.known_recordings
    plain = tiny_onnx() + bytes(padding)
    marked = plain + encode_known_recordings(known)
    model = wrap_upload(io.BytesIO(marked), "net.onnx")
    noted, options = leave_out_known_data(model, Options(data=old))
    assert (noted.prepared.data_was_known, options.data) == (True, None)
    with pytest.raises(UsageError, match="old: the model has learnt from these"):
        leave_out_known_data(model, Options(data=old, min_accuracy=0.5))
    assert leave_out_known_data(model, Options(data=new))[1].data == new
    assert leave_out_known_data(UserFile.of(plain, "net.onnx"), Options(data=old))[1].data == old
    upload = Options(data=UserFile.of(b"PK", "takes.zip"))
    sent = leave_out_known_data(model, upload)[0].prepared.training_data
    assert (sent.fingerprints, sent.drops_data) == (known.fingerprints, True)
    assert without_known_recordings(marked) == plain.ljust(len(marked))


def test_a_table_is_known_without_its_headings_and_an_unreadable_one_is_unchecked(tmp_path) -> None:
    table = make_table(300, 0)
    table.to_csv(tmp_path / "old.csv", index=False)
    record = make_record(tmp_path / "old.csv", table=True)
    table.to_csv(tmp_path / "bare.csv", index=False, header=False)
    assert check_module_data(record, Options(data=tmp_path / "bare.csv")) is Novelty.KNOWN
    too_large = Options(data=(np.full((40, 3), 1e37), np.arange(40) % 2))
    assert check_module_data(record, too_large) is Novelty.UNCHECKED
    marked = tiny_onnx() + encode_known_recordings(record.training.known_recordings)
    model, options = leave_out_known_data(UserFile.of(marked, "net.onnx"), too_large)
    assert options.data is not None
    assert model.prepared.list_warnings() == (Code.UNCHECKED_SAMPLES(),)


def test_logs_are_known_whose_takes_the_training_has_joined(tmp_path) -> None:
    for path in write_logs(tmp_path, 0).rglob("*.csv"):
        lines = path.read_text().splitlines()
        path.write_text("\n\n".join("\n".join(lines[x : x + 41]) for x in range(0, 200, 41)))
    assert len(read_for_training(tmp_path, None, ReadOptions(), Training()).recordings) == 30
    assert has_trained_on(make_record(tmp_path, window=100), Options(data=tmp_path))


def test_known_calibration_samples_lose_their_labels_unless_there_is_data(
    tmp_path,
) -> None:
    old, new = write_logs(tmp_path / "old", 0), write_logs(tmp_path / "new", 1)
    mark = encode_known_recordings(make_record(old).training.known_recordings)
    model = UserFile.of(tiny_onnx() + mark, "net.onnx")
    for data in (None, old):
        noted, options = leave_out_known_data(model, Options(calibration=old, data=data))
        assert (options.calibration, options.data) == (old, None)
        assert noted.prepared.adapt_for_calibration(None).ignores_labels
    assert leave_out_known_data(model, Options(calibration=old, data=new))[0].prepared is None
    assert leave_out_known_data(model, Options(calibration=new))[0].prepared is None


def test_only_a_test_that_needs_them_has_the_fields_that_a_former_farm_lacks(tmp_path) -> None:
    prepared = describe_test(make_record(write_logs(tmp_path, 0)).training).model_dump()
    assert prepared.keys() == {"trained_windows", "known_recordings"}
    assert prepared["known_recordings"].keys() == {"fingerprints", "rate"}
    table = make_table(40, 0)
    record = make_record((table[["ph", "fat"]], table["label"]), table=True)
    assert describe_test(record.training).model_dump().keys() == {"training_data"}
