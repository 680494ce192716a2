"""The front end that only scales: its numbers, its channels, and the scalers that it stands for."""

from __future__ import annotations

import io
import json
import pickle

import numpy as np
import pytest
from pydantic import ValidationError
from sklearn import preprocessing

import tinymlaas
from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.scale_front_end import (
    ScaleFrontEnd,
    scale_front_end,
    scale_hops,
)
from tinymlaas.contract.requests.options_model import build_options_model
from tinymlaas.contract.tensors import Quantization, TensorSpec
from tinymlaas.contract.wire import parse_stored
from tinymlaas.models.features.scaling import Scaler
from tinymlaas.module.verify.reference.front_ends import find_readings
from tinymlaas.prepare.quantise.calibration import load_calibration

# Air pressure, gravity, light, and a column that never changes.
_NOISE = np.random.default_rng(0).standard_normal((200, 4))
ROWS = ([101325, 9.81, 300, 7] + _NOISE * [40, 0.02, 250, 0]).astype("f4").astype(float)
AXES = {"kind": "scale", "mean": [1, 20, 300], "std": [2, 4, 8]}


def fit(keys: dict, *shape: int, **feeds) -> ScaleFrontEnd:
    spec = TensorSpec(name="x", shape=shape, **{"dtype": "float32"} | feeds)
    return scale_front_end(tinymlaas.read_features(keys), spec)


@pytest.mark.parametrize(
    "scaler",
    [
        preprocessing.StandardScaler(),
        preprocessing.StandardScaler(with_mean=False),
        preprocessing.StandardScaler(with_std=False),
        preprocessing.MinMaxScaler(),
        preprocessing.MinMaxScaler((-1, 3), clip=True),
        preprocessing.RobustScaler(),
        preprocessing.RobustScaler(with_centering=False, with_scaling=False),
        preprocessing.MaxAbsScaler(),
    ],
    ids=str,
)
def test_a_fitted_scaler_gives_what_its_transform_does(scaler) -> None:
    ours = tinymlaas.compute_features(scaler.fit(ROWS[:20]), ROWS)
    np.testing.assert_allclose(ours, scaler.transform(ROWS), rtol=3e-7, atol=1e-9)


def test_an_integer_input_gets_the_nearest_step() -> None:
    steps = Quantization(scale=0.0173, zero_point=-11)
    scaler = preprocessing.StandardScaler().fit(ROWS)
    scaling = fit({"scaler": scaler}, 1, 4, dtype="int8", quantization=steps)
    theirs = np.round(scaler.transform(ROWS) / steps.scale - 11).clip(-128, 127)
    assert np.array_equal(Scaler(scaling).scale(ROWS), theirs)
    assert (Scaler(scaling).scale(np.full(4, np.nan)) == -11).all()


def test_verification_finds_the_readings_behind_each_step() -> None:
    scaling = fit(AXES, 1, 3, dtype="int8", quantization=Quantization(scale=0.1, zero_point=5))
    steps = np.arange(-128, 128, dtype="i1").repeat(3).reshape(-1, 1, 3)
    readings = find_readings(scaling, steps, np.random.RandomState(0))
    assert np.array_equal(Scaler(scaling).scale(readings), steps)


