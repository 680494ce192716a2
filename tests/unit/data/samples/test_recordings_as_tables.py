"""Recordings with a row for each step of time: for a stream's hops, and for calibration."""

from __future__ import annotations

import io

import numpy as np
import pytest

from tests.support.samples.loading import load_samples
from tinymlaas.client.orders.feature_files import compute_features, read_features
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.stream import StreamRequest, Window
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.data.samples import ModelTensors
from tinymlaas.data.samples.formats.clips import CutSettings
from tinymlaas.data.samples.recordings import load_recording_part
from tinymlaas.data.user_files.excerpts import Excerpt
from tinymlaas.prepare.quantise.calibration import load_calibration

SIGNAL = np.random.default_rng(0).integers(-999, 999, (50, 3)) / 8
TIME = np.arange(50) * 20


def _spec(*shape: int, name: str = "x") -> TensorSpec:
    return TensorSpec(name=name, shape=shape, dtype=DType.FLOAT32)


def _table(header: str, *columns: np.ndarray) -> bytes:
    file = io.BytesIO()
    np.savetxt(file, np.column_stack(columns), "%g", ",", header=header, comments="")
    return file.getvalue()


def _steps(table: bytes, width: int = 3):
    window = Window(inputs=(0,), axis=2, length=16, hop=4)
    return load_recording_part(
        Excerpt.whole(table), "a.csv", ModelTensors([_spec(1, width, 4)]), CutSettings(window)
    )


@pytest.mark.parametrize(
    "header", ["time,ax,ay,az", "timestamp,x,y,z", "Time (s),a,b,c", "t,x,y,z"]
)
def test_a_first_column_of_times_is_ignored(header: str) -> None:
    for table in (_table(header, TIME, SIGNAL), _table(f"{header},label", TIME, SIGNAL, TIME * 0)):
        found = _steps(table)
        np.testing.assert_array_equal(found.inputs[0].reshape(50, 3), SIGNAL)
        assert "is the time and was ignored" in found.remarks[0]


def test_time_column_is_kept_if_the_model_takes_it() -> None:
    found = load_samples(_table("time,a,b,c", TIME, SIGNAL), "a.csv", [_spec(1, 4)])
    assert found.samples[2][0][0, 0] == 40


def test_a_stream_reads_a_log_without_headings_that_ends_with_labels() -> None:
    rows = np.c_[np.sin(SIGNAL), np.arange(len(SIGNAL)) // 25]
    found = _steps("\n".join(",".join(map(str, row)) for row in rows.tolist()).encode())
    assert found.labels.tolist() == [0] * 25 + [1] * 25


def test_columns_that_do_not_fit_are_named() -> None:
    with pytest.raises(UsageError, match=r"a row has 4 values \(n, a, b, c\), but a step .* has 3"):
        _steps(_table("n,a,b,c", np.sin(TIME), SIGNAL))
    with pytest.raises(UsageError, match="a row has 3 values"):  # not two rows, with time across
        _steps(_table("a,b,c", SIGNAL), width=2)


@pytest.mark.parametrize("shape", [(1, 3, 16), (1, 16, 3)])
def test_a_stream_is_calibrated_with_the_windows_of_a_recording(shape: tuple[int, ...]) -> None:
    table = _table("time,a,b,c,label", TIME, SIGNAL, TIME >= 500)
    found = load_calibration(
        table, "a.csv", [_spec(*shape)], _spec(1, 2), stream=StreamRequest(hop=8)
    )
    for start, (window,) in zip(range(0, 35, 8), found.samples.samples, strict=True):
        steps = window[0].T if shape[1] == 3 else window[0]
        np.testing.assert_array_equal(steps, SIGNAL[start : start + 16])
    assert found.labels.tolist() == [0, 0, 1, 1, 1]
    with pytest.raises(UsageError, match="give one sample per row"):
        load_calibration(table, "a.csv", [_spec(*shape)], _spec(1, 2))


def test_recording_is_windowed_before_feature_extraction() -> None:
    keys = {"kind": "motion", "sample_rate": 50, "axes": 3, "resolution": 0.125, "window": 16}
    features, asked = read_features(keys), StreamRequest(hop=1)
    ends = [_spec(1, 2, features.definition.width)], _spec(1, 2)
    found = load_calibration(
        _table("a,b,c", SIGNAL), "a.csv", *ends, features=features, stream=asked
    )
    _, (second,) = found.samples.samples
    np.testing.assert_array_equal(second[0], compute_features(features, SIGNAL[16:48]))


def test_recording_that_cannot_be_windowed_is_refused_with_a_reason() -> None:
    table, asked = _table("a,b,c", SIGNAL), StreamRequest(hop=8)
    with pytest.raises(UsageError, match="has 50 steps of time, and a window takes 64"):
        load_calibration(table, "a.csv", [_spec(1, 3, 64)], _spec(1, 2), stream=asked)
    inputs = [_spec(1, 3, 16), _spec(1, 4, name="h")]
    with pytest.raises(UsageError, match="calibration needs whole windows"):
        load_calibration(table, "a.csv", inputs, _spec(1, 2), stream=asked)
