"""Recognises time stamps, sensor axes (x, y, z), labels and groups by a table's headings."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Sequence
from functools import lru_cache

from tinymlaas.data.samples.naming import SUBJECT_HEADING
from tinymlaas.data.samples.tables.table_text import normalise_cell

SECONDS_IN = {"s": 1.0, "ms": 1e-3, "us": 1e-6, "ns": 1e-9, "min": 60.0}
_SPELLINGS = {
    "s": "s sec secs second seconds",
    "ms": "ms msec millis millisecond milliseconds",
    "us": "us usec μs micros microsecond microseconds",
    "ns": "ns nsec nanos nanosecond nanoseconds",
    "min": "min minutes",
}
_UNITS = {word: unit for unit, words in _SPELLINGS.items() for word in words.split()}
_TIME_WORDS = frozenset(
    ("time", "timestamp", "datetime", "epoch", "epoc", "elapsed", "uptime", "seconds", "millis",
     "micros", "nanos", "milliseconds", "microseconds", "nanoseconds", "zeit", "zeitstempel",
     "uhrzeit", "horodatage", "tiempo", "tijd", "czas", "время", "时间", "時間")
)  # fmt: skip
# Words that may accompany a word for the time, as in "unix time".
_BESIDE_TIME = frozenset(("stamp", "unix", "utc", "local", "sensor", "system", "date", "in"))
_SHORT_WORDS = frozenset(("t", "ts", "ms"))  # T may as well be a temperature
_FIRST_TIME = re.compile(
    r"(t|ts|time|time ?stamp|seconds|millis|micros|ms|elapsed)([ _(\[].*|ms|us|ns)?", re.IGNORECASE
)
# This pattern, `_GROUPS` and `_TAKE` match a heading's words in lower case, joined without spaces.
_LABEL = re.compile(
    r"(activity|gesture|action|exercise|fault|anomaly|category|class|label)(id|name|label|type)?"
)
# People and machines come before recordings: they are the larger groups.
_GROUPS = (
    re.compile(r"groups"),
    re.compile(f"group(id|name|no)?|{SUBJECT_HEADING}"),
    re.compile(r"(session|recording|series|trial)(id|name|no)?"),
)
_TAKE = re.compile(
    r"(take|sample|rep|repetition|trial|segment|window|episode|recording|series|sequence|seq|run"
    r"|capture|file)(id|name|no|nr|num|number|idx|index)?"
    r"|(action|gesture|event|motion)(id|no|nr|num|number|idx)|id|num|number|idx"
)
_FEATURE_WORDS = frozenset(
    ("feature", "feat", "mean", "median", "std", "variance", "skew", "skewness", "kurtosis", "iqr")
)
_STAMP_WORDS = frozenset(("timestamp", "datetime", "uptime", "zeitstempel", "horodatage"))
_DATE_WORDS = frozenset(("unix", "epoch", "epoc", "utc", "date", "datetime"))
_CLOCK_WORDS = _TIME_WORDS | {
    "ts",
    "ms",
    "us",
    "ns",
    "sec",
    "second",
    "clock",
    "tick",
    "ticks",
    "date",
}
_BRACKETS = re.compile(r"[(\[].*")
_MAX_HEADING_CHARS = 200
# A letter on its own, as in "x-axis" and "acc_x"; then at either end, as in "accX" and "xAcc".
_AXIS = tuple(map(re.compile, (r"(?<![a-z])[xyz](?![a-z])", r"[xyz](?![a-z])", r"^[xyz]")))


# All logs of a data set have the same few headings.
_cached = lru_cache(maxsize=256)


@_cached
def _split_words(heading: str) -> tuple[str, ...]:
    """Return a heading's words in lower case; ``timeMs`` and ``timems`` each have two."""
    parted = re.sub(r"(?<=[a-z])(?=[A-Z])", " ", heading[:_MAX_HEADING_CHARS]).casefold()
    parted = re.sub(r"\b(time|timestamp)(ms|us|ns)\b", r"\1 \2", parted)
    return tuple(re.findall(r"[^\W_]+", parted))


@_cached
def _is_named_by(heading: str, names: frozenset[str]) -> bool:
    """Return whether a heading has one of the `names`, and else only units and `_BESIDE_TIME`."""
    words = set(_split_words(_BRACKETS.sub("", heading[:_MAX_HEADING_CHARS])))
    return bool(words & names) and words <= names.union(_BESIDE_TIME, _UNITS)


def is_time(heading: str) -> bool:
    """Return whether the heading names a time stamp, such as ``epoch (ms)``."""
    return _is_named_by(heading, _TIME_WORDS)


def may_be_time(heading: str) -> bool:
    """Return whether the heading could abbreviate a time stamp, as ``t`` does.

    The caller must check the column's values, since it may as well be a temperature.
    """
    return _is_named_by(heading, _SHORT_WORDS)


def mentions_time(heading: str) -> bool:
    """Return whether the heading has a word of time, as ``received_ms`` and ``rise time`` do."""
    return not _CLOCK_WORDS.isdisjoint(
        _split_words(_BRACKETS.sub("", heading[:_MAX_HEADING_CHARS]))
    )


def mentions_date(heading: str) -> bool:
    """Return whether the heading says that its numbers are dates, as ``unix time`` does."""
    return not _DATE_WORDS.isdisjoint(_split_words(heading))


def mentions_stamp(heading: str) -> bool:
    """Return whether the heading has a word that only a clock has, as ``recv_timestamp`` does."""
    return not _STAMP_WORDS.isdisjoint(_split_words(heading))


