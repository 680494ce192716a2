"""Unusual layouts, from which a reader that guesses would lose classes, sensors or the rate."""

from __future__ import annotations

import io
import unicodedata
from dataclasses import replace
from random import Random

import numpy as np

from tests.fuzz.data_sets import layouts
from tests.fuzz.data_sets.commands import WINDOW
from tests.fuzz.data_sets.layouts import Case, Line


def add_oddity(case: Case, random: Random) -> None:
    """Give the case one of the oddities that suit its layout, before its files are written."""
    layout = case.layout
    session = case.session
    has_headings = layout.style == "headings"
    has_path_labels = layout.file_per == "take" and "label" not in layout.columns
    is_timed = "clock" in layout.columns
    has_fractions = "serial date" in layout.columns
    suitable = {
        "packets": is_timed and layout.divider != "restart",
        "sensors in turn": has_headings and is_timed and len(session.axes) == 6,
        "marks": has_headings and "label" in layout.columns,
        "list of labels": has_path_labels,
        "label tracks": has_path_labels and (is_timed or layout.style == "wav"),
        "long names": has_path_labels and not session.takes[0].person,
        "printed": layout.style in ("plotter", "bare") and len(session.axes) > 1,
        "joined takes": layout.file_per == "class" and layout.style != "wav",
        "bursts": layout.file_per == "class" and has_headings,
        "file for each channel": has_path_labels and has_headings and len(session.axes) > 1,
        "late packets": is_timed and layout.divider != "restart",
        "list with times": has_path_labels and has_headings and is_timed,
        "two accents": has_path_labels and any(take.label == "öffnen" for take in session.takes),
        "arrays": has_path_labels and layout.style != "wav",
        "unused rows": layout.file_per == "take" and has_headings,
        "other headings": has_path_labels
        and has_headings
        and list(layout.columns) == [*session.axes],
        "class of 0 or 1": layout.file_per == "session" and len(session.axes) > 1,
        "flicker": layout.style == "wav",
        "spaced thousands": has_headings and layout.separator in ("\t", ";") and not has_fractions,
        "a reading y": layout.columns.get("label") == "label" and "emg2" in session.axes,
        "FLAC": layout.style == "wav",
        "tagged windows": layout.file_per == "session" and len(session.axes) > 1,
    }
    if layout.file_per == "session" or layout.divider == "number":
        suitable["sensors in turn"] = False
    layout.oddity = random.choice([name for name, suits in suitable.items() if suits] or [""])
    if layout.oddity == "printed":
        named = [name for name, parts in layouts.PRINTED.items() if "{name}" in parts[1]]
        choices = named if layout.style == "plotter" else sorted(layouts.PRINTED.keys() - named)
        layout.oddity = random.choice(choices)
    elif layout.oddity == "packets":
        case.told = "packets of 10 readings"
    elif layout.oddity == "late packets":
        case.told = "packets of 5 readings"
    elif layout.oddity == "list with times":
        _record_without_pauses(case, random)
    elif layout.oddity == "sensors in turn":
        session.axes = tuple(f"{sensor} {axis}" for sensor in ("accel", "gyro") for axis in "xyz")
        case.told = "sensors accel, gyro were joined"
    elif layout.oddity == "long names":
        _lengthen_names(case)
    elif layout.oddity == "joined takes":
        _record_smooth_takes(case, random, {})
        case.told = "jumps after each"
    elif layout.oddity == "bursts":
        _record_smooth_takes(case, random, {"clock": "time_ms"})
        session.period_ms = 1
        for number, take in enumerate(session.takes):
            take.start_ms = 5000 + 2000 * number
        case.told = "bursts of"
    elif layout.oddity == "class of 0 or 1":
        _alternate_two_classes(case)
    elif layout.oddity == "tagged windows":
        _cut_to_windows(case)
    elif layout.oddity == "flicker":
        _add_flickering_pauses(case, random)
    elif layout.oddity == "spaced thousands":
        for take in session.takes:
            take.readings = np.rint(take.readings * 10**session.decimals) * 3 + 5000
    elif layout.oddity == "a reading y":
        session.axes = ("emg1", "y")
        layout.columns = {
            x.replace("emg2", "y"): y.replace("emg2", "y") for x, y in layout.columns.items()
        }
    elif layout.oddity == "file for each channel":
        case.cause = "seem to be channels of one recording"


