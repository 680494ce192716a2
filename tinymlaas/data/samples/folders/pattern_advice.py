"""Puts the user's sensors into a ``--file-pattern`` that a message suggests.

The rules for classes see a recording's path without its sensor, so their patterns have none.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import PurePosixPath

from tinymlaas.contract.quoting import command_line
from tinymlaas.contract.requests.file_pattern import (
    compile_file_pattern,
    parse_file_pattern,
    replace_sensors,
    split_sensor,
)

SensorPaths = Mapping[str, str]
"""The path of each sensor's file of one recording; it is empty if there is no such file."""

_SEPARATORS = ("/", "_", "-", ".", " ", "")
_MAX_TRIED_RECORDINGS = 50


def write_pattern_option(pattern: str) -> str:
    """Return the option with quotes in any case, which keep the sentence's full stop out of it."""
    quoted = command_line([pattern])
    return f"--file-pattern '{pattern}'" if quoted == pattern else f"--file-pattern {quoted}"


def write_sensors_option(entries: Sequence[str], pattern: str | None, *, has_index: bool) -> str:
    """Return what follows "give" to name the sensors as these `entries`, in the user's `pattern`.

    A job's packed samples do not have their pattern.
    """
    if has_index:
        return f"the index the headings {', '.join(f'sensor:{entry}' for entry in entries)}"
    if pattern is None:
        return f"{{sensor:{','.join(entries)}}} in --file-pattern"
    return write_pattern_option(replace_sensors(pattern, entries))


def suggest_option(
    pattern: str, recordings: Collection[SensorPaths], alternatives: Sequence[str] = ()
) -> str:
    """Return the option that reads `recordings` as `pattern` would read them without sensors.

    If none does, the `alternatives` to `pattern` are tried, and then it is an index. Without
    `recordings`, no files are being joined.
    """
    if not recordings:
        return f"--file-pattern '{pattern}'"
    examples = [*recordings][:: 1 + len(recordings) // _MAX_TRIED_RECORDINGS]
    sensors = f"{{sensor:{','.join(examples[0])}}}"
    for candidate in (
        x for form in (pattern, *alternatives) for x in _insert_sensors(form, sensors)
    ):
        with suppress(ValueError):  # it has too many wildcards or characters
            matcher = compile_file_pattern(parse_file_pattern(candidate))
            if all(_reads_as_one(matcher, paths) for paths in examples):
                return write_pattern_option(candidate)
    return "--index a corrected table from 'inspect --index FILE'"


def _insert_sensors(pattern: str, sensors: str) -> Iterator[str]:
    """Yield `pattern` with `sensors` at each place, and last of all instead of its final ``*``."""
    fields = [*re.finditer(r"\{\w+\}|\*", pattern)]
    for separator in _SEPARATORS:
        for field in reversed(fields):
            yield pattern[: field.end()] + separator + sensors + pattern[field.end() :]
            yield pattern[: field.start()] + sensors + separator + pattern[field.start() :]
    if pattern.endswith("*"):
        yield from (f"{pattern}{x}{sensors}{x}*" for x in _SEPARATORS[1:-1])
        yield pattern.removesuffix("*") + sensors


def _reads_as_one(matcher: re.Pattern[str], paths: SensorPaths) -> bool:
    """Return whether each of the `paths` gives its own sensor, and all the same class and group."""
    meanings = set[tuple[str | None, ...]]()
    for sensor, path in paths.items():
        if not path:
            continue
        stem = path.removesuffix(PurePosixPath(path).suffix)
        match = matcher.fullmatch(stem)
        if match is None or match["sensor"].casefold() != split_sensor(sensor)[0].casefold():
            return False
        meanings.add(tuple(map(match.groupdict().get, ("label", "group"))))
    return len(meanings) == 1