@_cached
def is_take(heading: str) -> bool:
    """Return whether the heading suggests the number of a take, as ``sample_id`` does."""
    return _TAKE.fullmatch("".join(_split_words(heading))) is not None


def names_window_statistic(heading: str) -> bool:
    """Return whether the heading names a statistic of a window, as ``acc_x_mean`` does."""
    return any(word.rstrip("0123456789") in _FEATURE_WORDS for word in _split_words(heading))


def begins_like_time(heading: str) -> bool:
    """Return whether the heading begins with a word for the time, as ``time since start`` does."""
    return _FIRST_TIME.fullmatch(heading) is not None


@_cached
def has_time_unit(heading: str) -> bool:
    """Return whether the heading ends with a unit of time in brackets, as ``Aika (s)`` does."""
    match = re.search(r"[(\[](\w+)[)\]]$", heading[-_MAX_HEADING_CHARS:].casefold())
    # The default makes an unknown unit fail the test, as "min" does.
    return match is not None and _UNITS.get(match[1], "min") != "min"


@_cached
def time_unit(heading: str) -> str | None:
    """Return the key of `SECONDS_IN` for the unit in a time stamp's heading, if it has one."""
    return next((_UNITS[word] for word in reversed(_split_words(heading)) if word in _UNITS), None)


@_cached
def may_be_label(heading: str) -> bool:
    """Return whether the heading suggests classes, as ``activity`` does; it may name an input."""
    return _LABEL.fullmatch("".join(_split_words(heading))) is not None


def find_group_heading(headings: Sequence[str]) -> int | None:
    """Return the position of the heading that most suggests groups, as ``subject`` does."""
    ranks = [*map(_rank_group_heading, headings)]
    best_rank = min(ranks, default=len(_GROUPS))
    return ranks.index(best_rank) if best_rank < len(_GROUPS) else None


@_cached
def _rank_group_heading(heading: str) -> int:
    """Return the index of the first of `_GROUPS` that matches, or else their count."""
    key = "".join(_split_words(heading))
    return next((rank for rank, sign in enumerate(_GROUPS) if sign.fullmatch(key)), len(_GROUPS))


def is_subject(heading: str) -> bool:
    """Return whether the heading names people or machines; ``session`` may only number takes."""
    return _rank_group_heading(heading) < len(_GROUPS) - 1


def find_heading(headings: Sequence[str], name: str) -> list[int]:
    """Return the columns headed `name`; if there are none, its case and unit may differ.

    A text file's headings are normalised, so that ``m/s²`` must also find ``m/s2``.
    """
    for plain in (str, str.casefold, without_unit):
        for spelling in dict.fromkeys((name, normalise_cell(name))):
            key = spelling if plain is str else spelling.casefold()
            if columns := [column for column, x in enumerate(headings) if plain(x) == key]:
                return columns
    return []


def find_window_axes(headings: Sequence[str]) -> list[list[int]]:
    """Return the columns of each axis, if all are headed by an axis and a step, as in ``aX0``."""
    axes = group_numbered_headings(headings)
    are_all_numbered = sum(map(len, axes)) == len(headings)
    return axes if are_all_numbered and len(set(map(len, axes))) == 1 else []


def group_numbered_headings(headings: Sequence[str]) -> list[list[int]]:
    """Return the columns of each series of headings that differ only in their last number."""
    series = defaultdict[str, list[int]](list)
    for position, heading in enumerate(headings):
        if match := re.fullmatch(r"(.*?)\d+(\D*)", heading[:_MAX_HEADING_CHARS]):
            series[f"{match[1]} {match[2]}"].append(position)
    return [*series.values()]


def find_augmentation_headings(headings: Sequence[str]) -> list[int]:
    """Return the columns whose headings speak of augmentation, as ``is_aug`` does."""
    has_months = any("sep" in _split_words(heading) for heading in headings)
    pattern = re.compile(r"augment.*" if has_months else r"augment.*|augs?\d*")
    return [
        position
        for position, heading in enumerate(headings)
        if any(map(pattern.fullmatch, _split_words(heading)))
    ]


def has_usual_headings(cells: Sequence[str]) -> bool:
    """Return whether a line names a time, labels, groups, x, y and z, or numbered channels."""
    if any(is_time(cell) or may_be_label(cell) for cell in cells):
        return True
    if find_group_heading(cells) is not None or find_xyz_columns(cells):
        return True
    return any(len(axis) > 1 for axis in find_window_axes(cells))


def is_numbered(heading: str) -> bool:
    """Return whether a column heading is numbered, as in a table with one clip per row."""
    return any(letter.isdigit() for letter in _BRACKETS.sub("", heading[:_MAX_HEADING_CHARS]))


def without_unit(heading: str) -> str:
    """Return the heading in lower case, without a unit in brackets."""
    return _BRACKETS.sub("", heading[:_MAX_HEADING_CHARS]).strip().casefold()


def find_xyz_columns(headings: Sequence[str]) -> list[list[int]]:
    """Return the positions of x, y and z for each sensor that has all three among `headings`."""
    sensors: dict[tuple[str, str], list[tuple[str, int]]] = defaultdict(list)
    for position, heading in enumerate(headings):
        text = heading[:_MAX_HEADING_CHARS].casefold()
        name = _BRACKETS.sub("", text)
        if match := next(filter(None, (pattern.search(name) for pattern in _AXIS)), None):
            sensors[text[: match.start()], text[match.end() :]].append((match[0], position))
    return [
        [position for _, position in sorted(axes)]
        for axes in sensors.values()
        if sorted(letter for letter, _ in axes) == ["x", "y", "z"]
    ]
