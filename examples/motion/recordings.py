"""Cuts a smartwatch's recordings of seven shoulder exercises into windows.

The data come with the package seglearn, (c) 2018 David M. Burns, BSD 3-Clause licence; the study is
arXiv:1802.01489. Ten people did each exercise with each arm, recorded at 50 Hz on six axes.
"""

from __future__ import annotations

from dataclasses import dataclass
from importlib.metadata import distribution

import numpy as np

WINDOW, STRIDE, AXES = 48, 8, 6  # as in firmware/classify.h
_AVERAGED = 4  # readings become one: 12.5 Hz
_UNSEEN = 2  # people who are not trained with
_REPLAYED = 72  # readings of each of their recordings; an array of an AVR has 32 KiB at most


@dataclass(frozen=True)
class Recordings:
    """Each recording's readings in thousandths, and its exercise as an index of `names`."""

    readings: list[np.ndarray]
    exercises: list[int]
    names: list[str]

    def windows(self) -> dict[str, np.ndarray]:
        """Return all windows and their classes, under the names that tinymlaas reads."""
        cut = [
            (readings[start : start + WINDOW] / 1000, exercise)
            for readings, exercise in zip(self.readings, self.exercises, strict=True)
            for start in range(0, len(readings) - WINDOW + 1, STRIDE)
        ]
        x, labels = zip(*cut, strict=True)
        return {"x": np.array(x, np.float32), "labels": np.array(labels)}

    def as_c(self) -> str:
        """Return recordings.h, which firmware/replay.h plays."""
        values = ",\n".join(_in_braces(each.tolist()) for each in self.readings)
        return (
            "/* From the package seglearn, (c) 2018 David M. Burns, BSD 3-Clause licence. */\n"
            f"enum {{ RECORDINGS = {len(self.readings)}, READINGS = {_REPLAYED} }};\n"
            f"static const char *const names[] = {_in_braces(self.names)};\n"
            f"static const uint8_t exercises[] = {_in_braces(self.exercises)};\n"
            "static const int16_t recordings[][READINGS][AXES] IN_FLASH =\n"
            f"{{{values}}};\n"
        )


def _in_braces(value: object) -> str:
    """Return a number, a name or nested lists of them as a C initialiser."""
    if isinstance(value, list):
        return "{" + ", ".join(map(_in_braces, value)) + "}"
    return f'"{value}"' if isinstance(value, str) else str(value)


def load() -> tuple[Recordings, Recordings]:
    """Return the recordings to train with, and the middle of each recording of other people."""
    file = distribution("seglearn").locate_file("seglearn/data/watch_dataset.npy")
    data = np.load(file, allow_pickle=True).item()
    unseen = sorted(set(data["subject"]))[-_UNSEEN:]
    training, replayed = (Recordings([], [], list(data["y_labels"])) for _ in range(2))
    for raw, exercise, person in zip(data["X"], data["y"], data["subject"], strict=True):
        slower = raw[len(raw) % _AVERAGED :].reshape(-1, _AVERAGED, AXES).mean(axis=1)
        readings = np.rint(1000 * slower).astype(np.int16)
        part = training
        if person in unseen:
            part, readings = replayed, readings[(len(readings) - _REPLAYED) // 2 :][:_REPLAYED]
        part.readings.append(readings)
        part.exercises.append(int(exercise))
    return training, replayed
