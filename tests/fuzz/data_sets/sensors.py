"""Writes each recording as a file for each of two sensors, which start and stop apart."""

from __future__ import annotations

from dataclasses import replace
from random import Random

import numpy as np

from tests.fuzz.data_sets import clocks, layouts
from tests.fuzz.data_sets.layouts import Case
from tests.fuzz.data_sets.takes import Take

NAMES = (("accel", "gyro"), ("Accelerometer", "Gyroscope"), ("Accel_100.0Hz", "Gyro_100.0Hz"))
# The path of a sensor's file, and the pattern that must be offered for it.
PATHS = {
    "{folder}{stem}_{sensor}.csv": "*_{}.csv",
    "{folder}{sensor}-{stem}.csv": "{}-*.csv",
    "{folder}{stem}/{sensor}.csv": "{}.csv",
    "{folder}{sensor}/{stem}.csv": "{}/*.csv",
}


def split_into_sensors(case: Case, random: Random, clock_random: Random) -> bool:
    """Write the files of a case whose layout suits. The first sensor has the true times.

    `clock_random` draws what is odd about their clocks.
    """
    session = case.session
    layout = case.layout
    is_timed = "clock" in layout.columns and layout.divider in ("", "pause")
    if layout.style != "headings" or not is_timed or len(session.axes) < 2:
        return False
    layout.oddity = "file for each sensor"
    sensors = random.choice(NAMES)
    form = random.choice(sorted(PATHS))
    halves = np.array_split(session.axes, 2)
    # The other sensor's file may lack all further columns, such as the labels.
    has_all_columns = random.random() < 0.5
    clock = clocks.draw_second_clock(case, clock_random)
    for number, (sensor, own_axes) in enumerate(zip(sensors, halves, strict=True)):
        columns = {
            kind: heading
            for kind, heading in layout.columns.items()
            if kind in (*own_axes, "clock")
            or (kind not in session.axes and (has_all_columns or not number))
        }
        packet_readings = clock.packet_readings if number else 1
        own_layout = replace(layout, columns=columns, packet_readings=packet_readings)
        own_case = replace(case, layout=own_layout)
        for name, takes in layouts.sort_into_files(case).items():
            folder, slash, stem = name.removesuffix(".csv").rpartition("/")
            path = form.format(folder=folder + slash, stem=stem, sensor=sensor)
            own_takes = [_lengthen(x, case, random) for x in takes] if number else takes
            if number and clock != clocks.SecondClock():
                own_takes = [replace(x, start_ms=x.start_ms + clock.offset_ms) for x in takes]
            case.files[path] = layouts.render(own_case, own_takes)
    session.axes = tuple(
        f"{sensor} {axis}" for sensor, axes in zip(sensors, halves, strict=True) for axis in axes
    )
    case.pattern = PATHS[form].format(f"{{sensor:{','.join(sensors)}}}")
    case.advice = f"--file-pattern '{case.pattern}'"
    case.told = "were joined by their time stamps"
    if clock.offset_ms:
        case.corrected_pattern = case.pattern.replace(sensors[1], f"{sensors[1]}@start")
        case.stop = (clock.code, f"--file-pattern '{case.corrected_pattern}'")
    return True


def _lengthen(take: Take, case: Case, random: Random) -> Take:
    """Return the take of a sensor that has started earlier, and stopped later."""
    before = random.randint(0, 6)
    readings = np.pad(take.readings, ((before, random.randint(0, 6)), (0, 0)), "reflect")
    start_ms = take.start_ms - before * case.session.period_ms
    return replace(take, readings=readings, start_ms=start_ms)
