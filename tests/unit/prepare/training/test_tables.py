"""Tables with a sample in each row, and regressions: how they are read, and what is learnt."""

from __future__ import annotations

import numpy as np
import pytest
from sklearn.metrics import mean_absolute_error, r2_score

from tests.unit.prepare.training.trained_files import run_file
from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.job.training import Training
from tinymlaas.data.samples.training_sets.given_recordings import read_for_training, read_recordings
from tinymlaas.data.samples.training_sets.recording_reader import ReadOptions
from tinymlaas.prepare.training.data_checks import split_recordings
from tinymlaas.prepare.training.packing import pack_data_set, unpack_data_set
from tinymlaas.prepare.training.request import Design, TrainingRequest
from tinymlaas.prepare.training.train_and_test import train_model
from tinymlaas.targets import catalog

X = np.random.default_rng(0).normal(size=(120, 2)).round(2).astype("f4")
Y = 400 + 30 * X[:, 0] - 10 * X[:, 1]


def read(source, **options):
    return read_recordings(source, None, ReadOptions(**options))


def train(data, **fields):
    target = catalog.get("nucleo-l4r5zi").capability_class()
    return train_model(TrainingRequest(unpack_data_set(pack_data_set(data)), target, **fields))


@pytest.fixture
def table(tmp_path):
    rows = [
        f"{at};{a:.2f};{b:.2f};{at // 60};{ppm:.1f};{'wet' if a > 0 else 'dry'}".replace(".", ",")
        for at, ((a, b), ppm) in enumerate(zip(X, Y, strict=True))
    ]
    lines = ["No;a;b;open;ppm;soil", *rows, "120;?;1,5;1;7,5;wet", "121;1,5;1,5;1;;wet", ""]
    (tmp_path / "soil.csv").write_text("\n".join(lines))
    return tmp_path / "soil.csv"


def test_a_table_keeps_its_flags_but_not_serial_numbers_or_incomplete_rows(table):
    data = read(table, table=True, regression="ppm")
    assert data.axes == ("a", "b", "open")
    cut = data.cut_windows(1)
    np.testing.assert_array_equal(cut.x[:, 0, :2], X)
    np.testing.assert_allclose(cut.values, Y, atol=0.01)
    assert any("2 rows with missing values" in note for note in data.notes)


def test_a_measured_column_named_id_is_an_input(tmp_path):
    path = tmp_path / "motor.csv"
    np.savetxt(path, np.c_[X, Y], "%.2f", ",", header="id,iq,torque", comments="")
    assert read(path, table=True, regression="torque").axes == ("id", "iq")


