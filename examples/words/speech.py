"""Makes recordings of synthesised words with espeak-ng. No person has spoken them."""

from __future__ import annotations

import io
import subprocess
import wave
from dataclasses import dataclass
from pathlib import Path

import numpy as np

RATE = 16_000
CLASSES = ("other", "left", "right", "stop")
_OTHERS = """yes no up down go on off one two three four five six seven eight nine zero house tree
    happy water table music window paper start step light lift red night soft""".split()  # noqa: SIM905
_ACCENTS = ("en-us", "en-gb", "en-gb-x-rp", "en-gb-scotland")
TRAINING_VOICES = ("m1", "m2", "m3", "m4", "m7", "f1", "f2", "f4", "f5")
TEST_VOICES = ("m5", "m6", "f3")


@dataclass(frozen=True)
class Recording:
    """Audio as int16, and for each word in it its class, its first sample and its end."""

    audio: np.ndarray
    words: list[tuple[int, int, int]]

    def save(self, path: Path) -> None:
        with wave.open(str(path), "wb") as file:
            file.setparams((1, 2, RATE, 0, "NONE", ""))
            file.writeframes(self.audio.astype("<i2").tobytes())


def recorded(count: int, voices: tuple[str, ...], seed: int) -> Recording:
    """Return `count` words with pauses and noise; two in five are of the class "other"."""
    rng, parts, words, end = np.random.default_rng(seed), [], [], 0
    for number in rng.permutation(np.resize([0, 0, 1, 2, 3], count)):
        text = CLASSES[number] if number else rng.choice(_OTHERS)
        voice = f"{rng.choice(_ACCENTS)}+{rng.choice(voices)}"
        word = _spoken(text, voice, rng.integers(130, 200), rng.integers(25, 75))
        pause = int(rng.uniform(1.0, 1.4) * RATE)
        part = np.concatenate([np.zeros(pause), word * rng.uniform(0.1, 0.7)])
        parts.append(part + rng.normal(0, 10 ** rng.uniform(-3.3, -2.3), len(part)))
        words.append((int(number), end + pause, end := end + len(part)))
    parts.append(rng.normal(0, 1e-3, RATE))
    return Recording(np.round(32767 * np.concatenate(parts)).astype(np.int16), words)


def _spoken(text: str, voice: str, speed: int, pitch: int) -> np.ndarray:
    """Return a word at `RATE`, without the silence around it, and with a peak of 1."""
    command = ["espeak-ng", "--stdout", "-v", voice, "-s", str(speed), "-p", str(pitch), text]
    with wave.open(io.BytesIO(subprocess.check_output(command))) as file:
        audio, rate = np.frombuffer(file.readframes(1 << 20), "<i2"), file.getframerate()
    audio = np.fft.irfft(np.fft.rfft(audio), len(audio) * RATE // rate)
    audio /= np.abs(audio).max()
    loud = np.flatnonzero(np.abs(audio) > 0.03)
    return audio[loud[0] : loud[-1]]
