"""Lays a session out as files, in the ways of sketches, serial monitors and logging scripts."""

from __future__ import annotations

import io
import wave
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from random import Random

import soundfile

from tests.fuzz.data_sets.takes import Session, Take

EPOCH_MS = 1_760_000_000_000
AUDIO_RATE = 8000
PACKET_READINGS = 10
HEADINGS = {
    "clock": ("time_ms", "timestamp", "millis", "Time (ms)", "ms", "t"),
    "PC's clock": ("received_ms", "host", "recv_timestamp_ms", "pc_time"),
    "PC's seconds": ("unix", "wall"),
    "date": ("logged_at",),
    "serial date": ("Datum", "when"),
    "counter": ("packet", "n", "seq"),
    "wrapping counter": ("frame", "cnt"),
    "battery": ("battery",),
    "take": ("sample_id", "take", "rep", "trial", "Segment No", "Versuch"),
    "label": ("label", "gesture", "Activity"),
    "person": ("subject", "user"),
}
PEOPLE = ("individual", "volunteer", "subj", "Wearer", "participant", "proband")
# Where there are people, these headings of takes become ones that could pass for their groups.
RIVALS_OF_PEOPLE = {"rep": "trial", "Segment No": "recording"}
SPARE = (
    "PC's clock",
    "PC's seconds",
    "date",
    "serial date",
    "counter",
    "wrapping counter",
    "battery",
)
# How a sketch prints a reading: its beginning, each value with its name, what parts them, its end.
PRINTED = {
    "JSON": ("{", '"{name}":{value}', ",", "}"),
    "list": ("[", "{value}", ", ", "]"),
    "prefix": ("Values: ", "{value}", " ", ""),
    "units": ("", "{value} mg", ", ", ""),
    "Teleplot": ("", ">{name}:{value}", "\n", ""),
    "logger": ("[INFO] imu: ", "{name}={value}", " ", " (raw)"),
}
DIVIDERS = ("empty line", "dashes", "message", "number", "pause", "restart")


@dataclass
class Line:
    """A line of a log. If it is a reading, that is number `index` of `take`."""

    text: str
    take: Take | None = None
    index: int = 0


@dataclass
class Layout:
    """How takes become files. `columns` has the heading of each kind of column and of each axis.

    Attributes:
        oddity: What else the reader has to see through, if anything: "packets", "sensors in turn",
            "marks", "list of labels", "label tracks", "long names", "joined takes", "bursts",
            "class of 0 or 1", "file for each channel", "late packets", "list with times",
            "two accents", "arrays", "unused rows", "other headings", "FLAC", "tagged windows",
            "flicker", "spaced thousands", "a reading y", "file for each sensor", or a style
            of `PRINTED`.
        packet_readings: How many readings share the stamp of the last of them.
    """

    file_per: str
    style: str
    separator: str
    divider: str
    line_end: str
    columns: dict[str, str]
    oddity: str = ""
    packet_readings: int = 1


@dataclass
class Case:
    """A data set and what must come of it.

    Attributes:
        files: The lines of each log, or the bytes of any other file.
        copies: The files that repeat others.
        named: What the notes must mention.
        told: What a note must say about a guess.
        cause: What a refusal must mention; None if the set must be read.
        stop: The code that must stop a training, and the option with which the set is read rightly.
        lost_files: How many files must be counted as left out.
        advice: The option that a message must suggest, and with which the set is read rightly.
        index: The user's index, if the set needs one.
        columns: The user's ``--columns``.
        pattern: The user's ``--file-pattern``.
        corrected_pattern: The same with the correction of a clock, if a refusal must offer one.
    """

    session: Session
    layout: Layout
    files: dict[str, list[Line] | bytes] = field(default_factory=dict)
    mishaps: list[str] = field(default_factory=list)
    copies: set[str] = field(default_factory=set)
    named: list[str] = field(default_factory=list)
    told: str = ""
    cause: str | None = None
    stop: tuple[str, str] | None = None
    lost_files: int = 0
    advice: str = ""
    index: str = ""
    columns: tuple[str, ...] | None = None
    pattern: str | None = None
    corrected_pattern: str | None = None


