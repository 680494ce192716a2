"""Front ends with Helium, Arm's DSP extension and the S3's vector unit equal `compute_features`."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

from tests.support.compiler.signal_front_ends import computed, end_of
from tests.support.optional import optional
from tinymlaas.contract.front_ends.features import FrontEnd
from tinymlaas.models.features.extraction import Extractor
from tinymlaas.module.verify.reference.front_ends import make_signals
from tinymlaas.targets import xtensa

M55, M4, S3 = "mps3-an547", "nucleo-l4r5zi", "esp32-s3-devkitc-1"
_NEEDS_XTENSA = pytest.mark.skipif(
    not xtensa.tools_installed(), reason=optional("this distribution has no clang-22")
)
_BOARDS = (M55, M4, pytest.param(S3, marks=_NEEDS_XTENSA))
_SIGNS = {M55: "nn_micro_cmul4", M4: "nn_micro_turn2", S3: "ee.vmulas.s16"}
_FLOAT = ("float32", None)


def draw_micro(fft: int, random: np.random.RandomState) -> FrontEnd:
    keys = {
        "kind": "micro",
        "sample_rate": 16000,
        "window": random.randint(fft // 2 + 1, fft + 1),
        "hop": random.randint(fft // 2, fft + 9),
        "bands": random.randint(1, min(fft // 2, 70)),
        "high": random.randint(6000, 8000),
        "smoothing_bits": random.randint(6, 15),
        "even_smoothing": random.rand(),
        "odd_smoothing": random.rand() / 8,
        "min_signal_remaining": random.choice([0.05, 0.7, 1.0]).item(),
        "pcan": bool(random.randint(2)),
        "gain_bits": random.randint(18, 31),
        "scale_shift": 10,  # so that the logarithm hides little
        "continuous": bool(random.randint(2)),
    }
    return end_of(keys, 2, _FLOAT)


def draw_mel(fft: int, random: np.random.RandomState) -> FrontEnd:
    keys = {
        "kind": random.choice(["mfcc", "log-mel", "spectrogram"]).item(),
        "like": "librosa",
        "sample_rate": 8000,
        "fft": fft,
        "window": random.randint(fft // 2, fft + 1),
        "hop": random.randint(1, fft),
        "preemphasis": 0.9 * random.randint(2),
        "power": 1 + random.randint(2),
        "center": False,
        "top_db": None,
        "continuous": bool(random.randint(2)),
    }
    if keys["kind"] != "spectrogram":
        keys["bands"] = random.randint(1, 44)
    if keys["kind"] == "mfcc":
        keys["coefficients"] = random.randint(1, keys["bands"] + 1)
    return end_of(keys, 2, _FLOAT)


def make_hard_signals(end: FrontEnd) -> np.ndarray:
    """Return usual signals, extreme ones, and square waves that overflow an FFT of 16 bits."""
    signals = make_signals(end, np.random.RandomState(0), 16)
    rows = signals.reshape(len(signals), -1)
    length = end.features.definition.window
    at = np.arange(rows.shape[1]) - rows.shape[1] + length  # 0 begins the last frame
    rows[1], rows[2], rows[3] = 0, -32768, 32767
    rows[4] = np.resize([32767, 32767, -32768, -32768], at.size)
    rows[5] = np.where(at == length // 2, -32768, at % 7)
    hann = np.sin(np.pi * (at + 0.5) / length) ** 2
    for row, period in ((6, 8), (7, 16)):
        wave = np.sign(np.cos(2 * np.pi * (at // 2) / period - np.pi / 2 * (at % 2) + 0.1))
        rows[row] = wave * np.minimum(250 / hann, 32767)
    return signals


def check(ends: list[FrontEnd], board: str, folder: Path, cache: Path, **how) -> str:
    """Compare a module of all `ends` with Python, and return its C."""
    signals = [*map(make_hard_signals, ends)]
    samples = [list(each) for each in zip(*signals, strict=True)]
    outputs = computed(ends, board, samples, folder, cache, **how)
    for number, (end, signal) in enumerate(zip(ends, signals, strict=True)):
        extractor = Extractor(end)
        expected = np.stack([extractor([call])[0] for call in signal])
        got = np.stack([each[number] for each in outputs])
        np.testing.assert_array_equal(got, expected, str(end.features))
        assert len(np.unique(expected)) > 2, end.features
    return (folder / "model.c").read_text()


@pytest.mark.parametrize("board", _BOARDS)
@pytest.mark.parametrize(
    "sizes", [(32, 64, 256), pytest.param((8, 16, 128, 1024, 2048, 4096), marks=pytest.mark.slow)]
)
def test_micro_front_end_keeps_its_bits_with_random_settings(sizes, board, tmp_path, cache):
    random = np.random.RandomState(len(sizes))
    unpadded = {"kind": "micro", "sample_rate": 16000, "window": 512, "pcan": False}
    ends = [end_of(unpadded, 1, _FLOAT), *(draw_micro(fft, random) for fft in sizes)]
    assert _SIGNS[board] in check(ends, board, tmp_path, cache)


@pytest.mark.parametrize(
    "sizes",
    [(16, 90, 77, 512), pytest.param((18, 20, 62, 105, 400, 1024, 4096), marks=pytest.mark.slow)],
)
def test_float_front_end_keeps_its_bits_with_helium(sizes, tmp_path, cache):
    random = np.random.RandomState(len(sizes))
    ends = [draw_mel(fft, random) for fft in sizes]
    assert "nn_mel_energies(bins" in check(ends, M55, tmp_path, cache)


def test_roots_with_helium_are_rounded_as_by_numpy(tmp_path, cache):
    keys = {"kind": "spectrogram", "like": "tf.raw_ops", "sample_rate": 8000, "window": 256}
    check([end_of(keys | {"hop": 16, "power": 1}, 60, _FLOAT)], M55, tmp_path, cache)


def list_small_front_ends() -> list[FrontEnd]:
    mfcc = {"kind": "mfcc", "like": "kaldi", "sample_rate": 8000, "window": 50, "hop": 20}
    mfcc |= {"bands": 9, "coefficients": 6, "continuous": True}
    return [draw_micro(128, np.random.RandomState(1)), end_of(mfcc, 1, _FLOAT)]


@pytest.mark.slow
@pytest.mark.parametrize("board", _BOARDS[::2])
def test_a_build_without_the_vector_unit_keeps_the_bits(board, tmp_path, cache):
    flags = ("-DNN_PLAIN_VECTORS", "-DTK_NO_PIE")
    check(list_small_front_ends(), board, tmp_path, cache, flags=flags)


@pytest.mark.slow
@pytest.mark.parametrize("board", _BOARDS)
def test_tables_can_lie_in_ram(board, tmp_path, cache):
    text = check(list_small_front_ends(), board, tmp_path, cache, options={"weights": "ram"})
    assert text.count("_window = (const void *)in") == 2


@pytest.mark.parametrize("objective", ["flash", "ram"])
def test_a_module_for_size_has_plain_front_ends(objective, tmp_path, cache):
    text = check(list_small_front_ends(), M55, tmp_path, cache, options={"objective": objective})
    assert "arm_mve.h" not in text
