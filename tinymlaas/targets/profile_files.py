"""Finds the files of board profiles, shipped and the user's own, without reading them."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Mapping
from pathlib import Path

PROFILES = Path(__file__).parent / "profiles"
SUFFIX = ".toml"
VARIABLE = "TINYMLAAS_BOARDS"
ZEPHYR_SUFFIX = ".config"
_PLATFORMIO = re.compile(r"(.*\.ini)(?::([^:/\\]+))?", re.IGNORECASE | re.DOTALL)
_MAP = re.compile(r"(.*\.map)(?::([^:/\\]+))?", re.IGNORECASE | re.DOTALL)


def is_profile(name: str) -> bool:
    """Return whether `name` is a board profile's file name, that is, ends in ``.toml``."""
    return name.lower().endswith(SUFFIX)


def parse_platformio_spec(text: str) -> tuple[str, str | None] | None:
    """Return the file and the environment in ``platformio.ini`` or ``platformio.ini:NAME``."""
    match = _PLATFORMIO.fullmatch(text)
    return None if match is None else (match[1], match[2])


def parse_map_spec(text: str) -> tuple[str, str | None] | None:
    """Return the file and the chip in ``firmware.map`` or ``firmware.map:CHIP``."""
    match = _MAP.fullmatch(text)
    return None if match is None else (match[1], match[2])


def file_of(text: str) -> str | None:
    """Return the file that a --board value refers to, or None if it is just a board name."""
    if project := parse_platformio_spec(text) or parse_map_spec(text):
        return project[0]
    return text if is_profile(text) or text.lower().endswith(ZEPHYR_SUFFIX) else None


def list_builtin_boards() -> list[str]:
    """Return the names of the boards shipped, in alphabetical order."""
    return sorted(path.stem for path in PROFILES.glob(f"*{SUFFIX}"))


def user_profile_folders(environment: Mapping[str, str] = os.environ) -> list[Path]:
    """Return the folders of the user's board profiles, from the list in TINYMLAAS_BOARDS."""
    return [Path(folder) for folder in environment.get(VARIABLE, "").split(os.pathsep) if folder]


def user_profile_files(folder: Path) -> list[Path]:
    """Return the profiles in `folder`, in alphabetical order; none if there is no such folder."""
    try:
        return sorted(path for path in folder.iterdir() if is_profile(path.name))
    except OSError:
        return []


def list_board_names() -> Iterator[str]:
    """Yield the sorted names of all boards: built-in ones, and the user's profile files."""
    user_board_names = (
        path.stem for folder in user_profile_folders() for path in user_profile_files(folder)
    )
    yield from sorted({*list_builtin_boards(), *user_board_names})
