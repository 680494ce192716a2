"""The C of front ends gives the bits of `compute_features`, on real and simulated cores.

`tests/unit/models/features/` holds these against the libraries that define the features.
"""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

from tests.support.compiler.signal_front_ends import (
    _FLOAT,
    _INT8,
    _INT16,
    _SMALL,
    computed,
    end_of,
    filters,
    kinds,
    scalings,
    variants,
)
from tests.support.feature_libraries import CASES
from tinymlaas.contract.front_ends.features import FrontEnd
from tinymlaas.models.features.extraction import Extractor
from tinymlaas.models.features.scaling import Scaler
from tinymlaas.module.verify.reference.front_ends import make_signals


def check(ends: list[FrontEnd], board: str, folder: Path, cache: Path, count: int = 12) -> None:
    signals = [make_signals(end, np.random.RandomState(n), count) for n, end in enumerate(ends)]
    for signal in signals:  # silence, both limits, and the loudest tone
        signal[1], signal[2], signal[3] = 0, -32768, 32767
        signal[4].reshape(-1)[:] = np.resize([32767, 32767, -32768, -32768], signal[4].size)
    samples = [list(each) for each in zip(*signals, strict=True)]
    outputs = computed(ends, board, samples, folder, cache)
    for number, (end, signal) in enumerate(zip(ends, signals, strict=True)):
        extractor = Extractor(end)
        expected = np.stack([extractor([call])[0] for call in signal])
        got = np.stack([each[number] for each in outputs])
        assert np.array_equal(got, expected), end.features
        assert len(np.unique(expected)) > 4, end.features


@pytest.mark.parametrize("ends", [kinds, variants, filters])
@pytest.mark.parametrize(
    ("board", "fpu"),
    [
        ("nucleo-l4r5zi", True),
        ("rpi-pico", False),
        *(
            pytest.param(*each, marks=pytest.mark.slow)
            for each in (
                *(("host", True), ("host", False), ("mps3-an547", True), ("mps3-an547", False)),
                *(("esp32-c3-devkitm-1", False), ("rpi-pico", True)),
            )
        ),
    ],
)
def test_each_c_front_end_is_bit_exact_with_python(ends, board, fpu, tmp_path, cache) -> None:
    check(ends(fpu=fpu), board, tmp_path, cache)


@pytest.mark.parametrize(
    "board",
    [
        "nucleo-l4r5zi",
        *(pytest.param(x, marks=pytest.mark.slow) for x in ("rpi-pico", "arduino-mega2560")),
    ],
)
def test_each_c_scaling_is_bit_exact_with_python(board, tmp_path, cache) -> None:
    ends, random, readings = scalings(), np.random.default_rng(0), []
    for end in ends:
        mean, std = (
            np.reshape(x, (-1, 1)) for x in (end.features.mean or 0, end.features.std or 1)
        )
        values = mean + std * random.normal(0, 2, (9, *end.split))
        values[1], values[2], values[3] = np.nan, -np.inf, 3e38
        readings.append(values.astype("f4").reshape(9, *end.feeds.shape))
    outputs = computed(ends, board, [*map(list, zip(*readings, strict=True))], tmp_path, cache)
    for number, (end, values) in enumerate(zip(ends, readings, strict=True)):
        expected = Scaler(end).scale(values)
        np.testing.assert_array_equal(np.stack([each[number] for each in outputs]), expected)
        assert len(np.unique(expected)) > 9


@pytest.mark.slow
@pytest.mark.parametrize("fpu", [True, False])
def test_c_front_end_matches_python_for_any_size_and_framing(fpu, tmp_path, cache) -> None:
    random, ends = np.random.RandomState(5), []
    for fft in (4, 6, 7, 16, 18, 50, 62, 77, 128, 169, 360, 4096):
        window = random.randint(max(fft // 2, 4), fft + 1)
        keys = _SMALL | {"fft": fft, "window": window, "hop": random.randint(1, 2 * fft)}
        keys |= {"preemphasis": 0.9 * random.randint(2), "power": 1 + random.randint(2)}
        how = [{"continuous": True, "top_db": None}, {}, {"center": True}][len(ends) % 3]
        ends.append(end_of(keys | {"center": False} | how, 3, _FLOAT, fpu=fpu))
    ends.append(end_of(CASES["motion-odd"].keys | {"layout": "bands-first"}, 2, _INT16, fpu=fpu))
    ends.append(end_of(CASES["micro-long"].keys | {"hop": 1100, "continuous": True}, 2, _FLOAT))
    check(ends, "host", tmp_path, cache)


@pytest.mark.slow
@pytest.mark.parametrize("board", ["arduino-mega2560", "msp-exp430f5529lp"])
def test_fixed_point_front_end_works_with_16_bit_int(board, tmp_path, cache) -> None:
    stream = {"continuous": True, "hop": 24}
    mel = _SMALL | {"fft": 40, "center": False, "top_db": None, "power": 1, "preemphasis": 0.9}
    micro = CASES["micro-8k"].keys | {"window": 60, "num_channels": 6, "pcan": True, "scale": 0.1}
    motion = CASES["motion"].keys | {"window": 32, "axes": 2}
    ends = [end_of(keys | stream, 1, _INT8, fpu=False) for keys in (mel, micro, motion)]
    check(ends, board, tmp_path, cache, 8)


@pytest.mark.slow
@pytest.mark.parametrize("board", ["arduino-mega2560", "msp-exp430f5529lp"])
def test_front_end_variants_work_with_16_bit_int(board, tmp_path, cache) -> None:
    kaldi = {"kind": "mfcc", "like": "kaldi", "sample_rate": 8000, "window": 30, "hop": 20}
    kaldi |= {"bands": 6, "coefficients": 4, "normalize": "peak", "subtract_mean": True}
    plain = {"kind": "spectrogram", "like": "tf.raw_ops", "sample_rate": 8000, "window": 30}
    all_keys = (
        kaldi | {"deltas": 1},
        plain | {"hop": 8, "scale": 9},
        plain | {"hop": 8, "log": "db"},
        plain | {"hop": 8, "log": "db", "filter_b": [0.2], "filter_a": [1, -0.8]},
    )
    check([end_of(keys, 3, _INT8, fpu=False) for keys in all_keys], board, tmp_path, cache, 8)
