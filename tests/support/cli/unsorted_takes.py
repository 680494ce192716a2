"""Takes whose classes only an index can tell."""

from __future__ import annotations

import csv
from pathlib import Path

import numpy as np

CLASSES = ["fast", "slow"]


def write_unsorted_takes(folder: Path, seed: int = 0) -> Path:
    """Write 24 takes whose names say nothing. The odd ones are fast, and the last is useless."""
    random = np.random.default_rng(seed)
    (takes := folder / "takes").mkdir(parents=True)
    for take in range(24):
        tone = np.sin((0.3 + 0.6 * (take % 2)) * np.arange(60)[:, None] + random.uniform(0, 7, 2))
        readings = random.normal(tone, 0.2)
        np.savetxt(takes / f"{take}.csv", readings, "%.3f", ",", header="ax,ay", comments="")
    return takes


def correct_index(path: Path) -> None:
    """Fill in the classes and people, and leave the last take out, as in a spreadsheet."""
    with path.open(encoding="utf-8-sig", newline="") as file:
        rows = list(csv.DictReader(file))
    for row in rows:
        take = int(Path(row["file"]).stem)
        row |= {"class": "fast" if take % 2 else "slow", "group": f"person{take // 4}"}
        row["used"] = "no" if take == 23 else "yes"
    with path.open("w", newline="") as file:
        writer = csv.DictWriter(file, rows[0], delimiter=";")
        writer.writeheader()
        writer.writerows(rows)
