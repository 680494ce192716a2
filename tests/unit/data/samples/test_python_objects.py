"""Samples in memory: arrays, pairs of samples and labels, and DataFrames."""

from __future__ import annotations

import numpy as np
import pytest

from tests.support.samples.files import read, spec, values
from tinymlaas import compute_features
from tinymlaas.contract.errors import UsageError
from tinymlaas.data.samples.formats.python_objects import pack_samples

X = np.random.default_rng(0).normal(size=(12, 3)).astype("f4")
Y = np.arange(12) % 2
WORDS = np.array(["None", "a, b"], object)[Y]
ORDER = np.random.default_rng(1).permutation(12)


@pytest.fixture
def pd():
    import pandas

    return pandas


def _read(source, *inputs):
    file = pack_samples(source, "data")
    inputs = inputs or (spec(1, 3),)
    return read(file.data, *inputs, output=spec(1, 2), name=file.name, classes=("None", "a, b"))


@pytest.mark.parametrize(
    "source", [(X, Y), (X.tolist(), list(WORDS)), ({"image": X}, np.eye(2)[Y]), (X, Y[:, None])]
)
def test_a_pair_is_samples_and_their_labels(source):
    found = _read(source)
    np.testing.assert_array_equal(values(found)[:, 0], X)
    np.testing.assert_array_equal(found.labels, Y)


def test_a_pair_may_have_an_input_called_y():
    found = _read(({"x": X, "y": -X}, Y), spec(1, 3, name="x"), spec(1, 3, name="y"))
    np.testing.assert_array_equal(values(found, 1)[:, 0], -X)
    np.testing.assert_array_equal(found.labels, Y)


@pytest.mark.parametrize(
    ("source", "said"),
    [
        ((X, Y[:5]), r"x has the shape \(12, 3\) and y \(5,\)"),
        ([X, Y], "cannot be made one array"),
        (iter(X), "is not an array of numbers"),
    ],
)
def test_objects_that_are_no_samples_are_refused_with_the_cause(source, said):
    with pytest.raises(UsageError, match=said):
        pack_samples(source, "data")


@pytest.mark.full_setup
@pytest.mark.parametrize(
    "names", [None, ["a", "b", "c"], ["x", "y", "z"], ["400", "410", "420"], ["age", "class", "y"]]
)
def test_a_shuffled_data_frame_gives_its_rows_and_labels(pd, names):
    frame = pd.DataFrame(X, columns=names, index=ORDER)
    sources = [(frame, pd.Series(WORDS)), (frame, pd.DataFrame({"kind": Y})), (frame, np.eye(2)[Y])]
    sources += [frame.assign(labels=Y), frame.assign(labels=pd.Categorical(WORDS))]
    for source in sources:
        found = _read(source)
        np.testing.assert_array_equal(values(found)[:, 0], X)
        np.testing.assert_array_equal(found.labels, Y)


@pytest.mark.full_setup
def test_the_index_of_a_shuffled_data_frame_is_no_input_in_its_csv_file(pd):
    frame = pd.DataFrame(X, columns=["a", "b", "c"], index=ORDER).assign(label=Y)
    for text in (frame.to_csv(), frame.reset_index().to_csv(index=False)):
        found = read(text.encode(), spec(1, 3), name="d.csv")
        np.testing.assert_array_equal(values(found)[:, 0], X)


@pytest.mark.full_setup
def test_a_data_frame_keeps_rows_whose_values_are_all_missing(pd):
    frame = pd.DataFrame({"a": pd.array([1, None, 3], "Int64"), "b": [0.5, np.nan, 1.0]})
    found = read(pack_samples(frame, "d").data, spec(1, 2), name="d.csv", gaps=True)
    np.testing.assert_array_equal(values(found)[:, 0], [[1, 0.5], [np.nan, np.nan], [3, 1]])


@pytest.mark.full_setup
def test_a_data_frames_index_of_times_gives_the_rate_of_its_log(pd):
    motion = {"kind": "motion", "sample_rate": 50, "axes": 3, "resolution": 0.125, "window": 64}
    ranges = pd.date_range("2026-01-01", periods=256, freq="10ms", tz="UTC")
    for index in (ranges, ranges.tz_localize(None), ranges - ranges[0]):
        frame = pd.DataFrame(np.ones((256, 3)), columns=["ax", "ay", "az"], index=index)
        with pytest.warns(UserWarning, match="100 Hz|is the time|columns used") as notes:
            assert len(compute_features(motion, frame)) == 2
        assert any("show 100 Hz" in str(note.message) for note in notes)
