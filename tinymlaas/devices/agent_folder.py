"""Replaces the agent's sources in a folder that ``tinymlaas agent`` has written before.

Some files there hold the user's own work, or facts that devices in the field rely on. They are
*kept*. Before any other file is replaced or removed, a copy of it is saved.
"""

from __future__ import annotations

import itertools
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from tinymlaas.contract.errors import Failure

OPTIONS_FILE = "agent_options.h"
KEYS_FILE = "keys.h"
REGIONS_FILE = "tinymlaas_flash.ld"
PARTITION_TABLES = ("examples/idf_mqtt/partitions.csv", "examples/ArduinoMqtt/partitions.csv")
# Files of earlier releases, which have other names now.
_RETIRED_FILES = (
    "comparing.h",
    "counters.h",
    "journal.h",
    "slots_inference.h",
    "slots_keys.h",
    "trust.h",
)
# With this suffix, an IDE that compiles every C file leaves the copies alone.
_COPY_SUFFIX = ".bak"


@dataclass(frozen=True)
class FolderKind:
    """Where a kind of folder has its parts. Paths are relative, and those of folders end with "/".

    Attributes:
        sources: The folder of the agent's own C files.
        module: The folder that an updatable module's files are in, or below.
        kept_files: The files that an upgrade never changes.
    """

    sources: str
    module: str
    kept_files: tuple[str, ...]


PLAIN = FolderKind("", "updatable/", ("port.c", OPTIONS_FILE, REGIONS_FILE))
ESP32 = FolderKind("src/tinymlaas/", "src/", (f"src/tinymlaas/{OPTIONS_FILE}", *PARTITION_TABLES))


@dataclass(frozen=True)
class Changes:
    """What an upgrade has done.

    Attributes:
        actions: "replaced", "added", "removed" or "kept", by path. Files that were current already
            are left out.
        backup: The folder with a copy of each file that was replaced or removed, if there is any.
    """

    actions: dict[str, str]
    backup: Path | None


@dataclass(frozen=True)
class AgentFolder:
    """An existing folder with the agent of any release."""

    path: Path
    kind: FolderKind

    def read_bytes(self, name: str) -> bytes | None:
        """Return a file's content, or None if it is missing. Raises Failure if it is unreadable."""
        try:
            return (self.path / name).read_bytes()
        except (FileNotFoundError, NotADirectoryError):
            return None
        except OSError as error:
            raise Failure(
                f"cannot read {self.path / name}: {error.strerror or error}. Check its permissions"
            ) from error

    def read_text(self, name: str) -> str:
        """Return a source file's text, which is empty if the file is missing."""
        return (self.read_bytes(name) or b"").decode(errors="replace")

    def upgrade(self, files: Mapping[str, bytes], *, has_new_module: bool) -> Changes:
        """Write `files`, except the kept ones that exist, and remove those that are outdated.

        With `has_new_module`, all that `files` lacks in the module's folder is outdated.

        Raises:
            Failure: a file cannot be read or written.
        """
        retired_files = (self.kind.sources + name for name in _RETIRED_FILES)
        # The user may have a file of the same name.
        outdated = [name for name in retired_files if "#ifndef TINYMLAAS_" in self.read_text(name)]
        if has_new_module:
            outdated += self._list_files(self.kind.module)
        names = sorted({*files, *outdated, *self.kind.kept_files, self.kind.sources + KEYS_FILE})
        contents = {name: self.read_bytes(name) for name in names}
        actions: dict[str, str] = {}
        for name, content in contents.items():
            is_keys_file = name == self.kind.sources + KEYS_FILE and name not in files
            if content is None:
                actions |= {name: "added"} if name in files else {}
            elif name in self.kind.kept_files or is_keys_file:
                actions[name] = "kept"
            elif files.get(name) != content:
                actions[name] = "replaced" if name in files else "removed"
        copies = {
            name + _COPY_SUFFIX: contents[name] or b""
            for name, action in actions.items()
            if action in ("replaced", "removed")
        }
        backup = self._find_unused_backup() if copies else None
        try:
            if backup:
                _write_files(copies, backup)
            self._apply(actions, files)
        except OSError as error:
            raise Failure(
                f"cannot write {error.filename or self.path}: {error.strerror or error}; mend "
                "that, and run this command again"
            ) from error
        return Changes(actions, backup)

    def _apply(self, actions: Mapping[str, str], files: Mapping[str, bytes]) -> None:
        # Removing comes first, since a new name may differ from an old one only in its case.
        for name, action in actions.items():
            if action == "removed":
                (self.path / name).unlink()
        names = (name for name, action in actions.items() if action in ("added", "replaced"))
        _write_files({name: files[name] for name in names}, self.path)

    def _list_files(self, folder: str) -> list[str]:
        paths = (path for path in (self.path / folder).rglob("*") if path.is_file())
        return [path.relative_to(self.path).as_posix() for path in paths]

    def _find_unused_backup(self) -> Path:
        paths = (self.path / f"backup-{number}" for number in itertools.count(1))
        return next(path for path in paths if not path.exists())


def find_agent_folder(path: Path) -> AgentFolder | None:
    """Return the agent's folder at `path`, or None if something else is there, or nothing."""
    for kind in (PLAIN, ESP32):
        folder = AgentFolder(path, kind)
        if "tinymlaas_agent" in folder.read_text(f"{kind.sources}slots.c"):
            return folder
    return None


def _write_files(files: Mapping[str, bytes], folder: Path) -> None:
    for name, content in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(content)
