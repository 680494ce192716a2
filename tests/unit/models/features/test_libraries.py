"""`compute_features` against the libraries that define each kind of features."""

from __future__ import annotations

import ctypes
import platform
from importlib.util import find_spec

import numpy as np
import pytest

from tests.support import feature_libraries as libraries
from tests.support.feature_libraries import CASES, RECORDED, Case, signal_for
from tests.support.optional import optional
from tinymlaas import compute_features
from tinymlaas.models.features.micro_tables import _log1pf


def hold(case: Case, signal: np.ndarray, theirs: np.ndarray) -> None:
    if case.keys["kind"] == "micro":
        assert np.array_equal(compute_features(case.keys, signal), theirs), case.keys
        return
    for arithmetic, share in (("float", 1e-4), ("fixed", case.fixed_error)):
        ours = compute_features(case.keys | {"arithmetic": arithmetic}, signal)
        assert ours.shape == theirs.shape, case.keys
        assert np.abs(ours - theirs).max() <= share * np.ptp(theirs), (arithmetic, case.keys)


@pytest.mark.parametrize("name", CASES)
def test_features_match_recorded_library_outputs(name: str) -> None:
    with np.load(RECORDED) as recorded:
        hold(CASES[name], signal_for(CASES[name].keys), recorded[name])


def test_tflm_mel_values_match_glibc_to_the_last_bit() -> None:
    if platform.libc_ver() != ("glibc", "2.36"):
        pytest.skip(optional("the C library is not glibc 2.36"))
    log1pf = ctypes.CDLL("libm.so.6").log1pf
    log1pf.restype, log1pf.argtypes = ctypes.c_float, [ctypes.c_float]
    hertz = np.union1d(np.arange(801) * 10, np.arange(513) * 15.625).astype(np.float32)
    assert _log1pf(hertz).tolist() == [log1pf(each) for each in (hertz / np.float32(700)).tolist()]


def _drawn(library: str, random: np.random.RandomState) -> list[Case]:
    def pick(*values):
        return values[random.randint(len(values))]

    kind, rate = pick("log-mel", "mfcc"), pick(8000, 16000, 22050, 44100)
    fft = pick(256, 320, 400, 441, 512, 640, 1000, 1024)
    window, hop = pick(fft, random.randint(fft // 2, fft)), random.randint(60, fft)
    bands, low, high = pick(13, 20, 32), pick(0, 20, 300), pick(rate // 2, 3500)
    sizes = {"n_fft": fft, "win_length": window, "hop_length": hop, "n_mels": bands}
    sizes |= {"center": pick(True, False), "pad_mode": pick("constant", "reflect")}
    deltas, reach = pick(1, 2), pick(1, 2, 3)
    if library == "kaldi_native_fbank":
        asked = {"frame_length": pick(20, 25, 32), "frame_shift": pick(10, 12.5, 20)}
        asked |= {"num_mel_bins": bands, "low_freq": low, "high_freq": pick(0, -400, 3500)}
        asked |= {"snip_edges": pick(True, False), "remove_dc_offset": pick(True, False)}
        asked |= {"window_type": pick("povey", "hanning", "hamming", "rectangular")}
        asked |= {"preemphasis_coefficient": pick(0, 0.9, 0.97)}
        if kind == "mfcc":
            asked |= {"use_energy": pick(True, False), "cepstral_lifter": pick(0, 22)}
        return [libraries.kaldi(kind, rate, **asked)]
    if library == "python_speech_features":
        asked = {"samplerate": rate, "winlen": pick(0.02, 0.025, 0.032), "nfft": fft}
        asked |= {"winstep": pick(0.01, 0.02), "nfilt": bands, "lowfreq": low, "highfreq": high}
        asked |= {"preemph": pick(0, 0.97), "hamming": pick(True, False)}
        if kind == "mfcc":
            asked |= {"appendEnergy": pick(True, False), "ceplifter": pick(0, 22)}
        return [libraries.speech_features(kind, pick(0, deltas), reach, **asked)]
    if library == "librosa":
        sizes |= {"fmin": low, "fmax": high, "htk": pick(True, False), "power": pick(1, 2)}
        short = libraries.librosa(kind, sr=rate, **sizes | {"hop_length": min(hop, 300)})
        return [
            libraries.librosa(kind, sr=rate, **sizes),
            libraries.with_deltas(short, deltas, 2 * reach + 1),
            libraries.spectrogram(library, fft, win_length=window),
        ]
    if library == "torchaudio":
        plain = libraries.torchaudio(kind, rate, pick(0, 0.97), f_min=low, f_max=high, **sizes)
        asked = {"snip_edges": pick(True, False), "subtract_mean": pick(True, False)}
        return [
            plain,
            libraries.with_deltas(plain, deltas, 2 * reach + 1),
            libraries.spectrogram(library, fft, win_length=window, power=pick(1, 2)),
            libraries.torchaudio_kaldi(kind, num_mel_bins=bands, low_freq=low, **asked),
        ]
    if library == "scipy":
        return [libraries.motion(random.randint(64, 300), hop, random.randint(8, 64))]
    mel = {"num_mel_bins": bands, "lower_edge_hertz": low, "upper_edge_hertz": high}
    micro = {"num_channels": bands, "lower_band_limit": low, "upper_band_limit": 3500}
    micro |= {"enable_pcan": pick(True, False), "odd_smoothing": pick(0.06, 0.3)}
    operator = {"lower_frequency_limit": low, "upper_frequency_limit": high}
    return [
        libraries.tf_raw_ops("mfcc", rate, window, hop, filterbank_channel_count=bands, **operator),
        libraries.tf_raw_ops("spectrogram", rate, window, hop),
        libraries.spectrogram("tf.signal", fft + fft % 2, frame_length=window, frame_step=hop),
        libraries.tf_signal(kind, rate, window, hop, pick(None, fft + fft % 2), **mel),
        libraries.micro(pick(8000, 16000), pick(10, 25, 30, 40), pick(5, 10), **micro),
    ]


LIGHT = ("kaldi_native_fbank", "python_speech_features")
HEAVY = sorted({case.library for case in CASES.values()} - {*LIGHT})


@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize(
    "library", [*LIGHT, *(pytest.param(each, marks=pytest.mark.slow) for each in HEAVY)]
)
def test_features_match_libraries_for_random_settings_and_signals(library: str) -> None:
    if library not in LIGHT and find_spec(library) is None:
        pytest.skip(optional(f"{library} is not installed"))
    random = np.random.RandomState(1)
    cases = [case for case in CASES.values() if case.library == library]
    for _ in range(30 * (library != "pymicro_features")):
        cases += _drawn(library, random)
    for seed, case in enumerate(cases, 1):
        signal = signal_for(case.keys, seed)
        hold(case, signal, case.theirs(signal))
