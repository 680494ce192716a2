"""Axes of motion with their own resolutions, and samples beyond the sensor's range."""

import io

import numpy as np
import pytest
from scipy.signal import welch

from tinymlaas import Features, UsageError, compute_features, read_features
from tinymlaas.contract.front_ends.features import front_end
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.data.samples import ModelTensors, load
from tinymlaas.data.user_files.excerpts import Excerpt, ExcerptReader

SHARED = {"kind": "motion", "sample_rate": 62.5, "axes": 3, "window": 125, "resolution": 0.001}
OWN = SHARED | {"resolution": [0.001, 0.001, 0.01]}
SIGNAL = np.random.default_rng(0).uniform(-1, 1, (2, 250, 3)) * [2, 2, 180]


def loaded(keys, clips):
    feeds = TensorSpec(name="x", shape=(1, 2, 54), dtype="float32")
    end, file = front_end(read_features(keys), feeds, continuous=False, fpu=True), io.BytesIO()
    np.save(file, clips)
    ends = ModelTensors([end.input], front_end=end)
    return load(ExcerptReader(Excerpt.whole(file.getvalue())), "a.npy", ends)


@pytest.mark.parametrize("arithmetic", ["float", "fixed"])
def test_each_axis_has_the_features_of_its_own_unit(arithmetic):
    got = compute_features(OWN | {"arithmetic": arithmetic}, SIGNAL).reshape(2, 2, 3, -1)
    windows = SIGNAL.reshape(2, 2, 125, 3).mT
    np.testing.assert_allclose(got[..., 0], windows.mean(-1), atol=2e-3)
    np.testing.assert_allclose(got[..., 1], windows.std(-1), rtol=1e-3)
    density = welch(windows, 62.5, nperseg=32)[1][..., 1:]
    np.testing.assert_allclose(got[..., 2:], np.log10(density), atol=2e-3)


@pytest.mark.parametrize("clips", [SIGNAL, SIGNAL.mT, SIGNAL.reshape(2, -1)])
def test_a_file_is_rounded_to_the_steps_of_each_axis(clips):
    found = loaded(OWN, clips)
    assert np.array_equal(found.inputs[0][:, 0], np.round(SIGNAL / OWN["resolution"]))
    assert "clipped" not in "".join(found.remarks)
    assert np.array_equal(loaded(OWN, found.inputs[0]).inputs[0], found.inputs[0])


def test_even_one_clipped_sample_is_reported_with_its_axis():
    signal = SIGNAL / [1, 1, 100]
    signal[1, 7, 1] = -40
    said = "1 of 500 samples of axis 1 beyond ±32.768, where"
    with pytest.warns(UserWarning, match=said):
        compute_features(SHARED, signal)
    assert said in loaded(SHARED, signal).remarks[0]


def test_resolution_list_needs_one_value_per_axis():
    with pytest.raises(UsageError, match="one for each of the 3 axes"):
        read_features(SHARED | {"resolution": [0.1, 0.2]})
    alike, own = read_features(SHARED | {"resolution": [0.001] * 3}), read_features(OWN)
    assert alike.definition == read_features(SHARED).definition
    assert Features.model_validate_json(own.model_dump_json()) == own


def test_readings_that_are_mostly_clipped_get_advice_on_their_unit():
    in_mg = 1000 * SIGNAL / [1, 1, 100]
    assert loaded(SHARED, in_mg).remarks[0].endswith("such as from mg to g")
