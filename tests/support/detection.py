"""A scorer of a detector's hits that shares no code with the product, and a model to try it on."""

from __future__ import annotations

import wave
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import NamedTuple

import numpy as np

from tests.support.compiler.onnx_networks import Net

RATE = 8000
FEATURES = (
    'kind = "log-mel"\nlike = "tf.signal"\nsample_rate = 8000\nwindow = 256\nhop = 128\nbands = 8\n'
)
PITCHES = {"low": 450, "high": 2900}


class Score(NamedTuple):
    """The starts of missed events, the times of wrong hits, and the delays of right ones."""

    missed: list[float]
    wrong: list[float]
    delays: list[float]


def plain_score(
    events: Iterable[tuple[float, float, object]],
    hits: Sequence[tuple[float, object]],
    tolerance: float,
) -> Score:
    """Give each hit, in the order of time, to the earliest event that is still waiting for one."""
    waiting, wrong, delays = sorted(events), [], []
    for time, kind in hits:
        fitting = [e for e in waiting if e[2] == kind and e[0] < time <= e[1] + tolerance]
        if fitting:
            waiting.remove(fitting[0])
            delays.append(time - fitting[0][0])
        else:
            wrong.append(time)
    return Score([event[0] for event in waiting], wrong, delays)


def tone_model(*, single: bool = False, needed: float = 1.2) -> bytes:
    """Return a model of 16 frames that hears a low and a high tone, or a `single` low one.

    A tone's band has to exceed the mean of the bands by `needed`, on average over the window.
    """
    n = Net(1, 16, 8)
    contrast = np.eye(8, dtype="f4") - np.float32(1 / 8)
    weights = 3 * np.stack([np.zeros(8, "f4"), contrast[1], contrast[7]], axis=1)
    bias = np.array([0, -3 * needed, -3 * needed], "f4")
    taken = slice(1, 2) if single else slice(None)
    mean = n("ReduceMean", n("MatMul", "x", weights[:, taken]), axes=[1], keepdims=0)
    return n.model(n("Sigmoid" if single else "Softmax", n("Add", mean, bias[taken])))


def sound(
    seconds: float, tones: Iterable[tuple[float, float, str, float]], seed: int, rate: int = RATE
) -> np.ndarray:
    """Return noise with `tones`, each of which has a start, an end, a name and a loudness."""
    audio = np.random.default_rng(seed).normal(0, 0.01, round(seconds * rate))
    for start, end, name, loudness in tones:
        steps = np.arange(round(start * rate), round(end * rate))
        audio[steps] += loudness * np.sin(2 * np.pi * PITCHES[name] * steps / rate)
    return np.rint(audio * 32768).astype("<i2")


def write_wav(path: Path, samples: np.ndarray, rate: int = RATE) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    with wave.open(str(path), "wb") as file:
        file.setparams((1, 2, rate, 0, "NONE", ""))
        file.writeframes(samples.tobytes())
