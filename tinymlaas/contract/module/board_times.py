"""Defines the types for timing a job's candidate modules on a real board."""

from __future__ import annotations

from enum import StrEnum
from typing import Annotated, Literal

from pydantic import Field

from tinymlaas.contract.base import Model, omittable
from tinymlaas.contract.digest import Sha256
from tinymlaas.contract.patterns import TENANT

MAX_TIMED_MODULES = 3
"""The largest number of candidates that one task times."""
MAX_REASON_CHARS = 500
PROTOCOL = "board-1"
"""The version that a board's worker reports. It builds nothing, so any release will do."""

Place = Literal["RAM", "flash"]
Reason = Annotated[str, Field(max_length=MAX_REASON_CHARS)]
_Board = Annotated[str, Field(max_length=200)]
_Hertz = Annotated[int, Field(gt=0, le=10**12)]
_Cycles = Annotated[int, Field(gt=0, le=1 << 60)]
_Tenant = Annotated[str, Field(pattern=rf"^{TENANT}$")]


class TimingOutcome(StrEnum):
    """The outcome of a job's request to be timed on a real board.

    no-pool: no pool offers that board to the job's tenant. no-board: none of the pool's boards
    worked before the timeout. cannot-run: the winning module cannot or may not run there. failed:
    the task failed.
    """

    MEASURED = "measured"
    NO_POOL = "no-pool"
    NO_BOARD = "no-board"
    CANNOT_RUN = "cannot-run"
    FAILED = "failed"


class TimingConditions(Model):
    """What a module's cycles depend on: the board's profile, its clock, and where the code runs."""

    board: _Board
    clock_hz: _Hertz
    place: Place


class BoardTime(TimingConditions):
    """The minimum `cycles` of one inference on a real board, in a run with correct outputs.

    In a candidate's report, `modelled_cycles` is the prediction that this measurement replaced.
    """

    cycles: _Cycles
    modelled_cycles: int | None = omittable(None)

    @property
    def text(self) -> str:
        """The board, its clock and the place of the code, as a phrase for reports."""
        return f"on {self.board} at {self.clock_hz / 1e6:g} MHz, from {self.place}"


class MeasureTask(Model):
    """A task to time finished `modules` on a `board`.

    The worker checks that the board's owner allows `tenant` to use it.
    """

    kind: Literal["measure"] = "measure"
    tenant: _Tenant
    board: _Board
    modules: Annotated[tuple[Sha256, ...], Field(min_length=1, max_length=MAX_TIMED_MODULES)]


class BoardTimes(Model):
    """The outcome of timing each module of a `MeasureTask` on a board, by module digest.

    A module was `timed`; or `skipped`, because it cannot or may not run there; or it is `broken`:
    it crashed, hung or gave wrong outputs on a board that works. The times of the modules in
    `stored` come from an earlier task.
    """

    timed: dict[Sha256, BoardTime] = {}
    skipped: dict[Sha256, Reason] = {}
    broken: dict[Sha256, Reason] = {}
    stored: Annotated[tuple[Sha256, ...], Field(max_length=MAX_TIMED_MODULES)] = omittable(())


class BoardOffer(Model):
    """A worker's board, and the `tenants` that its owner lets use it.

    `clock_hz` is unknown until the board has answered. `problem` says why it does not work now.
    """

    board: _Board
    tenants: Annotated[tuple[_Tenant, ...], Field(max_length=1000)]
    place: Place
    clock_hz: _Hertz | None = None
    problem: Reason | None = None

    @property
    def conditions(self) -> TimingConditions | None:
        """The conditions of a measurement on this board; None until its clock is known."""
        if self.clock_hz is None:
            return None
        return TimingConditions(board=self.board, clock_hz=self.clock_hz, place=self.place)

    def is_usable_by(self, board: str, tenant: str) -> bool:
        """Return whether the offered board is named `board`, and `tenant` may use it."""
        return board == self.board and tenant in self.tenants
