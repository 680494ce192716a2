"""Features as their own libraries compute them, beside the keys that ask us for the same.

    python -m tests.support.feature_libraries

records them for the quick tests. That needs TensorFlow, SciPy, librosa, torchaudio and
pymicro-features.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from importlib.metadata import version
from pathlib import Path

import numpy as np

RECORDED = Path(__file__).parents[1] / "unit/models/features/recorded.npz"


@dataclass(frozen=True)
class Case:
    """`theirs` takes int16 samples, and returns [frames, width]."""

    library: str
    keys: dict
    theirs: Callable[[np.ndarray], np.ndarray]


def sound(samples: int, seed: int = 0) -> np.ndarray:
    """Return int16 like a voice in a quiet room: gliding harmonics that swell and fade."""
    random, time = np.random.RandomState(seed), np.arange(samples)
    phase = np.cumsum(random.uniform(0.04, 0.09) * (1 + 0.3 * np.sin(time / 900)))
    voice = sum(np.sin(n * phase) * random.rand() / n for n in range(1, 25))
    swell = np.maximum(np.sin(time * 9 / samples), 0) ** 2
    return np.round(9000 * voice * swell + 30 * random.randn(samples)).astype(np.int16)


def signal_for(keys: dict, seed: int = 0) -> np.ndarray:
    if keys["kind"] != "motion":
        return sound(4000, seed)
    return np.stack([sound(300, seed + a) + 900 * a for a in range(keys["axes"])], axis=1)


def _real(samples: np.ndarray) -> np.ndarray:
    return samples.astype(np.float32) / 32768


def librosa(kind: str, relative: bool = False, **given) -> Case:
    def theirs(samples):
        import librosa

        if kind == "mfcc":
            return librosa.feature.mfcc(y=_real(samples), **given).T
        mel = librosa.feature.melspectrogram(y=_real(samples), **given)
        return librosa.power_to_db(mel, ref=np.max if relative else 1.0).T

    keys = {"kind": kind, "like": "librosa", "relative": relative, **given}
    return Case("librosa", keys, theirs)


def torchaudio(kind: str, rate: int, emphasis: float = 0, log_mels: bool = False, **given) -> Case:
    def theirs(samples):
        import torch
        from torchaudio import functional, transforms

        wave = functional.preemphasis(torch.from_numpy(_real(samples)), emphasis)
        if kind == "mfcc":
            return transforms.MFCC(rate, 13, log_mels=log_mels, melkwargs=given)(wave).T.numpy()
        return transforms.AmplitudeToDB()(transforms.MelSpectrogram(rate, **given)(wave)).T.numpy()

    keys = {"kind": kind, "like": "torchaudio", "sample_rate": rate, "preemphasis": emphasis}
    keys |= given | ({"n_mfcc": 13, "log_mels": log_mels} if kind == "mfcc" else {})
    return Case("torchaudio", keys, theirs)


def tf_signal(kind: str, rate: int, window: int, hop: int, fft: int | None = None, **mel) -> Case:
    """The recipe in the documentation of `tf.signal.mfccs_from_log_mel_spectrograms`."""

    def theirs(samples):
        import tensorflow as tf

        spectrum = tf.abs(tf.signal.stft(_real(samples), window, hop, fft))
        matrix = tf.signal.linear_to_mel_weight_matrix(
            num_spectrogram_bins=spectrum.shape[-1], sample_rate=rate, **mel
        )
        logs = tf.math.log(spectrum @ matrix + 1e-6)
        mfcc = kind == "mfcc"
        return np.array(tf.signal.mfccs_from_log_mel_spectrograms(logs)[:, :10] if mfcc else logs)

    keys = {"kind": kind, "like": "tf.signal", "sample_rate": rate, "window": window, "hop": hop}
    keys |= {"fft": fft, **mel} | ({"coefficients": 10} if kind == "mfcc" else {})
    return Case("tensorflow", keys, theirs)


WAKE_WORD = {
    **{"kind": "log-mel", "like": "tf.signal", "sample_rate": 16000, "window": 1024, "hop": 512},
    **{"bands": 40, "low": 0, "high": 8000, "preemphasis": 0.96875, "power": 2, "log": "db"},
    **{"window_function": "hamming", "periodic": False},
    **{"scale": 0.015625, "offset": 0.3421406, "clip": [0, 1]},
}


def _wake_word(samples):
    """As `get_lfbe_func` of mlcommons/tiny, benchmark/training/streaming_wakeword, defines them."""
    import tensorflow as tf

    wave = _real(samples)
    wave[1:] -= (1 - 2**-5) * wave[:-1]
    hamming = partial(tf.signal.hamming_window, periodic=False)
    power = tf.abs(tf.signal.stft(wave, 1024, 512, window_fn=hamming)) ** 2 / 1024
    mel = np.array(power @ tf.signal.linear_to_mel_weight_matrix(40, 513, 16000, 0.0, 8000.0))
    return np.clip((10 * np.log10(mel) + 52) / 64, 0, 1)


def micro(rate: int = 16000, window: int = 30, hop: int = 10, **given) -> Case:
    """TensorFlow's operator, which is built from the micro front end's C; lengths in ms."""

    def theirs(samples):
        import tensorflow as tf
        from tensorflow.lite.experimental.microfrontend.python.ops import audio_microfrontend_op

        asked = {"num_channels": 40} | given
        return np.array(
            audio_microfrontend_op.audio_microfrontend(
                tf.constant(samples), rate, window, hop, **asked
            )
        )

    keys = {"kind": "micro", "sample_rate": rate, "scale": 1, "tables": "tensorflow", **given}
    keys |= {"window": window * rate // 1000, "hop": hop * rate // 1000}
    keys |= {"pcan": keys.pop("enable_pcan", True)}
    return Case("tensorflow", keys, theirs)


def _pymicro_features(samples):
    """TFLM's own sources, as microWakeWord's training calls them."""
    from pymicro_features import MicroFrontend

    front_end = MicroFrontend()
    parts = (samples[start : start + 160] for start in range(0, len(samples) - 159, 160))
    rows = [front_end.process_samples(part.tobytes()).features for part in parts]
    return np.array([row for row in rows if row])


def motion(window: int, hop: int, fft: int, low: float = 0, high: float = 31.25) -> Case:
    def theirs(samples):
        from scipy.signal import welch

        rows = []
        for start in range(0, len(samples) - window + 1, hop):
            axes = samples[start : start + window].T / 1024
            hertz, density = welch(axes, 62.5, nperseg=fft)
            kept = np.log10(density[:, (hertz > 0) & (hertz >= low) & (hertz <= high + 1e-9)])
            rows.append(np.column_stack([axes.mean(axis=1), axes.std(axis=1), kept]).ravel())
        return np.array(rows)

    keys = {"kind": "motion", "sample_rate": 62.5, "axes": 3, "resolution": 1 / 1024}
    keys |= {"window": window, "hop": hop, "fft": fft, "low": low, "high": high}
    return Case("scipy", keys, theirs)


CASES = {
    "librosa-defaults": librosa("log-mel", sr=22050),
    "librosa-mfcc-defaults": librosa("mfcc", sr=22050),
    "librosa-relative": librosa("log-mel", True, sr=16000, n_fft=400, hop_length=160, n_mels=40),
    "librosa-htk": librosa(
        "mfcc", sr=16000, n_fft=512, win_length=401, hop_length=320, n_mels=40, n_mfcc=13,
        fmin=20, fmax=7600, htk=True, center=False, window="hamming", power=1,
    ),
    "librosa-odd": librosa(
        "log-mel", sr=22050, n_fft=551, hop_length=220, n_mels=32, pad_mode="reflect"
    ),
    "torchaudio-defaults": torchaudio("log-mel", 16000),
    "torchaudio-mfcc": torchaudio("mfcc", 16000, n_fft=480, hop_length=160, n_mels=40),
    "torchaudio-slaney": torchaudio(
        "mfcc", 11025, 0.97, True, n_fft=441, win_length=300, n_mels=23, f_min=60, norm="slaney",
        mel_scale="slaney",
    ),
    "tf-defaults": tf_signal("log-mel", 8000, 255, 128),
    "tf-mfcc": tf_signal(
        "mfcc", 16000, 480, 320, num_mel_bins=40, lower_edge_hertz=20, upper_edge_hertz=4000
    ),
    "tf-400": tf_signal("log-mel", 16000, 400, 160, 400, num_mel_bins=64, upper_edge_hertz=7500),
    "wake-word": Case("tensorflow", WAKE_WORD, _wake_word),
    "micro-wake-word": Case(
        "pymicro_features", {"kind": "micro", "sample_rate": 16000}, _pymicro_features
    ),
    "micro-operator": micro(),
    "micro-speech": micro(hop=20),
    "micro-8k": micro(8000, 25, num_channels=32, upper_band_limit=3800, enable_pcan=False),
    "micro-long": micro(window=64, hop=32, smoothing_bits=8, pcan_strength=0.8, scale_shift=4),
    "motion": motion(125, 50, 16),
    "motion-odd": motion(150, 150, 45, 2, 20),
}  # fmt: skip


def main() -> None:
    arrays = {name: case.theirs(signal_for(case.keys)) for name, case in CASES.items()}
    arrays = {name: each.astype(np.float32) for name, each in arrays.items()}
    libraries = sorted({case.library for case in CASES.values()})
    made_by = ", ".join(f"{name} {version(name)}" for name in libraries)
    np.savez_compressed(RECORDED, made_by=made_by, **arrays)


if __name__ == "__main__":
    main()
