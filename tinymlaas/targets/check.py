"""Reads a device profile, and reports all its mistakes at once, each with its line number."""

from __future__ import annotations

import difflib
import json
import re
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path
from typing import Any, TypeVar

from pydantic import ValidationError
from pydantic_core import ErrorDetails

from tinymlaas.contract.base import Model
from tinymlaas.contract.device import (
    Core,
    Counter,
    DeviceProfile,
    FlashGeometry,
    FloatAbi,
    Fpu,
    MemoryRegion,
    Mve,
    Timing,
)
from tinymlaas.contract.errors import InvalidBoard, UnknownBoard, one_line
from tinymlaas.contract.quantities import parse_size
from tinymlaas.contract.text import decode_text
from tinymlaas.contract.toml_text import NotToml, load_toml
from tinymlaas.targets import plausibility, rules
from tinymlaas.targets.memory_waits import with_serial_flash_timing
from tinymlaas.targets.toml_lines import KeyPath, line_index, line_of

_Enum = TypeVar("_Enum", bound=StrEnum)
_Problem = tuple[KeyPath, str]
_CHIP = "must have a lower-case name, and be true, false, an integer or a short text"
_MAX_FILE_BYTES = 1 << 16
_MAX_SHOWN_VALUE_CHARS = 60
_SYNTAX_LINE = re.compile(r"\(at line (\d+), column \d+\)|\(at end of document\)")


@dataclass(frozen=True)
class Problem:
    """An error or warning in a board profile: its `line` (from 1), `key` and `message`.

    The key reads like ``memory[0].length``, and is empty for the file as a whole. A `warning` does
    not prevent the profile from being used.
    """

    line: int
    key: str
    message: str
    warning: bool = False

    def __str__(self) -> str:
        """Return ``line: key: message``."""
        label = "warning: " if self.warning else ""
        key = f"{self.key}: " if self.key else ""
        return one_line(f"{self.line}: {label}{key}{self.message}")


def load_file(path: Path) -> DeviceProfile:
    """Return the profile in the TOML file `path`.

    Raises:
        UnknownBoard: the file cannot be read.
        InvalidBoard: the profile has mistakes; one reason each, ``file:line: key: message``.
    """
    profile, mistakes, _ = _read_profile_file(path)
    if profile is None:
        raise InvalidBoard(*(f"{path}:{mistake}" for mistake in mistakes))
    return profile


ChipCheck = Callable[[DeviceProfile], Iterable[tuple[str, str, bool]]]
"""Yields (key, reason, is only a warning) for each ``[chip]`` setting that a compiler rejects."""


def parse_profile(text: str, source_name: str) -> DeviceProfile:
    """Return the board profile in the TOML `text`. Error messages begin with `source_name`.

    Raises:
        InvalidBoard: it breaks a rule.
    """
    profile, mistakes = _parse_and_validate(text)
    if profile is None:
        raise InvalidBoard(*(one_line(f"{source_name}: {m.key}: {m.message}") for m in mistakes))
    return profile


def find_profile_warnings(path: Path) -> list[Problem]:
    """Return warnings about values in the profile `path` that are valid but probably unintended.

    An invalid profile has no warnings; `check_file` reports its mistakes.
    """
    profile, _, text = _read_profile_file(path)
    if profile is None:
        return []
    warnings_by_key = dict(plausibility.find_implausible(profile))
    index = line_index(text)
    if profile.float_abi is FloatAbi.SOFTFP and "float_abi" not in load_toml(text):
        warnings_by_key["float_abi"] = (
            'the FPU is used, with the float ABI "softfp"; write float_abi = "hard" if your '
            "firmware is built so"
        )
    return [
        Problem(line_of((key,), index), key, warning, warning=True)
        for key, warning in warnings_by_key.items()
    ]


