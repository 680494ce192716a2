"""Features as a maker's training code has them, in NumPy and SciPy alone."""

from __future__ import annotations

import numpy as np
from scipy import signal

RATE = 8000
SPECTROGRAM = {"kind": "spectrogram", "like": "tf.signal", "sample_rate": RATE, "window": 64}
SPECTROGRAM |= {"hop": 32, "power": 2, "log": "ln", "log_offset": 1e-8}


def make_clip(seed: int, samples: int) -> np.ndarray:
    """Return a siren in noise, from a microphone with an offset."""
    random, time = np.random.default_rng(seed), np.arange(samples) / RATE
    pitch = random.uniform(500, 1500) + 300 * np.sin(random.uniform(10, 40) * time)
    siren = np.sin(2 * np.pi * pitch.cumsum() / RATE)
    return (9000 * siren + 3000 + 900 * random.standard_normal(samples)).astype(np.int16)


def spectrogram(
    clip, filter_sos=None, *, remove_dc: bool = False, preemphasis: float = 0, normalize=None
) -> np.ndarray:
    """Return the features `SPECTROGRAM` of int16 samples, with these further steps."""
    x = clip / 32768
    x = x if filter_sos is None else signal.sosfilt(filter_sos, x)
    x = x / np.abs(x).max() if normalize else x
    x = signal.lfilter([1, -preemphasis], 1, x)
    frames = np.lib.stride_tricks.sliding_window_view(x, 64)[::32]
    frames = frames - frames.mean(axis=1, keepdims=True) if remove_dc else frames
    return np.log(np.abs(np.fft.rfft(frames * signal.get_window("hann", 64))) ** 2 + 1e-8)
