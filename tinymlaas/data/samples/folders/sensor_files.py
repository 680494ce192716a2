"""Finds and reads the recordings that have a file for each sensor.

Such a recording goes by the path of its first file. Its files travel as one *bundle* of bytes, so
that they are packed and parsed wherever a single log is.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Sequence
from contextlib import suppress
from difflib import get_close_matches
from itertools import accumulate, pairwise
from pathlib import Path
from typing import NamedTuple

from pydantic import NonNegativeInt, TypeAdapter

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.requests.file_pattern import (
    MAX_SENSORS,
    list_sensor_entries,
    list_sensors,
    replace_sensors,
)
from tinymlaas.contract.text import path_text
from tinymlaas.data.samples.folders.file_labels import find_matches
from tinymlaas.data.samples.folders.pattern_advice import write_pattern_option
from tinymlaas.data.samples.formats.file_formats import MAX_OUT_BYTES
from tinymlaas.system.inputs import read_input

_BUNDLE_START = b"\0tinymlaas sensors\n"
_SEPARATORS = " _.-"


class SensorFile(NamedTuple):
    """The file of one `sensor` of a recording; its `path` is None if there is no such file.

    `name` is its path inside the data set. `sensor` includes any correction of its clock.
    """

    sensor: str
    path: Path | None
    name: str = ""


class BundledFile(NamedTuple):
    """The same with its bytes. A file that is missing has no `name`."""

    sensor: str
    name: str
    data: bytes


def _remove_sensor(folder: Path, file: Path, match: re.Match[str], *, everywhere: bool) -> Path:
    """Return the path that a `file` in `folder` would have without the sensor in its `match`.

    So ``walk/1_acc.csv``, ``acc/walk/1.csv`` and ``walk/1/acc.csv`` all give ``walk/1.csv``. With
    `everywhere`, the name is also removed where the pattern does not have it.
    """
    stem = "/".join([*file.parts[len(folder.parts) : -1], file.stem])
    before = stem[: match.start("sensor")]
    after = stem[match.end("sensor") :]
    if before[-1:] in _SEPARATORS and after[:1] in _SEPARATORS:
        before = before[:-1]
    parts = (before + after).split("/")
    if everywhere:
        name = re.escape(match["sensor"])
        as_word = re.compile(rf"(^|[{_SEPARATORS}]){name}(?=$|[{_SEPARATORS}])", re.IGNORECASE)
        parts = [as_word.sub("", part) for part in parts]
    remaining_parts = [stripped for part in parts if (stripped := part.strip(_SEPARATORS))]
    return folder / ("/".join(remaining_parts or ["recording"]) + file.suffix)


def check_sensor_names(folder: Path, files: Sequence[Path], pattern: str | None) -> None:
    """Raise UsageError if a `pattern` has a sensor that no file has, while it leaves files out."""
    if not pattern or not (sensors := list_sensors(pattern)):
        return
    matches = find_matches(folder, files, pattern)
    present_names = {match["sensor"].casefold() for match in matches.values()}
    absent_names = [sensor for sensor in sensors if sensor.casefold() not in present_names]
    other_files = [file for file in files if file not in matches]
    if not absent_names or not other_files:
        return
    paths = {file: file.relative_to(folder).as_posix() for file in other_files}
    words = {word for path in paths.values() for word in re.findall(r"[^\W_]+", path)}
    names = [_find_spelling(x, words) if x in absent_names else x for x in sensors]
    renamings = zip(list_sensor_entries(pattern), sensors, names, strict=True)
    corrected = replace_sensors(
        pattern, [entry.replace(old, new, 1) for entry, old, new in renamings]
    )
    new_matches = find_matches(folder, files, corrected)
    advice = "Write each sensor's whole name, and the text around it, as the paths have them"
    example = other_files[0]
    if len({match["sensor"].casefold() for match in new_matches.values()}) == len(sensors):
        advice = f"Give {write_pattern_option(corrected)}"
        example = next((file for file in other_files if file in new_matches), example)
    raise UsageError(
        path_text(
            f"--file-pattern matches no file of the sensor {absent_names[0]}, and leaves out "
            f"files such as {paths[example]}. {advice}"
        )
    )


def _find_spelling(sensor: str, words: Iterable[str]) -> str:
    """Return the one of the `words` that a `sensor` abbreviates or resembles, or else itself."""
    spellings = {word.casefold(): word for word in sorted(sorted(words), key=len)}
    name = sensor.casefold()
    longer = [word for word in spellings if word.startswith(name)]
    close_words = longer or get_close_matches(name, spellings)
    return spellings[close_words[0]] if close_words else sensor


def group_by_recording(
    folder: Path, files: Sequence[Path], pattern: str | None
) -> dict[Path, tuple[SensorFile, ...]]:
    """Return the file of each sensor in a `pattern` for each recording, by its path without them.

    Raises:
        UsageError: a recording has two files of one sensor.
    """
    if not pattern or not (sensors := list_sensors(pattern)):
        return {}
    matches = find_matches(folder, files, pattern)
    paths = {x: _remove_sensor(folder, x, matches[x], everywhere=False) for x in matches}
    # A sensor's name elsewhere in a path may belong to the class, as in turn_left/1_left.csv.
    if len(set(paths.values())) == len(paths):
        paths = {x: _remove_sensor(folder, x, matches[x], everywhere=True) for x in matches}
    recordings = dict[Path, dict[str, Path]]()
    for file, match in matches.items():
        sensor = match["sensor"]
        own_files = recordings.setdefault(paths[file], {})
        if (other := own_files.setdefault(sensor.casefold(), file)) != file:
            raise UsageError(
                path_text(
                    f"{other} and {file} are both the sensor {sensor} of one recording. Rename or "
                    "remove one of them"
                )
            )
    entries = dict(zip(map(str.casefold, sensors), list_sensor_entries(pattern), strict=True))
    return {
        recording: tuple(locate_sensor(folder, entries[x], own_files.get(x)) for x in entries)
        for recording, own_files in recordings.items()
    }


def locate_sensor(folder: Path, sensor: str, path: Path | None) -> SensorFile:
    """Return the file of a `sensor` at `path`, with its name inside `folder`."""
    name = path_text("/".join(path.parts[len(folder.parts) :])) if path else ""
    return SensorFile(sensor, path, name)


def list_paths(files: Iterable[SensorFile]) -> list[Path]:
    """Return the paths of those `files` that exist. The first is the path of the recording."""
    return [file.path for file in files if file.path is not None]


def read_bundle(files: Sequence[SensorFile]) -> bytes:
    """Return the `files` of a recording as one: a line of JSON with their sizes, and their bytes.

    Raises:
        UsageError: one cannot be read, or they are too large together.
    """
    contents = list[bytes]()
    for file in files:
        room = MAX_OUT_BYTES - sum(map(len, contents))
        contents.append(read_input(file.path, "log", room) if file.path else b"")
    entries = [(x.sensor, x.name, len(data)) for x, data in zip(files, contents, strict=True)]
    return b"".join((_BUNDLE_START, json.dumps(entries).encode(), b"\n", *contents))


def is_bundle(data: bytes) -> bool:
    """Return whether `data` comes from `read_bundle`."""
    return data.startswith(_BUNDLE_START)


def split_bundle(data: bytes, name: str) -> list[BundledFile]:
    """Return the files in the bundle `name`; raise UsageError if it is malformed."""
    line, _, content = data.removeprefix(_BUNDLE_START).partition(b"\n")
    with suppress(ValueError):
        entries = TypeAdapter(list[tuple[str, str, NonNegativeInt]]).validate_json(line)
        ends = [0, *accumulate(size for _, _, size in entries)]
        if 1 < len(entries) <= MAX_SENSORS and ends[-1] == len(content):
            return [
                BundledFile(sensor, file_name, content[start:end])
                for (sensor, file_name, _), (start, end) in zip(
                    entries, pairwise(ends), strict=True
                )
            ]
    raise UsageError(
        f"{name}: its sensors' files are damaged in the copy that tinymlaas packed. Give the "
        "original folder instead"
    )
