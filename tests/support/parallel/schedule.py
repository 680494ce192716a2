"""Decides which process runs which test file, and in which order."""

from __future__ import annotations

import functools
import re
from collections import Counter
from collections.abc import Mapping
from pathlib import Path

UNIT_TESTS = "tests/unit/"
_IMPORTS_SERVERS = re.compile(
    rb"^from tests\.support(\.| import .*)(farm|running|fixtures)\b", re.M
)


@functools.cache
def uses_servers(folder: Path) -> bool:
    """Guess whether a folder's tests start RabbitMQ or the S3 server. A wrong guess costs time."""
    return any(_IMPORTS_SERVERS.search(file.read_bytes()) for file in folder.glob("*.py"))


def select_shard(seconds: Mapping[str, float], number: int, count: int) -> dict[str, float]:
    """Return part `number`, from 1, of `count` equally long parts. Neighbours stay together."""
    length = sum(seconds.values()) / count
    elapsed = 0.0
    selected = {}
    for file, duration in sorted(seconds.items()):
        if (elapsed + duration / 2) // length == number - 1:
            selected[file] = duration
        elapsed += duration
    return selected


class Schedule:
    """Gives each process a folder at a time, the longest first.

    The files of a folder share imports, fixtures and servers, which each further process would set
    up again. So a process joins another's folder only if that folder would otherwise end last.

    Each process starts its own servers, so only every second one prefers the folders that use them.
    These tests often wait, while the other processes compute.
    Unit tests come last: they never wait, so they keep the processors busy until the end.
    """

    def __init__(self, root: Path, seconds: Mapping[str, float], processes: int) -> None:
        self._root = root
        self._seconds = seconds
        self._processes = processes
        self._folder_of_process: dict[int, str] = {}
        self._waiting: dict[str, list[str]] = {}
        for file in seconds:
            self._waiting.setdefault(file.rpartition("/")[0], []).append(file)

    def take(self, process: int) -> str | None:
        """Return the next file for `process`, or None if none is left."""
        if not self._waiting:
            return None
        if self._folder_of_process.get(process) not in self._waiting:
            self._folder_of_process[process] = self._choose_folder(has_servers=process % 2 == 0)
        folder = self._folder_of_process[process]
        files = self._waiting[folder]
        # A folder keeps pytest's order while one process has it, so `pytest FOLDER` repeats a run.
        is_shared = list(self._folder_of_process.values()).count(folder) > 1
        file = max(files, key=self._seconds.__getitem__) if is_shared else files[0]
        files.remove(file)
        if not files:
            del self._waiting[folder]
        return file

    def _choose_folder(self, *, has_servers: bool) -> str:
        busy = Counter(self._folder_of_process.values())
        remaining = {
            folder: sum(self._seconds[file] for file in files)
            for folder, files in self._waiting.items()
        }
        even_share = sum(remaining.values()) / self._processes

        def urgency(folder: str) -> tuple[bool, bool, bool, float]:
            needs_a_process = remaining[folder] > busy[folder] * even_share
            suits = uses_servers(self._root / folder) == has_servers
            is_unit = f"{folder}/".startswith(UNIT_TESTS)
            return needs_a_process, not is_unit, suits, remaining[folder] / (busy[folder] + 1)

        return max(remaining, key=urgency)
