"""Defines how long-running work reports its progress to the user."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:  # sandbox jobs import this file, and need no pydantic
    from tinymlaas.contract.results.report import CandidateReport

FAILED_BECAUSE = "failed: "
"""Begins the last stage of a candidate that has failed; its reason follows."""
NPU = "NPU"
RULED_OUT = "ruled out: "
"""Begins the end of the step `NPU` once the board's NPU cannot be used; the reason follows."""
SO_FAR = "so far"
"""The step that shows the figures of a long build before it is verified."""
InputListener = Callable[[int, int], None]
_input_listener: ContextVar[InputListener] = ContextVar("inputs", default=lambda *_: None)
FiguresListener = Callable[["CandidateReport"], None]
_figures_listener: ContextVar[FiguresListener] = ContextVar("figures", default=lambda _: None)


@contextmanager
def report_inputs_to(listener: InputListener) -> Iterator[None]:
    """Within the context, tell `listener` how many inputs a long run has done, and of how many."""
    token = _input_listener.set(listener)
    try:
        yield
    finally:
        _input_listener.reset(token)


def get_input_listener() -> InputListener:
    """Return the listener of `report_inputs_to`; outside its context, one that does nothing."""
    return _input_listener.get()


@contextmanager
def report_figures_to(listener: FiguresListener) -> Iterator[None]:
    """Within the context, tell `listener` what a long build knows before it is verified."""
    token = _figures_listener.set(listener)
    try:
        yield
    finally:
        _figures_listener.reset(token)


def report_figures(report: CandidateReport) -> None:
    """Pass a build's figures so far to the listener of `report_figures_to`, if there is one."""
    _figures_listener.get()(report)


class Progress(Protocol):
    """Receives progress reports on the build stages of each candidate of a job."""

    def expect(self, names: Iterable[str]) -> None:
        """Announce that the candidates `names` will be built, in addition to earlier ones."""
        return None

    def stage(self, who: str, what: str) -> None:
        """Report that `who`, a candidate or the job, has begun the stage `what`."""
        return None

    def end(self, who: str, how: str) -> None:
        """Report that `who`, a candidate or the job, has ended with the short outcome `how`."""
        return None


class Silent(Progress):
    """A `Progress` that discards all progress reports."""


class PrefixedProgress(Progress):
    """A `Progress` that prefixes each report with a board's name, when compiling for several."""

    def __init__(self, progress: Progress, board: str) -> None:
        """Pass everything on to `progress`, with `board` before each name."""
        self._progress = progress
        self._board = board

    def expect(self, names: Iterable[str]) -> None:
        """Announce the candidates that will be built for this board."""
        self._progress.expect(f"{self._board}: {name}" for name in names)

    def stage(self, who: str, what: str) -> None:
        """Report that the candidate `who` for this board has begun the stage `what`."""
        self._progress.stage(f"{self._board}: {who}", what)

    def end(self, who: str, how: str) -> None:
        """Report that the candidate `who` for this board has ended with the outcome `how`."""
        self._progress.end(f"{self._board}: {who}", how)
