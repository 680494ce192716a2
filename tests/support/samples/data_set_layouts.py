"""Writes small data sets in the layouts that people use."""

from __future__ import annotations

from itertools import product
from pathlib import Path

import numpy as np

CLASSES, PEOPLE, STEPS = ("idle", "walk", "wave"), ("ann", "bob"), 32


def take(kind: int, person: int, steps: int = 2 * STEPS) -> np.ndarray:
    """Return readings whose mean tells the class on x, and the person on y."""
    noise = np.random.default_rng([kind, person]).uniform(-0.4, 0.4, (steps, 3))
    return (noise + np.array([kind, person, 9])).round(2) + 0.0625


def text(rows, heading="", separator=",") -> str:
    lines = (separator.join(map(str, row)) for row in rows)
    return "\n".join([*filter(None, [heading.replace(",", separator)]), *lines, ""])


def write(folder: Path, files: dict[str, str]) -> Path:
    for name, content in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(content)
    return folder


def by_path(form: str) -> dict[str, str]:
    return {
        form.format(c=CLASSES[c], p=PEOPLE[p], n=p + 1): text(take(c, p), "x,y,z")
        for c, p in product(range(3), range(2))
    }


def rows_of(person: int) -> list[list]:
    rows = [[*row, CLASSES[kind]] for kind in range(3) for row in take(kind, person)]
    return [[20 * at, *row] for at, row in enumerate(rows)]


def by_person(heading: str, separator: str = ",") -> dict[str, str]:
    return {f"0{p}/log.csv": text(rows_of(p), heading, separator) for p in range(2)}
