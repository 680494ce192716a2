"""Reads ``--file-pattern``, which says where a file's path has its class, group and sensor."""

from __future__ import annotations

import re
from collections.abc import Iterable

MAX_SENSORS = 64
SAME_START = "start"
"""The correction of a clock for a sensor that began together with the first."""
_PARTS = {"{label}": "(?P<label>[^/]+?)", "{group}": "(?P<group>[^/]+?)", "*": "[^/]*?"}
_SENSORS = re.compile(r"\{sensor:([^{}/*]*)\}")
_CORRECTED_SENSOR = re.compile(rf"(.+)@({SAME_START}|[+-]\d{{1,12}}(?:\.\d{{1,9}})?s)", re.ASCII)
_MAX_CHARS = 200
_MAX_WILDCARDS = 6


def parse_file_pattern(value: object) -> str:
    """Check a pattern such as ``{group}/{label}_*.csv``, and return it with forward slashes.

    Raises ValueError if it is empty, too long or ambiguous.
    """
    text = value.strip().replace("\\", "/") if isinstance(value, str) else ""
    if "{sensor" in text:
        _check_sensors(text)
    # The sensors' names are fixed texts, so they may stand next to a wildcard.
    parts = _split(_SENSORS.sub("sensor", text))
    wildcards = parts[1::2]
    literals = parts[::2]
    # Wildcards need text between them, and no other braces may occur.
    is_clear = all(literals[1:-1]) and not re.search("[{}]", "".join(literals))
    is_unique = all(wildcards.count(placeholder) < 2 for placeholder in ("{label}", "{group}"))
    if (
        not 0 < len(text) <= _MAX_CHARS
        or len(wildcards) > _MAX_WILDCARDS
        or not is_clear
        or not is_unique
    ):
        raise ValueError(
            "write the end of a path as in {group}/{label}_*.csv. Use {label} and {group} at most "
            f"once each, and up to {_MAX_WILDCARDS} of these and * in all, with some text between "
            "them"
        )
    return text


def _check_sensors(pattern: str) -> None:
    sensors = [name.casefold() for name in list_sensors(pattern)]
    are_distinct = all(sensors) and len(set(sensors)) == len(sensors)
    if pattern.count("{sensor") > 1 or not are_distinct or not 1 < len(sensors) <= MAX_SENSORS:
        raise ValueError(
            f"name 2 to {MAX_SENSORS} different sensors in one place, as in "
            "*_{sensor:acc,gyr}.csv"
        )
    if any(re.search(r"@[+-]", name) for name in sensors):
        raise ValueError("correct a sensor's clock in seconds, as in {sensor:acc,gyr@-1.5s}")


def list_sensors(pattern: str | None) -> tuple[str, ...]:
    """Return the names in a pattern's ``{sensor:acc,gyr}``, whose files are to be joined."""
    return tuple(split_sensor(entry)[0] for entry in list_sensor_entries(pattern))


def list_sensor_entries(pattern: str | None) -> tuple[str, ...]:
    """Return the same names with the corrections of their clocks, as in ``gyr@-1.5s``."""
    match = _SENSORS.search(pattern or "")
    return tuple(entry.strip() for entry in match[1].split(",")) if match else ()


def split_sensor(entry: str) -> tuple[str, str]:
    """Return a sensor's name and its clock's correction: `SAME_START`, seconds like +2s, or ""."""
    match = _CORRECTED_SENSOR.fullmatch(entry)
    return (match[1], match[2]) if match else (entry, "")


def replace_sensors(pattern: str, entries: Iterable[str]) -> str:
    """Return `pattern` with these `entries` in its ``{sensor:…}``."""
    return _SENSORS.sub(lambda _: f"{{sensor:{','.join(entries)}}}", pattern)


def compile_file_pattern(pattern: str) -> re.Pattern[str]:
    """Convert a ``--file-pattern`` into a regular expression for paths that end with it."""
    # The longest name comes first, so that ch10 is not taken for ch1.
    sensors = "|".join(map(re.escape, sorted(list_sensors(pattern), key=len, reverse=True)))
    sides = (
        "".join(_PARTS.get(part) or re.escape(part) for part in _split(side))
        for side in _SENSORS.split(pattern)[::2]
    )
    return re.compile("(?:.*/)?" + f"(?P<sensor>{sensors})".join(sides), re.IGNORECASE)


def _split(pattern: str) -> list[str]:
    """Split a pattern into literal texts, at even indices, and the wildcards between them."""
    return re.split(r"(\{label\}|\{group\}|\*)", pattern)