def check_file(path: Path, check_chip: ChipCheck = lambda _: ()) -> list[Problem]:
    """Return every error in the board profile `path`, in line order; empty if it is valid.

    A file that is not valid TOML has one error, at the line where the parser stopped.

    Raises:
        UnknownBoard: the file cannot be read.
    """
    profile, mistakes, text = _read_profile_file(path)
    if profile is not None and profile.name != path.stem:
        message = (
            f'the file is called "{path.name}", the board "{profile.name}"; make the names match'
        )
        line = line_of(("name",), line_index(text))
        mistakes = [Problem(line, "name", message, warning=True)]
    for key, reason, warning in check_chip(profile) if profile is not None else ():
        line = line_of(("chip", key), line_index(text))
        mistakes.append(Problem(line, f"chip.{key}", reason, warning))
    return sorted(mistakes, key=lambda mistake: mistake.line)


def read_text(path: Path, longest: int = _MAX_FILE_BYTES) -> str:
    """Read a board profile or a firmware project's file as text, up to `longest` bytes.

    Raises:
        UnknownBoard: the file cannot be read.
        InvalidBoard: it is no text, or too large for a profile.
    """
    text, mistake = _read_text_or_mistake(path, longest)
    if mistake is not None:
        raise InvalidBoard(f"{path}:{mistake}")
    return text


def _read_text_or_mistake(path: Path, longest: int = _MAX_FILE_BYTES) -> tuple[str, Problem | None]:
    """Read a board file as text; return a mistake instead if it is too large or no text."""
    try:
        with path.open("rb") as file:
            content = file.read(longest + 1)
        if len(content) > longest:
            return "", Problem(1, "", f"is larger than {longest:,} bytes")
        # TOML is UTF-8, but PowerShell's > saves the output of `boards show --toml` as UTF-16.
        return decode_text(content), None
    except OSError as error:
        raise UnknownBoard(
            f"{path}: {error.strerror or error}. Check the file's path and permissions"
        ) from None
    except UnicodeError as error:
        return "", Problem(1, "", f"{error}: save it as UTF-8")


def _read_profile_file(path: Path) -> tuple[DeviceProfile | None, list[Problem], str]:
    """Parse a board profile file; return the profile (or None), its errors, and its text."""
    text, mistake = _read_text_or_mistake(path)
    if mistake is not None:
        return None, [mistake], text
    profile, mistakes = _parse_and_validate(text)
    return profile, mistakes, text


def _parse_and_validate(text: str) -> tuple[DeviceProfile | None, list[Problem]]:
    """Return the profile in the TOML `text`, or else None and all its mistakes in line order."""
    try:
        data = load_toml(text)
    except NotToml as error:
        return None, [_syntax_mistake(str(error), text)]
    data, problems = _convert_memory_sizes(data | plausibility.implied_defaults(data))
    reported_paths = {path for path, _ in problems}
    profile, errors = _validate(data)
    problems += [(path, message) for path, message in errors if path not in reported_paths]
    problems += rules.find_violations(_collect_valid_values(data, {path for path, _ in problems}))
    if profile is not None and not problems:
        return with_serial_flash_timing(profile), []
    index = line_index(text)
    mistakes = [Problem(line_of(path, index), _dotted(path), message) for path, message in problems]
    return None, sorted(mistakes, key=lambda mistake: mistake.line)


def _syntax_mistake(message: str, text: str) -> Problem:
    line_match = _SYNTAX_LINE.search(message)
    line = int(line_match[1]) if line_match and line_match[1] else len(text.splitlines()) or 1
    return Problem(line, "", f"is not valid TOML: {_SYNTAX_LINE.sub('', message).strip()}")


def _dotted(path: KeyPath) -> str:
    return "".join(f"[{part}]" if isinstance(part, int) else f".{part}" for part in path)[1:]


def _convert_memory_sizes(data: dict[str, Any]) -> tuple[dict[str, Any], list[_Problem]]:
    """Convert a board profile's memory sizes from text, such as "512 KiB", to numbers.

    Returns the data and the errors. A size that cannot be parsed is left unchanged.
    """
    if not isinstance(data.get("memory"), list):
        return data, []
    problems: list[_Problem] = []
    memory = list(data["memory"])
    for index, region in enumerate(memory):
        if isinstance(region, dict) and isinstance(region.get("length"), str):
            try:
                memory[index] = {**region, "length": parse_size(region["length"], exact=True)}
            except ValueError as error:
                problems.append((("memory", index, "length"), str(error)))
    return {**data, "memory": memory}, problems


