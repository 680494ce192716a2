"""Reads files that a user names, and parses sizes, durations and times."""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta
from pathlib import Path

from tinymlaas.contract.errors import UsageError


def read_input(path: Path, what: str, limit: int) -> bytes:
    """Return the content of `path`, a file or pipe of at most `limit` bytes; `what` names it.

    Raises:
        UsageError: it is not there, cannot be read, or is larger.
    """
    try:
        with path.open("rb") as file:
            data = file.read(limit + 1)
    except FileNotFoundError:
        raise UsageError(f"there is no file {path}") from None
    except OSError as error:
        raise UsageError(f"cannot read the {what} {path}: {error.strerror or error}") from None
    if len(data) > limit:
        raise UsageError(f"the {what} {path} is larger than {limit:,} bytes")
    return data


_MOST_BYTES = 1 << 40
_SIZES = {"": 1, "k": 1 << 10, "m": 1 << 20}


def parse_bytes(option: str, text: str | None) -> int | None:
    """Parse a size such as ``65536``, ``64k`` (of 1024) or ``1.5M``.

    Raises:
        UsageError: it is none.
    """
    if text is None:
        return None
    found = re.fullmatch(r"([0-9]{1,12}(?:\.[0-9]{1,6})?) ?([kKmM]?)(?:i?[bB])?", text.strip())
    if found is None:
        raise UsageError(f"{option} {text}: write bytes as in 65536, 64k or 1.5M")
    number = int(float(found[1]) * _SIZES[found[2].lower()])
    if number > _MOST_BYTES:
        raise UsageError(f"{option} {text}: no board has more than {_MOST_BYTES:,} bytes")
    return number


_UNITS = {"s": "seconds", "m": "minutes", "h": "hours", "d": "days", "w": "weeks"}
_LONGEST = timedelta(days=36_500)  # from now, either way, it must be a date
_LAST_YEAR = 9998  # the next is one only in some time zones


def parse_duration(text: str, what: str) -> timedelta:
    """Parse ``90s``, ``30m``, ``2h``, ``30d`` or ``4w``; `what` names the option.

    Raises:
        UsageError: it is none of these.
    """
    found = re.fullmatch(r"([0-9]{1,6})([smhdw])", text.strip())
    if found is None:
        raise UsageError(f"{what} {text[:80]}: write a number with s, m, h, d or w, as in 30d")
    duration = timedelta(**{_UNITS[found.group(2)]: int(found.group(1))})
    if duration > _LONGEST:
        raise UsageError(f"{what} {text[:80]}: that is more than {_LONGEST.days:,} days")
    return duration


def parse_deadline(text: str, what: str) -> datetime | timedelta:
    """Parse a duration, or an RFC 3339 time with its offset; `what` names the option.

    Raises:
        UsageError: it is neither.
    """
    if re.fullmatch(r"[0-9]+[a-z]", text.strip()):
        return parse_duration(text, what)
    return parse_moment(text, what)


def parse_moment(text: str, what: str) -> datetime:
    """Parse a duration from now, or an RFC 3339 time with its offset; `what` names the option.

    Raises:
        UsageError: it is neither.
    """
    try:
        moment = datetime.fromisoformat(text.strip().upper())
    except ValueError:
        moment = None
    if moment is None:
        return datetime.now(UTC) + parse_duration(text, what)
    if moment.tzinfo is None:
        raise UsageError(f"{what} {text[:80]}: say the time zone, as in 2026-01-31T12:00:00Z")
    if moment.year > _LAST_YEAR:
        raise UsageError(f"{what} {text[:80]}: that is after the year {_LAST_YEAR}")
    return moment
