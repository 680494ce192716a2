"""Writes a smartwatch's recordings of seven shoulder exercises as logs, and some of them as C.

The data come with the package seglearn, (c) 2018 David M. Burns, BSD 3-Clause licence; the study is
arXiv:1802.01489. Ten people did each exercise with each arm, recorded at 50 Hz on six axes.
"""

from __future__ import annotations

from importlib.metadata import distribution
from pathlib import Path

import numpy as np

_HEADINGS = "accX,accY,accZ,gyrX,gyrY,gyrZ"
_AVERAGED = 4  # readings become one: 12.5 Hz
_UNSEEN = 2  # people who are not trained with
_REPLAYED = 72  # readings of each of their recordings; an array of an AVR has 32 KiB at most


def write_logs(folder: Path) -> None:
    """Write each recording, in thousandths, as SPLIT/PERSON/EXERCISE_NUMBER.csv below `folder`."""
    file = distribution("seglearn").locate_file("seglearn/data/watch_dataset.npy")
    data = np.load(file, allow_pickle=True).item()
    unseen = sorted(set(data["subject"]))[-_UNSEEN:]
    for number, (raw, exercise, person) in enumerate(
        zip(data["X"], data["y"], data["subject"], strict=True)
    ):
        slower = raw[len(raw) % _AVERAGED :].reshape(-1, _AVERAGED, raw.shape[1]).mean(axis=1)
        own = folder / ("test" if person in unseen else "train") / f"person{person}"
        own.mkdir(parents=True, exist_ok=True)
        log = own / f"{data['y_labels'][exercise]}_{number}.csv"
        np.savetxt(log, np.rint(1000 * slower), "%d", ",", header=_HEADINGS, comments="")


def format_as_c(folder: Path) -> str:
    """Return recordings.h, with the middle of each log in `folder`, for firmware/replay.h."""
    logs = sorted(folder.glob("*/*.csv"))
    exercises = [log.stem.partition("_")[0] for log in logs]
    whole = (np.loadtxt(log, int, delimiter=",", skiprows=1) for log in logs)
    middles = [each[(len(each) - _REPLAYED) // 2 :][:_REPLAYED].tolist() for each in whole]
    names = sorted(set(exercises))  # as the module has them
    values = ",\n".join(map(_in_braces, middles))
    return (
        "/* From the package seglearn, (c) 2018 David M. Burns, BSD 3-Clause licence. */\n"
        f"enum {{ RECORDINGS = {len(logs)}, READINGS = {_REPLAYED} }};\n"
        f"static const char *const names[] = {_in_braces(names)};\n"
        f"static const uint8_t exercises[] = {_in_braces([*map(names.index, exercises)])};\n"
        "static const int16_t recordings[][READINGS][MOTION_AXES] IN_FLASH =\n"
        f"{{{values}}};\n"
    )


def _in_braces(value: object) -> str:
    """Return a number, a name or nested lists of them as a C initialiser."""
    if isinstance(value, list):
        return "{" + ", ".join(map(_in_braces, value)) + "}"
    return f'"{value}"' if isinstance(value, str) else str(value)
