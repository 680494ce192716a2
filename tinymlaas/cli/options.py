"""Parses the values of options that several commands have."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable
from math import isfinite
from typing import TYPE_CHECKING

from tinymlaas.contract.errors import UsageError
from tinymlaas.system.inputs import parse_bytes

if TYPE_CHECKING:
    from tinymlaas.contract.race import Race
    from tinymlaas.contract.report import Objective

_LONGEST_SHOWN = 80
_MOST_WEIGHT = 1000
_MOST_INSTRUCTIONS = 1 << 60
_MOST_DIGITS = 12  # of a dimension; whether so large a one is acceptable, inspecting says


def parse_shapes(options: Iterable[str]) -> dict[str, tuple[int, ...]]:
    """Parse ``name=1,49,10,1`` options; the last ``=`` divides, since names may hold one.

    Raises:
        UsageError: an option has no name, a dimension is no positive integer, or a name is twice.
    """
    shapes: dict[str, tuple[int, ...]] = {}
    for option in options:
        name, equals, dims = option.rpartition("=")
        parts = [part.strip() for part in dims.split(",")]
        shown = option if len(option) <= _LONGEST_SHOWN else f"{option[:_LONGEST_SHOWN]}…"
        if not equals or not name or not all(map(_is_dimension, parts)):
            raise UsageError(f"--shape {shown}: write NAME=D,D,… as in input=1,49,10,1")
        if name in shapes:
            raise UsageError(f"--shape {shown}: {name} is given twice")
        shapes[name] = tuple(int(part) for part in parts)
        if 0 in shapes[name]:
            raise UsageError(f"--shape {shown}: a dimension must be positive")
    return shapes


def parse_options(options: Iterable[str]) -> dict[str, str]:
    """Parse ``name=value`` options of a compiler.

    Raises:
        UsageError: one has no name or no value, or a name is twice.
    """
    parsed: dict[str, str] = {}
    for option in options:
        name, _, value = option.partition("=")
        shown = option if len(option) <= _LONGEST_SHOWN else f"{option[:_LONGEST_SHOWN]}…"
        if not name or not value:
            raise UsageError(f"--option {shown}: write NAME=VALUE as in dead-channels=off")
        if name in parsed:
            raise UsageError(f"--option {shown}: {name} is given twice")
        parsed[name] = value
    return parsed


def parse_objective(text: str) -> tuple[Objective, dict[Objective, float]]:
    """Parse ``ram`` or ``latency=2,ram=1``; return the heaviest objective, and the weights if any.

    Raises:
        UsageError: an objective is unknown or twice, or a weight is not from above 0 to 1000.
    """
    if "=" not in text:
        return _objective(text, text), {}
    weights: dict[Objective, float] = {}
    for part in text.split(","):
        name, _, number = part.partition("=")
        objective = _objective(name.strip(), text)
        if objective in weights:
            raise UsageError(f"--objective {text}: {objective} is given twice")
        try:
            weights[objective] = float(number)
        except ValueError:
            weights[objective] = 0.0
        if not 0 < weights[objective] <= _MOST_WEIGHT:
            raise UsageError(
                f"--objective {text}: the weight of {objective} must be a number above 0, up to "
                f"{_MOST_WEIGHT}"
            )
    return max(weights, key=lambda each: weights[each]), weights


def parse_race(
    objective: str,
    max_flash: str | None,
    max_ram: str | None,
    max_instructions: int | None,
    max_error: float | None,
    min_accuracy: float | None = None,
) -> tuple[Objective, Race]:
    """Return the heaviest objective and the race that the options ask for.

    Raises:
        UsageError: see `parse_objective` and `parse_bytes`; or the error is no finite number.
    """
    from tinymlaas.contract.race import Limits, Race

    heaviest, weights = parse_objective(objective)
    if max_error is not None and not isfinite(max_error):
        raise UsageError(f"--max-error {max_error}: write a share of the range, as in 0.01")
    if max_instructions is not None and max_instructions > _MOST_INSTRUCTIONS:
        raise UsageError(f"--max-instructions: nothing takes more than {_MOST_INSTRUCTIONS:,}")
    limits = Limits(
        flash_bytes=parse_bytes("--max-flash", max_flash),
        ram_bytes=parse_bytes("--max-ram", max_ram),
        instructions=max_instructions,
        error=max_error,
        accuracy=min_accuracy,
    )
    return heaviest, Race(weights=weights, limits=limits)


def _objective(name: str, text: str) -> Objective:
    from tinymlaas.contract.report import Objective

    if name not in set(Objective):
        known = ", ".join(Objective)
        raise UsageError(f"--objective {text}: write {known}, or weights as in latency=2,ram=1")
    return Objective(name)


def parse_seconds(option: str, text: str | None) -> float | None:
    """Parse a time such as ``30``, ``30s``, ``1.5m`` or ``2h``; return seconds.

    Raises:
        UsageError: it is none, or nothing.
    """
    if text is None:
        return None
    found = re.fullmatch(r"([0-9]{1,6}(?:\.[0-9]{1,3})?) ?([smh]?)", text.strip())
    seconds = float(found[1]) * {"": 1, "s": 1, "m": 60, "h": 3600}[found[2]] if found else 0.0
    if seconds <= 0:
        raise UsageError(f"{option} {text}: write a time as in 30s or 2m")
    return seconds


def _is_dimension(text: str) -> bool:
    return text.isascii() and text.isdigit() and len(text) <= _MOST_DIGITS


def parse_boards(text: str) -> list[str]:
    """Return the boards in a comma-separated list. A profile's path may have a comma itself."""
    if "," not in text or os.path.isfile(text):
        return [text]
    return [name.strip() for name in text.split(",") if name.strip()] or [text]
