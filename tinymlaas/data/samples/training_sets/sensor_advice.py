"""Writes the ``--file-pattern`` that joins the files of several sensors, or chooses one of them.

Each pattern is tried on the user's files before it is offered.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.requests.file_pattern import list_sensors, parse_file_pattern
from tinymlaas.contract.text import cut_between_characters
from tinymlaas.data.samples.folders.file_labels import match_pattern
from tinymlaas.data.samples.folders.log_reading import peek_table
from tinymlaas.data.samples.folders.pattern_advice import write_pattern_option
from tinymlaas.data.samples.folders.sensor_files import group_by_recording, list_paths
from tinymlaas.data.samples.tables.parsed_table import ColumnSelection
from tinymlaas.data.samples.tables.sensor_join import has_time_stamps
from tinymlaas.data.samples.training_sets.data_set_files import DataFile

_MAX_PEEKED_BYTES = 1 << 15


class NamedPart(NamedTuple):
    """A `log`, and the `word` in its path that names its sensor or channel."""

    log: DataFile
    word: str


def advise_pattern(
    root: Path, logs: Sequence[DataFile], twins: Sequence[NamedPart], user_pattern: str | None
) -> str:
    """Return the next step for the `logs` in `root`, among which the `twins` are an example."""
    paths = [log.path for log in logs]
    first = twins[0]
    has_stamps = all(_has_time_stamps(twin.log.path) for twin in twins)
    sensors = f"{{sensor:{','.join(twin.word for twin in twins)}}}"
    for pattern in _iter_patterns(first, sensors, user_pattern) if has_stamps else ():
        if _joins_most_files(root, paths, pattern):
            return f"To join them by their time stamps, give {write_pattern_option(pattern)}"
    obstacle = "Their names do not show which belong together"
    if not has_stamps:
        obstacle = "They have no time stamps to be joined by"
    for pattern in _iter_patterns(first, first.word, user_pattern):
        matches = match_pattern(root, paths, pattern)
        if first.log.path in matches and not any(twin.log.path in matches for twin in twins[1:]):
            return f"{obstacle}. To read only {first.word}, give {write_pattern_option(pattern)}"
    return f"{obstacle}. Name the files to read in --index"


def _iter_patterns(part: NamedPart, replacement: str, user_pattern: str | None) -> Iterator[str]:
    """Yield valid patterns for paths like that of `part`, with a `replacement` for its word.

    Those that keep the classes and groups of the user's pattern come first.
    """
    start, _, end = part.log.name.rpartition(part.word)
    before = start.rpartition("/")[2]
    after, *deeper_names = end.removesuffix(part.log.path.suffix).split("/")
    # The separators stay, so that the word does not match within another.
    piece = ("*" + re.sub(r"[\w{}*](?<!_)", "", before[-1])) if before else ""
    piece += replacement + ((re.sub(r"[\w{}*](?<!_)", "", after[0]) + "*") if after else "")
    patterns = [piece + "/*" * len(deeper_names) + part.log.path.suffix]
    if user_pattern is not None:
        stem = user_pattern.removesuffix(part.log.path.suffix)
        kept_start = stem.removesuffix("*")
        patterns[:0] = (kept_start + piece, kept_start + piece.lstrip("*"))
        patterns[2:2] = (kept_start + piece.lstrip("*_- "), f"{piece}/{stem}", f"{stem}/{piece}")
    for pattern in patterns:
        with suppress(ValueError):
            yield parse_file_pattern(pattern)


def _joins_most_files(root: Path, paths: Sequence[Path], pattern: str) -> bool:
    """Return whether `pattern` gives most of the `paths` recordings that have all its sensors."""
    sensors = list_sensors(pattern)
    matches = match_pattern(root, paths, pattern)
    try:
        recordings = group_by_recording(root, paths, pattern)
    except UsageError:
        return False
    whole_count = sum(len(list_paths(files)) == len(sensors) for files in recordings.values())
    # A phone also logs sensors that are not asked for.
    return 2 * whole_count > len(recordings) and 8 * len(matches) > len(paths)


def _has_time_stamps(log: Path) -> bool:
    table = peek_table(read_first_lines(log), ColumnSelection(), gaps=False)
    return table is not None and has_time_stamps(table)


def read_first_lines(log: Path) -> bytes:
    """Return the beginning of a `log`; nothing if it cannot be read, which its reader reports."""
    try:
        with log.open("rb") as file:
            return cut_between_characters(file.read(_MAX_PEEKED_BYTES))
    except OSError:
        return b""
