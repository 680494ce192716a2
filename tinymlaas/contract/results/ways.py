"""Defines the ways in which a model would fit, after its job was rejected for its size or time."""

from __future__ import annotations

from tinymlaas.contract.base import Model, omittable

TWO_MEMORIES = "two-memories"
INT8 = "int8"
EXTERNAL_MEMORY = "external-memory"
OTHER_BOARD = "other-board"


class WayToFit(Model):
    """A change to a rejected job with which our own compiler has planned a module that fits.

    The job's other options stay. All figures are estimates from that plan.
    """

    # What changes: "two-memories", "int8", "external-memory" or "other-board".
    kind: str
    # The board to compile for, if it is another: a name, as in "nucleo-h743zi+sdram=8M".
    board: str | None = omittable(None)
    # The compiler options to add.
    options: dict[str, str] = omittable({})
    # Whether the model must be quantised, with --int8 and calibration samples.
    int8: bool = omittable(False)
    # The module's flash.
    flash_bytes: int
    # The module's RAM, in all regions together.
    ram_bytes: int
    # The time of one inference; None if it cannot be estimated, as on AVR, MSP430 and Linux.
    milliseconds: float | None = None
    # Whether the estimate leaves so little flash that only a build shows if the module fits.
    tight: bool = omittable(False)

    def describe(self) -> str:
        """Return what the way changes, as in "as int8"."""
        if self.kind == TWO_MEMORIES:
            return "in two of the chip's memories"
        if self.kind == EXTERNAL_MEMORY:
            return "with external memory, if your board has it"
        return "as int8" if self.kind == INT8 else f"on {self.board}"