@pytest.mark.parametrize(
    ("shape", "layout", "channel_of"),
    [
        ((1, 5, 3), None, lambda i: i % 3),
        ((1, 5, 3, 1), None, lambda i: i % 3),
        ((1, 3, 5), None, lambda i: i // 5),
        ((1, 3, 3), "channels-first", lambda i: i // 3),
        ((1, 12), "channels-last", lambda i: i % 3),
        ((1, 12), "channels-first", lambda i: i // 4),
    ],
)
def test_each_value_gets_the_numbers_of_its_channel(shape, layout, channel_of) -> None:
    ours = Scaler(fit(AXES | {"layout": layout}, *shape)).scale(np.zeros(shape)).ravel()
    assert ours.tolist() == [(-0.5, -5, -37.5)[channel_of(i)] for i in range(ours.size)]


@pytest.mark.parametrize(
    ("keys", "shape", "cause"),
    [
        (AXES, (1, 3, 3), "two ways"),
        (AXES, (1, 12), "two ways"),
        (AXES, (1, 6, 4), "3 channels"),
        (AXES | {"layout": "channels-first"}, (1, 5, 3), "first axis"),
        (AXES | {"std": [1, 2]}, (1, 3), "2 and 3"),
        (AXES | {"std": [1, 0, 1]}, (1, 3), "std"),
        (AXES | {"mean": float("nan")}, (1, 3), "mean"),
        (AXES | {"means": 1}, (1, 3), '"mean"'),
        ({"kind": "scale"}, (1, 3), "needs mean"),
        ({"scaler": preprocessing.StandardScaler()}, (1, 3), "not fitted"),
        ({"scaler": preprocessing.Normalizer()}, (1, 3), "Normalizer"),
    ],
)
def test_what_does_not_fit_is_refused(keys, shape, cause) -> None:
    with pytest.raises(UsageError, match=cause):
        fit(keys, *shape)


def test_a_stream_refuses_numbers_that_depend_on_time() -> None:
    hop = TensorSpec(name="x", shape=(1, 3, 3), dtype="float32")
    assert scale_hops(fit(AXES, 1, 6, 3), hop, 1).split == (3, 3, 1)
    with pytest.raises(UsageError, match="place in the window"):
        scale_hops(fit({"kind": "scale", "mean": np.arange(6)}, 1, 6, 3), hop, 1)


def test_a_request_never_makes_a_server_load_a_scaler(tmp_path) -> None:
    path = tmp_path / "scaler.pkl"
    path.write_bytes(pickle.dumps(preprocessing.StandardScaler().fit(ROWS)))
    request = build_options_model(bytes)
    for field in ({"scaler": str(path)}, f"scaler = {json.dumps(str(path))}", str(path)):
        with pytest.raises(UsageError):
            tinymlaas.read_features(request(features=field).to_job_options(bytes).features)
    with pytest.raises(UsageError, match="own machine"):
        tinymlaas.read_features(path.read_bytes())


def test_a_stored_scaling_with_an_unknown_key_is_not_misread() -> None:
    stored = fit(AXES, 1, 3).model_dump(mode="json")
    assert parse_stored(json.dumps(stored).encode(), ScaleFrontEnd, strict=True) == fit(AXES, 1, 3)
    stored["features"]["exponent"] = 2
    with pytest.raises(ValidationError):
        parse_stored(json.dumps(stored).encode(), ScaleFrontEnd)


def test_calibration_scales_readings_and_doubts_scaled_ones() -> None:
    scaler = preprocessing.StandardScaler().fit(ROWS)
    inputs = [TensorSpec(name="x", shape=(1, 4), dtype="float32")]
    for rows, is_doubted in ((ROWS, False), (scaler.transform(ROWS), True)):
        np.save(file := io.BytesIO(), rows)
        features = tinymlaas.read_features(scaler)
        loaded = load_calibration(file.getvalue(), "rows.npy", inputs, *inputs, features=features)
        scaled = np.concatenate([sample[0] for sample in loaded.samples.samples])
        np.testing.assert_allclose(scaled, scaler.transform(rows), 1e-6, 1e-9)
        assert any(map(Code.SCALED_TWICE.matches, loaded.warnings)) is is_doubted


def test_check_names_the_numbers_or_the_layout_that_match() -> None:
    rows = _NOISE[:, :3]
    assert tinymlaas.check_features(AXES, rows, (rows - [1, 20, 300]) / [2, 4, 8]).matches
    report = tinymlaas.check_features(AXES, rows, rows * [2, 3, 4] + 1)
    changes = {change.key: change.value for change in report.changes}
    assert changes == {"mean": None, "std": None, "scale": (2, 3, 4), "offset": (1, 1, 1)}
    flat = rows.reshape(-1, 12)
    theirs = (flat - np.repeat([1, 20, 300], 4)) / np.repeat([2, 4, 8], 4)
    (change,) = tinymlaas.check_features(AXES | {"layout": "channels-last"}, flat, theirs).changes
    assert (change.key, change.value) == ("layout", "channels-first")
