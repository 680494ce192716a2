"""Parses sizes, durations, percentages and on/off values, in the same way for all interfaces.

Each reader takes a text or a value that is already read, and raises ValueError with advice.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from datetime import datetime, timedelta
from math import isfinite
from typing import Any, TypeVar

from tinymlaas.contract.errors import UsageError

T = TypeVar("T")

MAX_DURATION = timedelta(days=36_500)  # now plus or minus this is still a valid date
_LAST_YEAR = 9998  # a time in 9999 may overflow when it is moved to another time zone
_MAX_SECONDS = 4e9  # timers do not accept much longer waits
_MAX_SHOWN_CHARS = 80
_MIN_CLOCK_HZ = 1000
_MAX_CLOCK_HZ = 10**11
_QUANTITY = re.compile(r"([-+\d._]+(?:[eE][-+]?\d+)?)\s*([A-Za-z]*)")
_SECONDS_PER_UNIT = {
    "": 1,
    "ms": 0.001,
    "s": 1,
    "m": 60,
    "min": 60,
    "h": 3600,
    "d": 86_400,
    "w": 604_800,
}
# The words that pydantic takes for a bool, and the value of a variable that is set to nothing.
_ON = ("1", "on", "true", "t", "yes", "y")
_OFF = ("0", "off", "false", "f", "no", "n", "")


def parse(read: Callable[[Any], T], value: object, setting_name: str) -> T:
    """Parse `value` with `read`, and name the option or variable `setting_name` in any error.

    Raises:
        UsageError: it is malformed.
    """
    try:
        return read(value)
    except ValueError as error:
        text = " ".join(map(str, value)) if isinstance(value, list | tuple) else str(value)
        excerpt = text if len(text) <= _MAX_SHOWN_CHARS else f"{text[:_MAX_SHOWN_CHARS]}…"
        raise UsageError(f"{setting_name} {excerpt}: {error}") from None


def _parse_with_unit(text: str, units: Mapping[str, float], advice: str) -> float:
    """Parse a non-negative number with a unit, and return it multiplied by the unit's value."""
    match = _QUANTITY.fullmatch(text.strip())
    try:
        number = float(match[1].replace("_", "")) * units[match[2]] if match else -1.0
    except (ValueError, KeyError):
        number = -1.0
    if number < 0 or not isfinite(number):
        raise ValueError(advice)
    return number


def parse_size(value: object, *, kilo: int = 1024, exact: bool = False) -> int:
    """Read bytes: ``65536``, ``64k``, ``1.5 MB`` or ``2GiB``, in either case.

    `kilo` is what k means without an i. A fraction of a byte is dropped or, if `exact`, refused.
    """
    units = {
        f"{prefix}{binary}{byte}": (1024 if binary else kilo) ** power
        for power, prefix in enumerate(("", "k", "m", "g"))
        for binary in ("", "i")
        for byte in ("", "b")
    }
    number = _parse_with_unit(str(value).lower(), units, "write bytes as in 65536, 64k or 1.5MiB")
    if exact and number != int(number):
        raise ValueError("that is not a whole number of bytes")
    return int(number)


def parse_seconds(value: object) -> float:
    """Read a time: ``90``, ``90s``, ``1.5m``, ``2h``, ``30d`` or ``4w``."""
    text = str(value.total_seconds() if isinstance(value, timedelta) else value)
    # A capital M may mean months or mega, so it is not read as minutes, and is refused below.
    text = text if text.rstrip().endswith("M") else text.lower()
    number = _parse_with_unit(text, _SECONDS_PER_UNIT, "write a time as in 30s, 1.5m, 2h or 30d")
    if number > _MAX_SECONDS:
        raise ValueError(f"that is more than {MAX_DURATION.days:,} days")
    return number


def parse_positive_seconds(value: object) -> float:
    """Parse a duration such as ``30s`` into seconds, and reject zero."""
    if not (number := parse_seconds(value)):
        raise ValueError("write a time above 0, as in 30s")
    return number


def parse_duration(value: object) -> timedelta:
    """Parse a duration such as ``30d`` into a `timedelta` that can be added to a date."""
    if (duration := timedelta(seconds=parse_seconds(value))) > MAX_DURATION:
        raise ValueError(f"that is more than {MAX_DURATION.days:,} days")
    return duration


def parse_age(text: str) -> timedelta:
    """Parse the age or lifetime of a key or file. It needs a unit: ``30`` hardly means seconds."""
    if (age := parse_duration(text)) and not text.rstrip()[-1].isalpha():
        raise ValueError(f"say the unit, as in {text.strip()}d for days")
    return age