def _validate(data: dict[str, Any]) -> tuple[DeviceProfile | None, list[_Problem]]:
    # By way of JSON, where strictness still lets a text name a member of an enumeration.
    # Dates, which JSON lacks, become a thing no field accepts.
    document = json.dumps(data, default=lambda value: {"date": str(value)})
    try:
        return DeviceProfile.model_validate_json(document, strict=True), []
    except ValidationError as error:
        return None, list(_list_validation_problems(error))


_TABLES: dict[KeyPath, type[Model]] = {("timing",): Timing, ("flash",): FlashGeometry}


def _list_validation_problems(error: ValidationError) -> Iterator[_Problem]:
    """Yield the key path and a message for each mistake that pydantic has found."""
    for detail in error.errors():
        path = tuple(detail["loc"])
        if path[:1] == ("chip",) and len(path) > 2:  # pydantic has an error for each allowed type
            if path[2] in ("bool", "[key]"):
                yield path[:2], _CHIP
            continue
        table = _TABLES.get(path[:1], MemoryRegion)
        fields = table.model_fields if len(path) > 1 else DeviceProfile.model_fields
        yield path, _format_validation_error(detail, list(fields))


def _format_validation_error(detail: ErrorDetails, fields: list[str]) -> str:
    """Reword one error of pydantic's for the user; `fields` are the keys that its table allows."""
    kind = detail["type"]
    value = detail["input"]
    context = detail.get("ctx", {})
    if kind == "extra_forbidden":
        near = difflib.get_close_matches(str(detail["loc"][-1]), fields, n=1)
        hint = f'did you mean "{near[0]}"?' if near else f"known keys: {', '.join(fields)}"
        return f"unknown key; {hint}"
    if kind == "missing":
        return "required key is missing"
    if kind == "enum":
        return f"must be {context['expected']}, not {json.dumps(value)}"
    if kind == "string_pattern_mismatch":
        joiner = "_" if len(detail["loc"]) > 1 else "-"
        return f'must be lower-case letters, digits and "{joiner}", not {json.dumps(value)}'
    text = str(detail["msg"]).removeprefix("Value error, ").removeprefix("Input should be ")
    text = text if text.startswith("must ") else f"must be {text}"
    value_text = json.dumps(value, default=str)
    return f"{text}, not {value_text}" if len(value_text) < _MAX_SHOWN_VALUE_CHARS else text


# What of a memory region may be malformed: the whole, or a field that is not merely unknown.
_REGION_PARTS = {(), *((field,) for field in MemoryRegion.model_fields)}


def _collect_valid_values(data: dict[str, Any], wrong: set[KeyPath]) -> rules.ProfileValues:
    """Collect a board profile's valid values and defaults, skipping the keys in `wrong`."""

    def text(key: str, default: str) -> str | None:
        return None if (key,) in wrong else data.get(key, default)

    def member(key: str, kind: type[_Enum], default: _Enum) -> _Enum | None:
        return None if (key,) in wrong else kind(data.get(key, default))

    memory = data.get("memory", []) if ("memory",) not in wrong else []
    fields = MemoryRegion.model_fields
    # Such a path is ("memory", the region's index) and perhaps the name of a field.
    inner = [path for path in wrong if path[0] == "memory" and len(path) > 1]
    malformed = {path[1] for path in inner if path[2:] in _REGION_PARTS}
    regions = tuple(
        (index, MemoryRegion(**{key: item[key] for key in fields}))
        for index, item in enumerate(memory)
        if index not in malformed
    )
    return rules.ProfileValues(
        core=None if ("core",) in wrong else Core(data["core"]),
        cpu=text("cpu", ""),
        fpu=member("fpu", Fpu, Fpu.NONE),
        dsp=None if ("dsp",) in wrong else data.get("dsp", False),
        mve=member("mve", Mve, Mve.NONE),
        float_abi=member("float_abi", FloatAbi, FloatAbi.SOFT),
        clock_given="clock_hz" in data,
        simulator=None if ("simulator",) in wrong else data.get("simulator"),
        regions=regions,
        accelerator=text("accelerator", ""),
        chip_given="chip" in data,
        counter=member("counter", Counter, Counter.STANDARD),
        complete=("memory",) not in wrong and not malformed,
    )
