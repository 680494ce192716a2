"""Features as their own libraries compute them, beside the keys that ask us for the same.

    python -m tests.support.feature_libraries

records them for the quick tests. That needs TensorFlow, SciPy, librosa, torchaudio,
pymicro-features, kaldi-native-fbank and python_speech_features. Cases whose library is missing keep
their recorded values.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from importlib.metadata import version
from importlib.util import find_spec
from pathlib import Path

import numpy as np

RECORDED = Path(__file__).parents[1] / "unit/models/features/recorded.npz"


@dataclass(frozen=True)
class Case:
    """`theirs` takes int16 samples, and returns [frames, width]."""

    library: str
    keys: dict
    theirs: Callable[[np.ndarray], np.ndarray]
    fixed_error: float = 1e-3  # as a share of the range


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
    return Case("librosa", keys, theirs, 3e-3)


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
    return Case("torchaudio", keys, theirs, 3e-3)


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
    return Case("tensorflow", keys, theirs, 3e-3)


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
    return Case("scipy", keys, theirs, 3e-3)


KWS = {
    **{"kind": "mfcc", "like": "tf.signal", "sample_rate": 16000, "window": 480, "hop": 320},
    **{"bands": 40, "coefficients": 10, "low": 20, "high": 4000, "normalize": "max"},
}


def kws(samples):
    """As `get_preprocess_audio_func` of mlcommons/tiny, benchmark/training/keyword_spotting."""
    import tensorflow as tf

    wave = samples.astype(np.float32)
    spectrum = tf.abs(tf.signal.stft(wave / wave.max(), 480, 320))
    mel = spectrum @ tf.signal.linear_to_mel_weight_matrix(40, 257, 16000, 20.0, 4000.0)
    return np.array(tf.signal.mfccs_from_log_mel_spectrograms(tf.math.log(mel + 1e-6))[:, :10])


def tf_raw_ops(kind: str, rate: int, window: int, hop: int, **given) -> Case:
    """The operators of TensorFlow's speech_commands example, and of Arm's keyword spotters."""

    def theirs(samples):
        import tensorflow as tf

        spectrum = tf.raw_ops.AudioSpectrogram(
            input=_real(samples)[:, None], window_size=window, stride=hop,
            magnitude_squared=kind == "mfcc",
        )  # fmt: skip
        if kind == "mfcc":
            return np.array(tf.raw_ops.Mfcc(spectrogram=spectrum, sample_rate=rate, **given)[0])
        return np.array(spectrum[0])

    keys = {"kind": kind, "like": "tf.raw_ops", "sample_rate": rate, **given}
    return Case("tensorflow", keys | {"window_size": window, "stride": hop}, theirs)


def kaldi(kind: str, rate: int = 16000, **given) -> Case:
    """Kaldi's own feature code, as kaldi-native-fbank packs it; with Kaldi's names of options."""

    def theirs(samples):
        import kaldi_native_fbank as knf

        options = knf.MfccOptions() if kind == "mfcc" else knf.FbankOptions()
        options.frame_opts.samp_freq, options.frame_opts.dither = rate, 0
        options.mel_opts.num_bins = 23
        names = {"frame_length": "frame_length_ms", "frame_shift": "frame_shift_ms"}
        names |= {"num_mel_bins": "num_bins", "preemphasis_coefficient": "preemph_coeff"}
        for key, value in given.items():
            name = names.get(key, key)
            parts = (options, options.frame_opts, options.mel_opts)
            setattr(next(part for part in parts if hasattr(part, name)), name, value)
        online = knf.OnlineMfcc(options) if kind == "mfcc" else knf.OnlineFbank(options)
        online.accept_waveform(rate, samples.astype(float).tolist())
        online.input_finished()
        return np.array([online.get_frame(n) for n in range(online.num_frames_ready)])

    keys = {"kind": kind, "like": "kaldi", "sample_frequency": rate, "dither": 0, **given}
    return Case("kaldi_native_fbank", keys, theirs)


def torchaudio_kaldi(kind: str, **given) -> Case:
    """`torchaudio.compliance.kaldi`, on the floats that `torchaudio.load` gives."""

    def theirs(samples):
        import torch
        from torchaudio.compliance import kaldi

        wave = torch.from_numpy(_real(samples))[None]
        return (kaldi.mfcc if kind == "mfcc" else kaldi.fbank)(wave, **given).numpy()

    keys = {"kind": kind, "like": "kaldi", "sample_rate": 16000, "full_scale": 1}
    keys |= {"use_energy": False, "energy_floor": 1.0} if kind == "mfcc" else {}
    return Case("torchaudio", keys | given, theirs)


def speech_features(
    kind: str, deltas: int = 0, reach: int = 2, hamming: bool = False, **given
) -> Case:
    """python_speech_features, on the integers that `scipy.io.wavfile.read` gives."""

    def theirs(samples):
        import python_speech_features as psf

        asked = given | ({"winfunc": np.hamming} if hamming else {})
        mfcc = kind == "mfcc"
        planes = [psf.mfcc(samples, **asked) if mfcc else np.log(psf.fbank(samples, **asked)[0])]
        for _ in range(deltas):
            planes.append(psf.delta(planes[-1], reach))
        return np.hstack(planes)

    keys = {"kind": kind, "like": "python_speech_features", "samplerate": 16000, **given}
    keys |= {"deltas": deltas, "delta_window": 2 * reach + 1} if deltas else {}
    keys |= {"window_function": "hamming"} if hamming else {}
    return Case("python_speech_features", keys, theirs)


def with_deltas(case: Case, deltas: int, window: int) -> Case:
    """A case of librosa or torchaudio, followed by that library's deltas."""

    def theirs(samples):
        planes = [case.theirs(samples).T]
        for order in range(1, deltas + 1):
            if case.library == "librosa":
                from librosa.feature import delta

                planes.append(delta(planes[0], width=window, order=order))
            else:
                import torch
                from torchaudio.functional import compute_deltas

                planes.append(compute_deltas(torch.from_numpy(planes[-1]), window).numpy())
        return np.vstack(planes).T

    return Case(case.library, case.keys | {"deltas": deltas, "delta_window": window}, theirs)