def draw_layout(random: Random, session: Session) -> Layout:
    if len(session.axes) == 1 and session.decimals == 0:
        return Layout("take", "wav", "", "", "\n", {})
    file_per = random.choice(("take", "take", "class", "class", "session"))
    style = random.choice(("headings",) * 4 + ("plotter", "bare"))
    style = "headings" if file_per == "session" else style
    dividers = [x for x in DIVIDERS if not (style == "bare" and x == "number")]
    dividers = [x for x in dividers if session.axes[1:] or x not in ("dashes", "message")]
    divider = "" if file_per == "take" else random.choice(dividers)
    before = ["take"] if divider == "number" else []
    if divider in ("pause", "restart") or random.random() < 0.6:
        before.append("clock")
    after = random.sample(SPARE, random.randint(0, 2)) if style == "headings" else []
    if file_per == "session" or (style == "headings" and random.random() < 0.4):
        after += ["person"] if session.takes[0].person else []
        after.append("label")
    kinds = [*before, *session.axes, *after]
    if style == "headings" and random.random() < 0.3:
        kinds = [*after, *before, *session.axes]
    columns = {kind: random.choice(HEADINGS.get(kind, (kind,))) for kind in kinds}
    if columns.get("take") == "Versuch" and "label" not in columns:  # it might hold the labels
        columns["take"] = "take"
    if columns.get("take") in RIVALS_OF_PEOPLE and session.takes[0].person:
        columns["take"] = RIVALS_OF_PEOPLE[columns["take"]]
    separator = random.choice((",", ",", ", ", "\t", ";"))
    return Layout(file_per, style, separator, divider, random.choice(("\n", "\r\n")), columns)


def name_file(layout: Layout, take: Take) -> str:
    person = take.person and f"{take.person}/"
    suffix = "wav" if layout.style == "wav" else "csv"
    if layout.oddity == "FLAC" and take.number % 3:  # the others stay WAV
        suffix = "flac"
    if layout.oddity in ("list of labels", "label tracks"):
        return f"{person}{('left', 'right')[take.number % 2]}/{take.start_ms}.{suffix}"
    if layout.oddity == "list with times":
        return f"day{take.number % 2}{take.person}.csv"
    if layout.oddity == "long names":
        return f"{take.label}_{take.number + 1:02}.{suffix}"
    if layout.file_per == "take":
        return f"{person}{take.label}/{take.number}.{suffix}"
    if layout.file_per == "class":
        return f"{person}{take.label}/log.csv" if person else f"{take.label}.csv"
    return "data.csv"


def sort_into_files(case: Case) -> dict[str, list[Take]]:
    files: dict[str, list[Take]] = {}
    for take in case.session.takes:
        files.setdefault(name_file(case.layout, take), []).append(take)
    return files


def render(case: Case, takes: list[Take], trim: int = 0) -> list[Line] | bytes:
    """Return a file with these `takes`, each without `trim` readings at both ends."""
    layout = case.layout
    if layout.style == "wav":
        (take,) = takes
        samples = take.readings[trim : -trim or None].astype("<i2")
        if name_file(layout, take).endswith(".flac"):
            file = io.BytesIO()
            soundfile.write(file, samples, AUDIO_RATE, format="FLAC")
            return file.getvalue()
        return encode_wav(samples.tobytes())
    lines = [Line(_format_headings(case))] * (layout.style == "headings")
    for take in takes:
        if layout.divider == "dashes":
            lines.append(Line("-,-,-"))
        elif layout.divider == "message":
            lines.append(Line("Motion detected!"))
        indices = range(trim, len(take.readings) - trim)
        lines += (Line(_format_reading(case, take, at), take, at) for at in indices)
        lines += [Line("")] * (layout.divider == "empty line")
    return lines


