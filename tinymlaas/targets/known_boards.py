"""Loads the boards that have a profile: those in `profiles/`, and the user's own."""

from __future__ import annotations

import functools
from dataclasses import dataclass
from pathlib import Path

from tinymlaas.contract.device import DeviceProfile
from tinymlaas.contract.errors import InvalidBoard, UnknownBoard
from tinymlaas.targets import (
    profile_files,
    profile_text,
)
from tinymlaas.targets.check import load_file, read_text

PROFILES = profile_files.PROFILES


@dataclass(frozen=True)
class Board:
    """A board's profile, the file it came from, and `remarks` for the user on how it was found.

    `made` is true if the profile was generated or overridden, so that it differs from the text of
    `path`. `shipped` is true for an unchanged built-in profile, which every farm knows by name.
    """

    profile: DeviceProfile
    path: Path
    remarks: tuple[str, ...] = ()
    shipped: bool = False
    made: bool = False

    def to_toml(self) -> str:
        """Return the profile as a TOML file."""
        if self.made:
            return profile_text.as_toml(self.profile, self.remarks)
        return read_text(self.path)


@dataclass(frozen=True)
class UserBoards:
    """The user's own board profiles by name, with the errors of those that are invalid."""

    boards: dict[str, Board]
    broken: dict[str, InvalidBoard]
    remarks: tuple[str, ...]


@functools.cache
def shipped_names() -> tuple[str, ...]:
    """Return the names of the shipped boards, in alphabetical order."""
    return tuple(profile_files.list_builtin_boards())


@functools.cache
def load_shipped_profile(name: str) -> DeviceProfile:
    """Load a built-in board profile; cached, because a scheduler needs one for every job."""
    return load_file(PROFILES / f"{name}{profile_files.SUFFIX}")


def get_known_board(name: str, user_boards: UserBoards) -> Board:
    """Return the board called exactly `name`, preferring the user's own to a built-in one."""
    path = PROFILES / f"{name}{profile_files.SUFFIX}"
    return user_boards.boards.get(name) or Board(
        load_shipped_profile(name), path, user_boards.remarks, shipped=True
    )


def load_user_boards() -> UserBoards:
    """Return the boards in the folders of ``TINYMLAAS_BOARDS``; the first of a name counts."""
    boards: dict[str, Board] = {}
    broken: dict[str, InvalidBoard] = {}
    remarks = []
    for folder in profile_files.user_profile_folders():
        if not folder.is_dir():
            remarks.append(f"{profile_files.VARIABLE} names {folder}, which is not a folder")
        for path in profile_files.user_profile_files(folder):
            try:
                profile = _load_user_profile(path, path.stat().st_mtime_ns)
            except (OSError, UnknownBoard) as error:
                remarks.append(f"{path} cannot be read: {error}")
            except InvalidBoard as error:
                broken.setdefault(path.stem, error)
            else:
                earlier_board = boards.get(profile.name)
                if earlier_board is None:
                    boards[profile.name] = Board(profile, path, _override_notes(profile.name, path))
                else:
                    remarks.append(f"{path} is ignored: {earlier_board.path} has the same name")
    return UserBoards(boards, broken, tuple(remarks))


@functools.lru_cache(maxsize=256)
def _load_user_profile(path: Path, changed: int) -> DeviceProfile:
    """Load a user's board profile from `path`, cached by its modification time `changed`."""
    del changed  # is a part of the cache's key
    return load_file(path)


def _override_notes(name: str, path: Path) -> tuple[str, ...]:
    if name not in shipped_names():
        return ()
    return (f"board {name} is read from your own {path}, which overrides the built-in one",)


def all_boards() -> list[DeviceProfile]:
    """Return all boards, shipped and the user's own, in alphabetical order."""
    user_boards = load_user_boards()
    return [
        get_known_board(name, user_boards).profile
        for name in sorted({*shipped_names(), *user_boards.boards})
    ]
