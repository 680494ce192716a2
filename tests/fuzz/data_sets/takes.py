"""Draws the truth of a data set: its sensor, classes, people and takes."""

from __future__ import annotations

from dataclasses import dataclass, field
from random import Random

import numpy as np

AXES = (
    ("aX", "aY", "aZ", "gX", "gY", "gZ"),
    ("x", "y", "z"),
    ("thumb", "middle", "ring", "little"),
    ("emg1", "emg2"),
    ("pitch", "roll", "acc_x", "acc_y", "acc_z"),
    ("pressure",),
)
CLASSES = ("wave", "punch", "circle", "idle", "öffnen", "shake")


@dataclass(eq=False)
class Take:
    """One repetition, the `number`th of its class. `lost` are the readings that a mishap spoilt."""

    label: str
    person: str
    number: int
    start_ms: int
    readings: np.ndarray
    lost: set[int] = field(default_factory=set)

    @property
    def intact(self) -> np.ndarray:
        return np.delete(self.readings, sorted(self.lost), axis=0)


@dataclass
class Session:
    """All takes in the order of their recording, which goes class by class."""

    axes: tuple[str, ...]
    period_ms: int
    decimals: int
    takes: list[Take]


def draw_session(random: Random, *, is_noise: bool = False) -> Session:
    """Draw the takes. With `is_noise` their labels are arbitrary."""
    numbers = np.random.default_rng(random.getrandbits(32))
    session = Session(
        random.choice(AXES), random.choice((10, 20, 40)), random.choice((0, 2, 3)), []
    )
    people = random.choice(([""], [""], ["user1", "user2", "user3"]))
    labels = random.sample(CLASSES, random.randint(2, 3))
    count = random.randint(6, 9)
    length = random.choice((45, 64, 119))
    spread = random.choice((0, length // 8))
    width = len(session.axes)
    now_ms = random.randrange(2000, 90_000)
    for person in people:
        for kind, label in enumerate(labels):
            for number in range(count):
                size = length + random.randint(-spread, spread)
                level = numbers.normal(0, 300, width)
                counts = level + numbers.normal(0, numbers.uniform(40, 150, width), (size, width))
                if not is_noise and label == "idle":  # only the last bit flickers
                    counts = 512.0 + (numbers.random((size, width)) < 0.2)
                elif not is_noise:
                    counts += 600 * np.sin(np.arange(size)[:, None] * (kind + 1) / 5 + level)
                readings = np.rint(counts) / 10**session.decimals + 0.0
                session.takes.append(Take(label, person, number, now_ms, readings))
                now_ms += size * session.period_ms + random.randrange(1500, 6000)
            now_ms += 60_000
    return session
