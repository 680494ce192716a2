"""Generates recordings whose classes are known, for the tests of training."""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from tinymlaas.data.samples.training_sets.recording_reader import Recording
from tinymlaas.data.samples.training_sets.whole_data_set import number_classes_and_groups
from tinymlaas.prepare.training.request import TrainingRequest
from tinymlaas.targets import catalog


def make_tone(kind, steps, random, axes=1):
    phase = (0.4 + 0.5 * kind) * np.arange(steps)[:, None] + random.uniform(0, 7, axes)
    return (np.sin(phase) + 0.2 * random.standard_normal((steps, axes))).astype(np.float32)


def make_recording(readings, label, name, **fields):
    labels = None if label is None else np.zeros(len(readings), int)
    classes = () if label is None else (str(label),)
    return Recording(name, np.asarray(readings, np.float32), labels, classes, **fields)


def make_windows(count=48, steps=32, classes=2, axes=1, seed=0, **fields):
    """Return windows of tones, from eight people."""
    random, fields = np.random.default_rng(seed), {"is_window": True} | fields
    return [
        make_recording(
            make_tone(at % classes, steps, random, axes),
            at % classes,
            "windows",
            **{"group": f"person{at * 8 // count}"} | fields,
        )
        for at in range(count)
    ]


def make_request(recordings, rate=50.0, board="nucleo-l4r5zi", *, is_audio=False, **fields):
    data = replace(number_classes_and_groups(recordings), rate=rate, is_audio=is_audio)
    profile = catalog.get(board)
    return TrainingRequest(data, profile.capability_class(), profile.timing, **fields)


def make_takes(names, *, shuffled=False):
    """Return takes of 80 readings, with a burst of their class's tone from 30 to 54."""
    random = np.random.default_rng(0)
    takes = []
    for at in range(32 * len(names)):
        kind = at % len(names)
        readings = 0.02 * random.standard_normal((80, 2))
        readings[30:54] += make_tone(kind, 24, random, 2)
        name = random.choice(names) if shuffled else names[kind]
        takes.append(make_recording(readings, name, f"{name}/{at}"))
    return takes


def list_readings(data):
    return {row.tobytes() for each in data.recordings for row in each.readings}


def write_table(folder, headings, cells_of):
    values = np.random.default_rng(0).random((120, 2))
    rows = [f"{a},{b},{cells_of(at)}" for at, (a, b) in enumerate(values)]
    (folder / "log.csv").write_text("\n".join([f"a,b,{headings}", *rows, ""]))
    return folder / "log.csv"