def rename_people(case: Case, word: str) -> None:
    """Use another `word` for a person, in paths and headings."""
    for take in case.session.takes:
        take.person = take.person.replace("user", word)
    if "person" in case.layout.columns:
        case.layout.columns["person"] = word


def _add_flickering_pauses(case: Case, random: Random) -> None:
    """Put silence into each take, from a converter that carries each rounding error on."""
    offset = random.random()
    for take in case.session.takes:
        level = offset + np.linspace(0, random.gauss(0, 0.02), 1200)
        pause = np.diff(np.floor(level.cumsum() + random.random()))[:, None]
        take.readings = np.insert(take.readings, 20, pause, axis=0)


def _record_smooth_takes(case: Case, random: Random, columns: dict[str, str]) -> None:
    """Make the takes smooth and of one length, with nothing between them but these `columns`."""
    session = case.session
    case.layout.divider = ""
    case.layout.columns = columns | {axis: axis for axis in session.axes}
    numbers = np.random.default_rng(random.getrandbits(32))
    length = random.choice((64, 100, 119))
    shape = (length, len(session.axes))
    for take in session.takes:
        waves = 600 * np.sin(np.arange(length)[:, None] / 9 + numbers.uniform(0, 7, shape[1]))
        # A hand ends each gesture elsewhere than it begins the next.
        level = numbers.normal(0, 200, shape[1]) + 2500 * (take.number % 2)
        counts = np.rint(level + waves + numbers.normal(0, 10, shape))
        take.readings = counts / 10**session.decimals + 0.0


def _record_without_pauses(case: Case, random: Random) -> None:
    """Let the takes of each log follow each other, from just after a boot or much later."""
    for takes in layouts.sort_into_files(case).values():
        now_ms = random.choice((3000, 4000, 900_000))
        for take in takes:
            take.start_ms = now_ms
            now_ms += len(take.readings) * case.session.period_ms


def _alternate_two_classes(case: Case) -> None:
    """Write the classes as 0 and 1, under a heading that does not say what they are."""
    for number, take in enumerate(case.session.takes):
        take.label = str(number % 2)
    case.layout.columns["label"] = "grazing"
    case.layout.columns.pop("battery", None)
    if "take" in case.layout.columns:  # under an unknown heading, it might hold the labels too
        case.layout.columns["take"] = "take"
    case.advice = "--label-column grazing"


def _cut_to_windows(case: Case) -> None:
    """Give all takes one length, so that each can be a row without a clock."""
    for take in case.session.takes:
        take.readings = take.readings[:WINDOW]
    case.layout.columns = {}
    case.told = "as a mark of augmentation does"


def _lengthen_names(case: Case) -> None:
    """Divide the first class into two whose names differ only in a number."""
    label = case.session.takes[0].label
    for take in case.session.takes:
        if take.label == label:
            take.label = f"{label}_{(50, 100)[take.number % 2]}"
    case.told = "were kept apart"


