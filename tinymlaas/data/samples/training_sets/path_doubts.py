"""Warns of a data set whose file paths suggest that it would be read wrongly.

Each file is read as a recording of its own, a "take". That is wrong if there is a file for each
sensor or channel of one recording. A folder around all classes would likewise be read as one class.
A "doubt" is the message to the user. "Twins" are files whose paths differ only in such a name.
"""

from __future__ import annotations

import os
import re
from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.text import cut_between_characters, decode_text, join_names, path_text
from tinymlaas.data.samples.folders.data_sets import name_inside
from tinymlaas.data.samples.folders.file_labels import label_files
from tinymlaas.data.samples.tables.headings import find_xyz_columns
from tinymlaas.data.samples.training_sets.data_set_files import DataFile, FileList

# An accelerometer, gyroscope or magnetometer. The first letter of group 1 tells which.
_SENSOR = re.compile(r"(?<![a-z])(acc|acel|gyr|giros|mag(?!ic))[a-z]*", re.IGNORECASE)
# A numbered channel, or an axis that ends a name or stands before its split.
_CHANNEL = re.compile(
    r"(?<![a-z])(?:(?:channel|chan|ch|electrode|lead|axis)[ _-]?(?:\d+|[xyz](?![a-z]))"
    r"|[xyz](?=(?:[ _-]axis)?(?:[ _-](?:train|test))?\.\w+$))",
    re.IGNORECASE,
)
_MAX_HEADER_BYTES = 4096


def find_sensor_doubts(files: FileList, *, has_pattern: bool) -> list[str]:
    """Return the message for logs of different sensors, if the data set seems to have such.

    Without a --file-pattern (`has_pattern`), the names of any two sensors are enough.
    """
    logs = [] if files.is_audio else files.list_training_files()
    names = _find_paired_files(logs)
    if not has_pattern:
        kinds = {
            match[1].lower()[0]: x.name for x in logs if (match := _SENSOR.search(x.path.stem))
        }
        names = [*kinds.values()] if len(kinds) > 1 else names
    if not names:
        return _find_channel_doubts(logs)
    return [
        f"{names[0]} and {names[1]} seem to come from different sensors: choose one, as in "
        "--file-pattern '*gyro*', or set used to no for the other in the table that "
        "`inspect --index FILE` writes"
    ]


def _find_channel_doubts(logs: Sequence[DataFile]) -> list[str]:
    """Return the message for logs that differ only in a channel's name, if most logs have twins.

    They would become takes of their own, so one event would be on both sides of the test.
    """
    twins = defaultdict[tuple[str, str, str], list[str]](list)
    for log in logs:
        # The takes of a class such as ``lead`` are numbered too.
        words = {match[0].rstrip("0123456789_- ") for match in _CHANNEL.finditer(log.name)}
        if words - {log.likely_class}:
            twins[_CHANNEL.sub("*", log.name), log.likely_class, str(log.group)].append(log.name)
    paired = [names for names in twins.values() if len(names) > 1]
    if 2 * sum(map(len, paired)) <= len(logs):
        return []
    first, second, *_ = paired[0]
    channel = [*_CHANNEL.finditer(first)][-1]
    first_path = next(log.path for log in logs if log.name == first)
    if channel[0][-1].isalpha() and _has_three_axes(first_path):
        return []  # the letter is then a direction, as in shake_x.csv
    pattern = f"*{first[channel.start() : channel.end() + 1]}*"
    return [
        f"{first} and {second} seem to be channels of one recording, and files are not joined: put "
        "the channels into the columns of one file, or choose one, as in --file-pattern "
        f"'{pattern}'; if they are separate takes, give --index the table that "
        "`inspect --index FILE` writes"
    ]


def _has_three_axes(log: Path) -> bool:
    """Return whether the first line of a `log` heads columns for x, y and z."""
    try:
        with log.open("rb") as file:
            start = cut_between_characters(file.read(_MAX_HEADER_BYTES))
    except OSError:  # the log's reader reports it
        return False
    header = re.split(r"[\r\n]", decode_text(start, any_bytes=True), maxsplit=1)[0]
    return bool(find_xyz_columns([cell.strip() for cell in re.split(r"[,;\t]", header)]))


def _find_paired_files(logs: Sequence[DataFile]) -> list[str]:
    """Return two logs whose paths differ only in a sensor's name, if most logs have such a twin.

    A name that is the log's class does not count: ``accelerate`` and ``magnet`` may be classes.
    """
    twins = defaultdict[str, dict[str, str]](dict)
    for log in logs:
        sensors = [x for x in _SENSOR.finditer(log.name) if x[0] != str(log.label) or _is_sensor(x)]
        if sensors:
            twins[_SENSOR.sub("*", log.name)][sensors[-1][1].lower()[0]] = log.name
    paired = [[*names.values()] for names in twins.values() if len(names) > 1]
    return paired[0] if 2 * sum(map(len, paired)) > len(logs) else []


def _is_sensor(word: re.Match[str]) -> bool:
    return bool(re.fullmatch(r"acc(el)?|gyro?|mag|.*(meter|scope)", word[0], re.IGNORECASE))


def describe_outer_folder(files: FileList, classes: Sequence[str]) -> list[str]:
    """Return a note if the data set's only class is a folder such as ``data``, which has several.

    The folder stays the class, since ``normal/pump.csv`` and ``normal/fan.csv`` look the same.
    """
    if len(classes) != 1:
        return []
    paths = [file.path for file in files.files]
    folder = Path(os.path.commonpath([path.parent for path in paths]))
    folder_name = name_inside(files.root, folder)
    if classes[0] not in folder_name.split("/"):
        return []
    try:
        labels = label_files(folder, paths, None, [], are_long=not files.is_audio).labels
    except UsageError:
        return []
    inner_classes = sorted({*map(path_text, labels.values())} - {""})
    if len(inner_classes) < 2:
        return []
    return [
        f"all recordings are in {folder_name}, so they have one class, {classes[0]!r}. If the "
        f"classes are {join_names(inner_classes)}, give that folder as the data set"
    ]