def parse_deadline(value: object) -> datetime | timedelta | None:
    """Read a time from now, or an RFC 3339 time with its offset; an empty text is no deadline."""
    if isinstance(value, str):
        try:
            value = datetime.fromisoformat(value.strip().upper())
        except ValueError:
            return parse_duration(value) if value else None
        if value.year > _LAST_YEAR:
            raise ValueError(f"that is after the year {_LAST_YEAR}")
    if not isinstance(value, datetime):
        return min(value, MAX_DURATION) if isinstance(value, timedelta) else parse_duration(value)
    if value.tzinfo is None:
        raise ValueError("say the time zone, as in 2026-01-31T12:00:00Z")
    return value


def parse_sample_rate(value: object) -> float:
    """Parse a sample rate such as ``50``, ``62.5Hz`` or ``16kHz`` into hertz."""
    advice = "write steps a second, as in 50, 62.5Hz or 16kHz"
    units = {"": 1, "hz": 1, "k": 1000, "khz": 1000}
    if not 0 < (number := _parse_with_unit(str(value).lower(), units, advice)) <= 1e9:
        raise ValueError(advice)
    return number


def parse_hourly_rate(value: object) -> float:
    """Read how often something happens in an hour: ``0.5``, ``0.5/h`` or ``2/day``."""
    number, _, period = str(value).lower().partition("/")
    hours = {"": 1, "h": 1, "hr": 1, "hour": 1, "d": 24, "day": 24, "min": 1 / 60}
    advice = "write how many in an hour or a day, as in 0.5/h or 2/day"
    if period.strip() not in hours:
        raise ValueError(advice)
    return _parse_with_unit(number, {"": 1}, advice) / hours[period.strip()]


def parse_clock_hertz(value: object) -> int:
    """Read a processor's clock in hertz: ``170MHz``, ``1.2GHz`` or ``170000000``."""
    advice = "write the clock with its unit, as in 170MHz"
    scales = {"": 1, "k": 1e3, "m": 1e6, "g": 1e9}
    units = {f"{prefix}{unit}": scale for prefix, scale in scales.items() for unit in ("", "hz")}
    number = round(_parse_with_unit(str(value).lower(), units, advice))
    if 0 < number < _MIN_CLOCK_HZ:
        raise ValueError(f"that is {number} Hz; did you mean {number}MHz?")
    if not 0 < number <= _MAX_CLOCK_HZ:
        raise ValueError(advice)
    return number


def parse_time_limit(value: object) -> float:
    """Read a limit on the time of an inference, and return it in seconds.

    A text must have a unit, because a bare ``20`` is unlikely to mean 20 seconds.
    """
    if isinstance(value, str):
        text = value.strip().lower()
        if text[-1:].isdigit():
            raise ValueError("say the unit, as in 20ms, 500us or 1.5s")
        units = {"us": 1e-6, "ms": 1e-3, "s": 1.0}
        text = re.sub("[\N{MICRO SIGN}\N{GREEK SMALL LETTER MU}]", "u", text)
        value = round(_parse_with_unit(text, units, "write a time as in 20ms, 500us or 1.5s"), 12)
    return parse_positive_seconds(value)


def parse_count(value: object, maximum: int) -> int:
    """Read a whole number from 0 to `maximum`."""
    advice = f"write a whole number from 0 to {maximum:,}"
    text = str(value).strip()
    number = _parse_with_unit(text, {"": 1}, advice)
    if number > maximum or number != int(number):
        raise ValueError(advice)
    # Plain digits are converted directly, so that a large number stays exact.
    return int(text if text.lstrip("+").isdecimal() else number)  # a float has only 53 bits


AMBIGUOUS_SHARE = 0.25
"""A maximum of this or more hardly limits anything, so a % sign may have been left out."""


def parse_share(value: object) -> float:
    """Parse a fraction or percentage, such as ``0.02``, ``2%`` or ``2,0 %``, into a fraction."""
    text = str(value)
    advice = "write a share as in 0.02 or 2%"
    if "%" not in text:
        return _parse_with_unit(text, {"": 1}, advice)
    return round(_parse_with_unit(text.replace(",", ".").rstrip("% "), {"": 1}, advice) / 100, 12)


def refuse_ambiguous_share(value: object) -> None:
    """Raise ValueError for a text such as ``0.5`` as a limit that is usually a few percent.

    A number in a program is always a fraction.
    """
    if isinstance(value, str) and "%" not in value:
        number = parse_share(value.replace(",", "."))
        if AMBIGUOUS_SHARE <= number < 1:
            raise ValueError(f"that is ambiguous: write {number:g}% or {100 * number:g}%")


def on_off(value: object) -> bool:
    """Parse an on/off value: ``1``, ``on``, ``true``, ``yes`` or their opposites, in any case."""
    word = str(int(value) if isinstance(value, float) and value in (0, 1) else value)
    if word.strip().lower() not in _ON + _OFF:
        raise ValueError("write 1, on, true or yes, or 0, off, false or no")
    return word.strip().lower() in _ON