def test_rows_that_repeat_often_are_all_kept_and_stay_on_one_side_of_the_split():
    random = np.random.default_rng(0)
    data = read((random.integers(6, size=(900, 3)), np.arange(900) // 450), table=True)
    parts = split_recordings(TrainingRequest(data, catalog.get("host").capability_class()))
    training = [each.readings.tobytes() for each in parts.training.recordings]
    test = [each.readings.tobytes() for each in parts.test.recordings]
    assert len(training) + len(test) == 900
    assert set(training).isdisjoint(test)


def test_missing_values_suggest_the_option_for_tables(table):
    with pytest.raises(UsageError, match="train with --table"):
        read(table)
    table.write_text(table.read_text() + "122;?;1,5;1;7,5;wet\n" * 9)  # too many for a log
    with pytest.raises(UsageError, match=r"line 122 .* train with --table"):
        read(table)


def test_the_classes_of_a_table_are_learnt(table):
    design = Design(window=1, axes=4, outputs=2, family="linear")
    result = train(read(table, table=True, label_column="soil"), design=design)
    assert result.classes == ("dry", "wet")
    rows = np.float32([[[-1, 0, 0, 370]], [[1, 0, 0, 430]]])
    assert run_file(result, rows).argmax(axis=1).tolist() == [0, 1]


@pytest.mark.parametrize("family", ["linear", "forest"])
def test_a_regressions_figures_are_those_of_scikit_learn(family, tmp_path):
    np.savez(path := tmp_path / "rows.npz", x=X, ppm=Y, test=np.arange(120) >= 90)
    design = Design(window=1, axes=2, outputs=1, family=family, size=8)
    result = train(read(path, table=True, regression="ppm"), design=design)
    answers = run_file(result, X[90:, None])[:, 0]
    assert result.report.r2.value == pytest.approx(r2_score(Y[90:], answers), abs=1e-3)
    assert result.report.mae.value == pytest.approx(mean_absolute_error(Y[90:], answers), abs=1e-3)
    assert result.report.r2.value > 0.9
    assert result.report.training_windows == 90


@pytest.mark.parametrize("is_shuffled", [False, True])
def test_a_window_of_a_log_has_the_value_of_its_last_reading(is_shuffled):
    x = np.random.default_rng(0).normal(size=(600, 2))
    y = (x[::-1] if is_shuffled else x)[:, 0] + 0.5
    design = Design(window=4, axes=2, outputs=1, family="linear")
    assert train(read((x, y), regression="label"), design=design).report.learnt != is_shuffled


def test_data_that_looks_like_a_table_or_like_values_gets_a_hint():
    def list_hints(x, y):
        codes = (Code.LOOKS_LIKE_TABLE, Code.LOOKS_LIKE_VALUES)
        return [each for each in codes if any(map(each.matches, read((x, y)).notes))]

    labels = np.arange(120) // 60
    assert list_hints(X + 9 * labels[:, None], labels) == [Code.LOOKS_LIKE_TABLE]
    assert list_hints(X.cumsum(axis=0), labels) == []
    assert Code.LOOKS_LIKE_VALUES in list_hints(X, Y.astype(int))
    with pytest.raises(UsageError, match="regression"):
        read((X, Y))


def test_a_table_is_not_trained_as_a_signal_unless_it_has_a_rate_or_a_design():
    labels = np.arange(900) // 300
    source = (np.random.default_rng(0).normal(labels[:, None], 1, (900, 2)), labels)
    target = catalog.get("nucleo-l4r5zi").capability_class()

    def split(training, **options):
        data = read_for_training(source, None, ReadOptions(**options), training)
        return split_recordings(TrainingRequest(data, target))

    with pytest.raises(UsageError, match=r"unrelated.*--table.*--rate"):
        split(Training())
    assert split(Training(table=True)).training.is_table
    assert split(Training(), rate=50).training.rate == 50
    assert split(Training(design={"window": 8, "axes": 2})).training.recordings


@pytest.mark.parametrize("turns", [0.02, 1 / 8, 1 / 6, 1 / 3])
def test_a_signal_on_one_axis_is_no_table_but_a_sorted_column_is_no_signal(turns):
    rows = np.random.default_rng(0).normal(0, 0.1, (1200, 3))
    labels = np.arange(1200) // 600
    moving = rows + np.outer(np.sin(2 * np.pi * turns * np.arange(1200)), [1, 0, 0])
    assert not any(map(Code.LOOKS_LIKE_TABLE.matches, read((moving, labels)).notes))
    by_class_and_value = rows[np.lexsort((rows[:, 0], labels))]
    assert any(map(Code.LOOKS_LIKE_TABLE.matches, read((by_class_and_value, labels)).notes))


@pytest.mark.parametrize(
    ("unit", "rate", "is_table"), [("D", None, True), ("D", 1 / 86400, False), ("s", None, False)]
)
def test_dates_do_not_make_unrelated_rows_a_signal(tmp_path, unit, rate, is_table):
    times = np.datetime64("2020-01-01", unit) + np.arange(600)
    rows = np.random.default_rng(0).normal(size=(600, 2))
    lines = (
        f"{t},{a:.3f},{b:.3f},{'ab'[int(a > 0)]}" for t, (a, b) in zip(times, rows, strict=True)
    )
    (tmp_path / "visits.csv").write_text("\n".join(("date,bmi,pulse,label", *lines)))
    data = read_for_training(tmp_path / "visits.csv", None, ReadOptions(rate=rate), Training())
    assert any(map(Code.LOOKS_LIKE_TABLE.matches, data.notes)) == is_table


@pytest.mark.parametrize("turns", [0.02, 0.25, 0.45])
def test_a_log_that_is_mostly_rest_is_a_signal(turns):
    noise = np.random.default_rng(0).normal(size=(2600, 3))
    labels = np.arange(2600) // 2400
    tone = 3 * np.sin(2 * np.pi * turns * np.arange(2600))[:, None] * labels[:, None]
    with_dead_axes = np.pad(noise + tone, ((0, 0), (0, 4)))
    assert not any(map(Code.LOOKS_LIKE_TABLE.matches, read((with_dead_axes, labels)).notes))


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({}, "--label-column"),
        ({"regression": "soil"}, "found text"),
        ({"regression": "pH"}, "'pH'"),
    ],
)
def test_a_table_without_its_truth_is_refused_with_the_cause(table, options, message):
    with pytest.raises(UsageError, match=message):
        train(read(table, table=True, **options))
