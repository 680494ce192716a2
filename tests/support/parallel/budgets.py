"""How many minutes `make test` and each area take by the measured durations, and may take."""

from __future__ import annotations

from dataclasses import dataclass

from tests import tiers
from tests.support.parallel.durations import Durations

# On two cores four processes run at once, and get through about so many recorded seconds a minute.
RECORDED_SECONDS_PER_MINUTE = 192
MAX_SHORT_TIER_MINUTES = 3  # of its whole files; its single tests take about one more
MAX_AREA_MINUTES = 45


@dataclass(frozen=True)
class Budget:
    name: str
    minutes: float
    max_minutes: float

    @property
    def is_exceeded(self) -> bool:
        return self.minutes > self.max_minutes


def add_up(durations: Durations) -> list[Budget]:
    """Return the budget of the short tier, and then that of each area's slow tests."""
    short_seconds = sum(
        seconds
        for file, seconds in durations["quick"].items()
        if tiers.find_short_tests(file) == tiers.WHOLE_FILE
    )
    area_seconds = dict.fromkeys(tiers.AREAS, 0.0)
    for file, seconds in durations["slow"].items():
        for area in tiers.find_areas(file):
            area_seconds[area] += seconds
    return [
        Budget("make test", short_seconds / RECORDED_SECONDS_PER_MINUTE, MAX_SHORT_TIER_MINUTES),
        *(
            Budget(area, seconds / RECORDED_SECONDS_PER_MINUTE, MAX_AREA_MINUTES)
            for area, seconds in area_seconds.items()
        ),
    ]
