"""Recordings of tones, which `train` learns quickly."""

from __future__ import annotations

from pathlib import Path

import numpy as np

BOARD = "nucleo-l4r5zi"
MODULE = f"tones-{BOARD}.zip"
QUICK = ("--board", BOARD, "--compiler", "native", "--effort", "0.1")
CLASSES = ("low", "middle", "<high>")


def make_tones(count: int = 360, seed: int = 0) -> dict[str, np.ndarray]:
    """Return the arrays of a data set: three noisy tones on two axes, as a sensor's counts."""
    random = np.random.default_rng(seed)
    labels, groups = np.arange(count) % 3, np.arange(count) * 12 // count
    turns = (4 + 3 * labels)[:, None, None] * np.arange(32)[:, None] / 50
    x = np.sin(2 * np.pi * (turns + random.random((count, 1, 2))))
    x = np.rint(1000 * (x + random.normal(0, 1.0, x.shape))).astype(np.int16)
    facts = {"classes": CLASSES, "rate": 50, "resolution": 0.001, "test": groups > 7}
    return {"x": x, "labels": labels, "groups": groups, **facts}


def write_tones(folder: Path, name: str = "tones.npz", **changes: object) -> None:
    np.savez(folder / name, **make_tones() | changes)
