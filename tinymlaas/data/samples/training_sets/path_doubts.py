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
from tinymlaas.contract.text import decode_text, join_names, path_text
from tinymlaas.data.samples.folders.data_sets import name_inside
from tinymlaas.data.samples.folders.file_labels import label_files
from tinymlaas.data.samples.tables.headings import find_xyz_columns
from tinymlaas.data.samples.training_sets.data_set_files import DataFile, FileList
from tinymlaas.data.samples.training_sets.sensor_advice import (
    NamedPart,
    advise_pattern,
    read_first_lines,
)

# An accelerometer, gyroscope or magnetometer. The first letter of group 1 tells which.
# A rate may belong to the name, as in MetaWear's Gyroscope_100.000Hz.
_SENSOR = re.compile(
    r"(?<![a-z])(acc|acel|gyr|giros|mag(?!ic))[a-z]*(?:[ _-]?[\d.]{1,9} ?hz)?", re.IGNORECASE
)
# A numbered channel, or an axis that ends a name or stands before its split.
_CHANNEL = re.compile(
    r"(?<![a-z])(?:(?:channel|chan|ch|electrode|lead|axis)[ _-]?(?:\d+|[xyz](?![a-z]))"
    r"|[xyz](?=(?:[ _-]axis)?(?:[ _-](?:train|test))?\.\w+$))",
    re.IGNORECASE,
)
_OTHER_CASES = "For other cases, see docs/reference/data-sets.md#several-sensors"


def find_sensor_doubts(files: FileList, pattern: str | None, *, needs_twins: bool) -> list[str]:
    """Return the message for logs of different sensors, if the data set seems to have such.

    `pattern` is the user's. Unless it `needs_twins`, the names of any two sensors are enough.
    """
    logs = [] if files.is_audio else files.list_training_files()
    if any(log.sensor_files for log in logs):
        return []
    twins = _find_paired_files(logs)
    if not twins and not needs_twins:
        kinds = {
            match[1].lower()[0]: NamedPart(log, match[0])
            for log in reversed(logs)
            if (match := _SENSOR.search(log.path.stem))
        }
        twins = sorted(kinds.values(), key=lambda x: x.log.name) if len(kinds) > 1 else []
    cause = "seem to come from different sensors"
    if not twins and (twins := _find_channel_files(logs)):
        cause = "seem to be channels of one recording"
    if not twins:
        return []
    advice = advise_pattern(files.root, logs, twins, pattern)
    return [f"{twins[0].log.name} and {twins[1].log.name} {cause}. {advice}. {_OTHER_CASES}"]


def is_sensor_doubt(note: str) -> bool:
    """Return whether `note` is from `find_sensor_doubts`; packed notes have only their text."""
    return note.endswith(_OTHER_CASES)


def _find_channel_files(logs: Sequence[DataFile]) -> list[NamedPart]:
    """Return logs that differ only in a channel's name, if most logs have such twins.

    They would become takes of their own, so one event would be on both sides of the test.
    """
    twins = defaultdict[tuple[str, str, str], list[DataFile]](list)
    for log in logs:
        # The takes of a class such as ``lead`` are numbered too.
        words = {match[0].rstrip("0123456789_- ") for match in _CHANNEL.finditer(log.name)}
        if words - {log.likely_class}:
            twins[_CHANNEL.sub("*", log.name), log.likely_class, str(log.group)].append(log)
    paired = [own_logs for own_logs in twins.values() if len(own_logs) > 1]
    if 2 * sum(map(len, paired)) <= len(logs):
        return []
    channels = [NamedPart(log, _CHANNEL.findall(log.name)[-1]) for log in paired[0]]
    if channels[0].word[-1].isalpha() and _has_three_axes(channels[0].log.path):
        return []  # the letter is then a direction, as in shake_x.csv
    return channels


def _has_three_axes(log: Path) -> bool:
    """Return whether the first line of a `log` heads columns for x, y and z."""
    text = decode_text(read_first_lines(log), any_bytes=True)
    header = re.split(r"[\r\n]", text, maxsplit=1)[0]
    return bool(find_xyz_columns([cell.strip() for cell in re.split(r"[,;\t]", header)]))


def _find_paired_files(logs: Sequence[DataFile]) -> list[NamedPart]:
    """Return logs whose paths differ only in a sensor's name, if most logs have such a twin.

    A name that is the log's class does not count: ``accelerate`` and ``magnet`` may be classes.
    """
    twins = defaultdict[str, dict[str, NamedPart]](dict)
    # Of Gyroscope and GyroscopeUncalibrated, the shorter name comes first, and stays.
    for log in sorted(logs, key=lambda log: len(log.name)):
        sensors = [x for x in _SENSOR.finditer(log.name) if x[0] != str(log.label) or _is_sensor(x)]
        if sensors:
            part = NamedPart(log, sensors[-1][0])
            twins[_SENSOR.sub("*", log.name)].setdefault(sensors[-1][1].lower()[0], part)
    paired = [[parts[kind] for kind in sorted(parts)] for parts in twins.values() if len(parts) > 1]
    if 2 * sum(map(len, paired)) <= len(logs):
        return []
    return min(paired, key=lambda parts: (-len(parts), parts[0].log.name))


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