def _format_headings(case: Case) -> str:
    headings = dict(case.layout.columns)
    if case.layout.oddity == "marks":
        headings["label"] = case.layout.separator.join(
            f"label_set_{x}" for x in _list_classes(case)
        )
    if case.layout.oddity == "sensors in turn":
        headings = {"clock": headings["clock"], "sensor": "sensor", "x": "x", "y": "y", "z": "z"}
    return case.layout.separator.join(headings.values())


def _list_classes(case: Case) -> list[str]:
    return sorted({take.label for take in case.session.takes})


def _format_reading(case: Case, take: Take, index: int) -> str:
    session = case.session
    layout = case.layout
    uptime = take.start_ms + index * session.period_ms
    count = uptime // session.period_ms
    if layout.oddity == "packets":  # each is stamped as it is unpacked
        uptime -= index % PACKET_READINGS * (session.period_ms - 1)
    if layout.oddity == "late packets":  # of five, in which the last reading is sometimes late
        uptime -= index % 5 * (session.period_ms - 1) - (index % 35 == 4) * session.period_ms
    last_index = min(index + ~index % layout.packet_readings, len(take.readings) - 1)
    uptime += (last_index - index) * session.period_ms
    received = EPOCH_MS + uptime + index * 7 % 3 * ("packets" not in layout.oddity)
    cells: dict[str, object] = {
        "clock": uptime - take.start_ms * (layout.divider == "restart"),
        "PC's clock": received,
        "PC's seconds": received // 1000,
        "serial date": f"{25569 + received / 86_400_000:.8f}",
        "counter": count,
        "wrapping counter": count % 256,
        "battery": 100 - take.start_ms // 120_000 if "label" in layout.columns else 87,
        "take": take.number + (take.number > 4),  # one was deleted
        "label": take.label,
        "person": take.person,
    }
    if "date" in layout.columns:
        cells["date"] = datetime.fromtimestamp(received / 1000, UTC).isoformat(" ", "milliseconds")
    for axis, value in zip(session.axes, take.readings[index].tolist(), strict=True):
        cells[axis] = f"{value:.{session.decimals}f}"
        if layout.oddity == "spaced thousands":
            cells[axis] = f"{value:_.1f}".replace("_", "\u202f").replace(".", ",")
    if layout.oddity == "marks":
        cells["label"] = layout.separator.join("x" * (x == take.label) for x in _list_classes(case))
    if layout.oddity == "sensors in turn":
        rows = [
            (cells["clock"], sensor, *(cells[f"{sensor} {axis}"] for axis in "xyz"))
            for sensor in ("accel", "gyro")
        ]
        return layout.line_end.join(layout.separator.join(map(str, row)) for row in rows)
    if layout.oddity in PRINTED:
        start, form, separator, end = PRINTED[layout.oddity]
        values = (form.format(name=x, value=cells[kind]) for kind, x in layout.columns.items())
        return start + separator.replace("\n", layout.line_end).join(values) + end
    if layout.style == "plotter":
        return layout.separator.join(f"{x}:{cells[kind]}" for kind, x in layout.columns.items())
    return layout.separator.join(str(cells[kind]) for kind in layout.columns)


def encode_wav(samples: bytes, channels: int = 1) -> bytes:
    file = io.BytesIO()
    with wave.open(file, "wb") as sound:
        sound.setparams((channels, 2, AUDIO_RATE, 0, "NONE", ""))
        sound.writeframes(samples)
    return file.getvalue()


def write_files(case: Case, folder: Path) -> None:
    for name, content in case.files.items():
        path = folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        if isinstance(content, bytes):
            path.write_bytes(content)
        else:
            path.write_bytes("".join(x.text + case.layout.line_end for x in content).encode())