def add_label_files(case: Case, random: Random) -> None:
    """Write the lists, tracks, index or other files that the layout's oddity needs."""
    files = layouts.sort_into_files(case)
    if case.layout.oddity == "file for each channel":
        case.files = {
            f"{name[:-4]}_ch{number}.csv": [Line(str(value)) for value in channel.tolist()]
            for name, (take,) in files.items()
            for number, channel in enumerate(take.readings.T, 1)
        }
    elif case.layout.oddity == "list of labels":
        rows = (f"{name},{take.label},{take.person}" for name, (take,) in files.items())
        case.files["labels.csv"] = [*map(Line, ("filename,label,subject", *rows))]
        case.told = "labels.csv"
    elif case.layout.oddity == "label tracks":
        is_audio = case.layout.style == "wav"
        period = 1 / layouts.AUDIO_RATE if is_audio else case.session.period_ms / 1000
        for name, (take,) in files.items():
            track = f"0.000000\t{len(take.readings) * period:.6f}\t{take.label}"
            case.files[f"{name[:-4]}.txt"] = [Line(track)]
        case.told = "label tracks"
    elif case.layout.oddity == "list with times":
        _list_times(case, random)
    elif case.layout.oddity == "two accents":
        for name in [x for x in files if "ö" in x][1::2]:
            case.files[unicodedata.normalize("NFD", name)] = case.files.pop(name)
        case.told = "were treated as one name"
    elif case.layout.oddity == "tagged windows":
        _write_tagged_windows(case, random)
    elif case.layout.oddity == "arrays":
        _save_arrays(case, random)
    elif case.layout.oddity in ("unused rows", "other headings"):
        _write_index(case, random)


def _list_times(case: Case, random: Random) -> None:
    """Write a list whose times are the logs' stamps, or count from their first readings."""
    is_stamped = random.random() < 0.5
    rows = ["file,start,end,label,subject"]
    for name, takes in layouts.sort_into_files(case).items():
        for take in takes:
            start = (take.start_ms - takes[0].start_ms * (not is_stamped)) / 1000
            end = start + len(take.readings) * case.session.period_ms / 1000
            rows.append(f"{name},{start:.3f},{end:.3f},{take.label},{take.person}")
    case.files["labels.csv"] = [*map(Line, rows)]
    case.told = "own time stamps" if is_stamped else "from each log's first reading"


def _write_tagged_windows(case: Case, random: Random) -> None:
    """Write each take as a row, after a tag that says how it was made."""
    session = case.session
    tag = random.choice(("is_augmented", "aug", "variant"))
    names = [f"{axis}_{step}" for axis in session.axes for step in range(WINDOW)]
    rows: list[list[object]] = [[tag, *names, "label", "subject"]]
    rows += (
        [take.number % 2, *take.readings.T.ravel().tolist(), take.label, take.person]
        for take in session.takes
    )
    end = None if session.takes[0].person else -1
    case.files["data.csv"] = [Line(case.layout.separator.join(map(str, x[:end]))) for x in rows]


def _save_arrays(case: Case, random: Random) -> None:
    """Save each take with NumPy: bare, or beside its rate in one array or one for each axis."""
    form = random.choice(("npy", "npz", "named"))
    case.files = {}
    case.layout.columns = {}
    for name, (take,) in layouts.sort_into_files(case).items():
        file = io.BytesIO()
        if form == "npy":
            np.save(file, take.readings)
        else:
            named = dict(zip(case.session.axes, take.readings.T, strict=True))
            arrays = named if form == "named" else {"data": take.readings}
            np.savez(file, **arrays, fs=1000 / case.session.period_ms)
        case.files[name.replace(".csv", ".npy" if form == "npy" else ".npz")] = file.getvalue()


def _write_index(case: Case, random: Random) -> None:
    """List all files as used; then reject a part of one, or give one class other headings."""
    files = layouts.sort_into_files(case)
    rows = [f"{name},,,{take.label},{take.person},yes" for name, (take,) in files.items()]
    name, (take,) = random.choice([*files.items()])
    if case.layout.oddity == "unused rows":
        rows.append(f"{name},22,26,,,no")  # the readings 20 to 24, below the headings
        case.session.takes.append(replace(take, readings=take.readings[25:]))
        take.readings = take.readings[:20]
    else:
        case.columns = tuple(str(number + 1) for number in range(len(case.session.axes)))
        for other_name in [x for x, (other,) in files.items() if other.label == take.label][:3]:
            lines = case.files[other_name]
            assert isinstance(lines, list)
            lines[0] = Line(case.layout.separator.join(f"raw_{x}" for x in case.session.axes))
    case.index = "\n".join(["file,first_row,last_row,class,group,used", *rows])
