"""A motion sensor with three axes, and its recordings of three kinds of movement."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view

CLASSES = ("roll", "shake", "wave")
AXES = ("aX", "aY", "gZ")
RATE_HZ = 100
WINDOW = 32


@dataclass(frozen=True)
class Recording:
    """The `readings` as [time, axis], and the `labels` with the class of each."""

    readings: np.ndarray
    labels: np.ndarray

    def cut_windows(self, hop: int = WINDOW) -> np.ndarray:
        """Return the full windows as [window, time, axis]."""
        return sliding_window_view(self.readings, WINDOW, axis=0)[::hop].transpose(0, 2, 1)

    def label_windows(self, hop: int = WINDOW) -> np.ndarray:
        """Return the class at the end of each full window."""
        return self.labels[WINDOW - 1 :: hop]


@dataclass(frozen=True)
class Sensor:
    """Two axes show the movement, and the third has only noise.

    Attributes:
        units: The size of each axis's readings.
        same_spectra: The movements differ in their shape, which motion features cannot see.
        class_shift: Gives each class the movement of another, so that earlier weights are wrong.
        take_windows: How many windows one movement lasts.
    """

    units: tuple[float, ...]
    same_spectra: bool = False
    class_shift: int = 0
    take_windows: int = 4

    def record(self, takes: int, seed: int) -> Recording:
        """Return a recording in which the classes take turns."""
        random = np.random.default_rng(seed)
        labels = np.arange(takes) % len(CLASSES)
        readings = np.concatenate([self._record_take(label, random) for label in labels])
        return Recording(readings.astype("f4"), labels.repeat(self.take_windows * WINDOW))

    def write_logs(self, folder: Path, seed: int, *, mislabelled_share: float = 0) -> Path:
        """Write CSV logs into a subfolder for each class."""
        random = np.random.default_rng(seed)
        takes = 24
        for label, name in enumerate(CLASSES):
            (folder / name).mkdir(parents=True)
            for take in range(takes):
                readings = self._record_take(label + (take < mislabelled_share * takes), random)
                path = folder / name / f"{take}.csv"
                np.savetxt(path, readings, "%.4f", ",", header=",".join(AXES), comments="")
        return folder

    def _record_take(self, label: int, random: np.random.Generator) -> np.ndarray:
        movement = (label + self.class_shift) % len(CLASSES)
        hertz = 9 if self.same_spectra else (6, 17, 31)[movement]
        seconds = np.arange(self.take_windows * WINDOW)[:, None] / RATE_HZ
        angle = 2 * np.pi * (hertz * seconds + random.random(len(AXES)))
        wave = np.sin(angle)
        if self.same_spectra:
            wave += 0.7 * np.sin(2 * angle + 2 * np.pi * movement / len(CLASSES))
        return (wave * [1, 1, 0] + random.normal(0, [0.1, 0.1, 0.5], wave.shape)) * self.units