def spectrogram(like: str, fft: int, **given) -> Case:
    """librosa's is in decibels, of audio that was divided by its peak; the others are plain."""

    def theirs(samples):
        wave = _real(samples)
        if like == "librosa":
            import librosa

            spectrum = librosa.stft(librosa.util.normalize(wave), n_fft=fft, **given)
            return librosa.amplitude_to_db(np.abs(spectrum)).T
        if like == "torchaudio":
            import torch
            from torchaudio.transforms import Spectrogram

            return Spectrogram(fft, **given)(torch.from_numpy(wave)).T.numpy()
        import tensorflow as tf

        return np.abs(tf.signal.stft(wave, fft_length=fft, **given))

    keys = {"kind": "spectrogram", "like": like, "sample_rate": 16000, "fft": fft, **given}
    keys |= {"normalize": "peak", "power": 2, "log": "db"} if like == "librosa" else {}
    return Case("tensorflow" if like == "tf.signal" else like, keys, theirs)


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
    "wake-word": Case("tensorflow", WAKE_WORD, _wake_word, 3e-3),
    "micro-wake-word": Case(
        "pymicro_features", {"kind": "micro", "sample_rate": 16000}, _pymicro_features
    ),
    "micro-operator": micro(),
    "micro-speech": micro(hop=20),
    "micro-8k": micro(8000, 25, num_channels=32, upper_band_limit=3800, enable_pcan=False),
    "micro-long": micro(window=64, hop=32, smoothing_bits=8, pcan_strength=0.8, scale_shift=4),
    "kws": Case("tensorflow", KWS, kws),
    "tf-operator-mfcc": tf_raw_ops("mfcc", 16000, 480, 320, dct_coefficient_count=10),
    "tf-operator-spectrogram": tf_raw_ops("spectrogram", 8000, 101, 200),
    "tf-spectrogram": spectrogram("tf.signal", 256, frame_length=255, frame_step=256),
    "torchaudio-spectrogram": spectrogram("torchaudio", 200, hop_length=250),
    "librosa-spectrogram": spectrogram("librosa", 128, hop_length=200),
    "librosa-deltas": with_deltas(
        librosa("mfcc", sr=16000, n_fft=512, hop_length=160, n_mels=40, n_mfcc=13), 2, 9
    ),
    "torchaudio-deltas": with_deltas(torchaudio("log-mel", 16000, n_mels=20), 2, 5),
    "kaldi-fbank": kaldi("fbank"),
    "kaldi-mfcc": kaldi("mfcc"),
    "kaldi-centred": kaldi("fbank", num_mel_bins=80, high_freq=-400, snip_edges=False),
    "kaldi-torchaudio": torchaudio_kaldi("fbank", num_mel_bins=40, subtract_mean=True),
    "kaldi-torchaudio-mfcc": torchaudio_kaldi("mfcc", use_energy=True, window_type="hanning"),
    "speech-features-fbank": speech_features("logfbank"),
    "speech-features-mfcc": speech_features("mfcc", deltas=2),
    "speech-features-cut": speech_features("mfcc", hamming=True, samplerate=44100),
    "motion": motion(125, 50, 16),
    "motion-odd": motion(150, 150, 45, 2, 20),
}  # fmt: skip


def main() -> None:
    with np.load(RECORDED) as recorded:
        arrays = dict(recorded)
    versions = dict(each.split() for each in str(arrays.pop("made_by")).split(", "))
    for name, case in CASES.items():
        if find_spec(case.library) is not None:
            arrays[name] = case.theirs(signal_for(case.keys)).astype(np.float32)
            versions[case.library] = version(case.library)
    made_by = ", ".join(f"{name} {number}" for name, number in sorted(versions.items()))
    np.savez_compressed(RECORDED, made_by=made_by, **arrays)


if __name__ == "__main__":
    main()
