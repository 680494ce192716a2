"""Gives logs the clocks that a reader may take for others: offsets, long uptimes and packets."""

from __future__ import annotations

from random import Random
from typing import NamedTuple

from tests.fuzz.data_sets.layouts import SPARE, Case

DAY_MS = 86_400_000
PACKET_READINGS = 7


class SecondClock(NamedTuple):
    """How the second sensor's clock differs, and the `code` that must ask about an offset."""

    offset_ms: int = 0
    code: str = ""
    packet_readings: int = 1


def _keep_one_clock(case: Case) -> None:
    columns = case.layout.columns
    case.layout.columns = {kind: x for kind, x in columns.items() if kind not in SPARE[:4]}


def run_for_weeks(case: Case, random: Random) -> bool:
    """Let the device run until its milliseconds look like a date, under a heading without unit."""
    layout = case.layout
    if layout.style != "headings" or "clock" not in layout.columns or layout.divider == "restart":
        return False
    _keep_one_clock(case)
    layout.columns["clock"] = "timestamp"
    layout.columns.pop("battery", None)  # it would have run down
    uptime_ms = random.randrange(12 * DAY_MS, 45 * DAY_MS)
    for take in case.session.takes:
        take.start_ms += uptime_ms
    case.mishaps.append("uptime of weeks")
    case.stop = ("dates-or-uptime", "--rate")
    return True


def draw_second_clock(case: Case, random: Random) -> SecondClock:
    """Make the clocks of half of the cases with two sensors odd."""
    kind = random.choice(("", "", "", "offset", "uptime", "packets"))
    if kind == "uptime":
        run_for_weeks(case, random)
    if kind in ("", "uptime"):
        return SecondClock()
    _keep_one_clock(case)
    case.mishaps.append(f"clock with {kind}")
    if kind == "packets":
        # Arrivals at whole multiples of their distance would be the ticks of a coarse clock.
        for take in case.session.takes:
            take.start_ms |= 1
        return SecondClock(packet_readings=PACKET_READINGS)
    if case.layout.file_per == "take":
        return SecondClock(random.randrange(6000, DAY_MS), "sensors-do-not-overlap")
    return SecondClock(random.randrange(1200, 6000), "clocks-may-differ")
