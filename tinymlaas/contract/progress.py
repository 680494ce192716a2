"""Defines how long-running work reports its progress to the user."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Protocol


class Progress(Protocol):
    """Receives the stages of each candidate."""

    def expect(self, names: Iterable[str]) -> None:
        """Report that the candidates `names` will be built, besides those reported before."""
        return None

    def stage(self, who: str, what: str) -> None:
        """Report that `who`, a candidate or the job, has begun the stage `what`."""
        return None

    def end(self, who: str, how: str) -> None:
        """Report that `who` has ended, and in a word or two how."""
        return None


class Silent(Progress):
    """Reports nothing."""


class OnBoard(Progress):
    """Reports one of several races, each for its own board."""

    def __init__(self, progress: Progress, board: str) -> None:
        """Pass everything on to `progress`, with `board` before each name."""
        self._progress = progress
        self._board = board

    def expect(self, names: Iterable[str]) -> None:
        """Report the candidates for the board."""
        self._progress.expect(f"{self._board}: {name}" for name in names)

    def stage(self, who: str, what: str) -> None:
        """Report that `who` has begun `what` for the board."""
        self._progress.stage(f"{self._board}: {who}", what)

    def end(self, who: str, how: str) -> None:
        """Report that `who` has ended."""
        self._progress.end(f"{self._board}: {who}", how)
