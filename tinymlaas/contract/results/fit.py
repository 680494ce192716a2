"""Defines the report on which boards can run a model, from estimates or real compiles."""

from __future__ import annotations

from enum import StrEnum

from tinymlaas.contract.base import Model, omittable
from tinymlaas.contract.coded_model import CodedModel, Sentences
from tinymlaas.contract.device import Core
from tinymlaas.contract.module.manifest import Level
from tinymlaas.contract.module.timing import TimeError


class Verdict(StrEnum):
    """Whether a model fits a board.

    fits: even at the estimate's largest error. tight: only linking can tell. unlikely: the estimate
    exceeds the memory by more than its error. no: certainly too large with every compiler, or no
    compiler takes the model for this core. After a verification `fits` and `no` are final.
    """

    FITS = "fits"
    TIGHT = "tight"
    UNLIKELY = "unlikely"
    NO = "no"


class BoardFit(CodedModel):
    """Whether a model fits one board, with its flash and RAM use there.

    Sizes are in bytes, for a candidate of the compiler that leaves most room; `level` says how they
    were obtained.

    Capacities are summed over all regions, 0 where memory is not limited. `module_digest`
    identifies the module that was verified. `time_level` says how the time of a compared board was
    obtained, and `time_error` how far to trust it.
    """

    DEFAULT_CODE = "board-note"

    board: str
    # Its microcontroller.
    mcu: str
    # Its processor's kind.
    core: Core
    # Its flash in bytes, over all regions; 0 if it is not limited.
    flash_capacity: int
    # The same for its RAM.
    ram_capacity: int
    # Whether the model fits.
    verdict: Verdict
    # How the sizes were obtained.
    level: Level | None = None
    # The compiler of the candidate that leaves most room.
    compiler: str | None = None
    # That candidate's kernel library.
    kernels: str | None = None
    # That candidate's compiler options.
    options: dict[str, str] = {}
    # The flash that it needs.
    flash_bytes: int | None = None
    # The RAM that it needs.
    ram_bytes: int | None = None
    # The instructions of one inference.
    instructions: int | None = None
    # The cycles of one inference.
    cycles: int | None = omittable(None)
    # The time of one inference.
    milliseconds: float | None = omittable(None)
    # The energy of one inference.
    microjoules: float | None = omittable(None)
    # How the time was obtained.
    time_level: Level | None = omittable(None)
    # How far to trust it.
    time_error: TimeError | None = omittable(None)
    # What the verdict rests on.
    reasons: Sentences = ()
    # Identifies the module that was verified.
    module_digest: str | None = None


class FitReport(Model):
    """The output of `tinymlaas fit --json`: boards that fit come first, the smallest first."""

    model: str
    boards: tuple[BoardFit, ...]
