"""Defines what a run through a debug probe has measured on a board."""

from __future__ import annotations

from enum import StrEnum

from tinymlaas.contract.base import Model, omittable


class CodePlace(StrEnum):
    """Where code and weights were during a run on a board. RAM avoids flash wait states."""

    RAM = "ram"
    FLASH = "flash"


class CycleCounter(StrEnum):
    """The hardware counter that measured the cycles of a run on a board."""

    DWT = "dwt"
    SYSTICK = "systick"
    MCYCLE = "mcycle"


class MeasuredLayer(Model):
    """The cycles of one layer on the first sample, summed over its calls."""

    operator: str
    cycles: int
    modelled_cycles: int | None = omittable(None)


class Measurement(Model):
    """The details of a run through a debug probe, besides its cycles and clock.

    `address` is where the image was loaded. `first_run_cycles` are those of the first sample, with
    cold caches. `min_cycles` and `max_cycles` cover all timed samples. All three are None if the
    core has no `counter`. `modelled_cycles` is the prediction for this `place`, if the board is
    known. `layers` are filled in with ``--profile``. `remarks` are lines that a user should read.
    `unsteady` means that repeated runs gave different counts; the first remark has the details.
    """

    # The memory that the code ran from.
    place: CodePlace
    # Where the image was loaded.
    address: int | None = None
    # What has counted the cycles; None if the core has no counter.
    counter: CycleCounter | None = None
    # The fewest cycles of a timed sample.
    min_cycles: int | None = None
    # The most cycles of a timed sample.
    max_cycles: int | None = None
    # The cycles of the first sample, with cold caches.
    first_run_cycles: int | None = None
    # The prediction for this `place`, if the board is known.
    modelled_cycles: int | None = omittable(None)
    # The cycles of each layer, with --profile.
    layers: tuple[MeasuredLayer, ...] = omittable(())
    # Lines for the user.
    remarks: tuple[str, ...] = omittable(())
    # Whether repeated runs gave different counts.
    unsteady: bool = omittable(False)
