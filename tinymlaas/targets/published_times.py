"""Derives the error of each core's modelled time from times that others measured on real chips."""

from __future__ import annotations

import csv
from collections.abc import Iterable
from dataclasses import dataclass
from functools import cache
from pathlib import Path

from tinymlaas.contract.device import Core
from tinymlaas.contract.module.timing import TimeError
from tinymlaas.targets.cores import record_of

TABLE = Path(__file__).with_suffix(".csv")
FLOATS = "floats"  # in the column `arithmetic`


@dataclass(frozen=True)
class PublishedTime:
    """The cycles that `source` measured on a chip, and our modelled cycles for the same code.

    Attributes:
        core: The chip's core.
        chip: The chip's name.
        mhz: The chip's clock in MHz, as the table has it.
        memory: Where code and data were.
        workload: The program that was timed.
        arithmetic: Whether it computes with integers or with `FLOATS`.
        published_cycles: The cycles that were measured on the chip.
        modelled_cycles: The cycles that our timing model gives.
        set_aside: Whether the row was kept out of sight while the model was corrected.
        source: Where the measurement was published.
        not_counted: Why the two figures cannot be of the same work; usually empty.
        npu: The kind of NPU that ran it, such as ``ethos-u55``; empty if the core did.
    """

    core: Core
    chip: str
    mhz: str
    memory: str
    workload: str
    arithmetic: str
    published_cycles: int
    modelled_cycles: int
    set_aside: bool
    source: str
    not_counted: str
    npu: str

    @property
    def error(self) -> float:
        """The model's error as a share of the published cycles; negative if the chip is slower."""
        return self.modelled_cycles / self.published_cycles - 1


@cache
def read_published_times() -> tuple[PublishedTime, ...]:
    """Return all rows of the table."""
    with TABLE.open(encoding="utf-8", newline="") as file:
        return tuple(
            PublishedTime(
                core=Core(row.pop("core")),
                published_cycles=int(row.pop("published_cycles")),
                modelled_cycles=int(row.pop("modelled_cycles")),
                set_aside=row.pop("set_aside") == "yes",
                **row,
            )
            for row in csv.DictReader(file)
        )


@cache
def find_time_error(core: Core) -> TimeError:
    """Return the errors that were seen for `core`, and for others with its pipeline."""
    pipeline = record_of(core).pipeline
    return _summarise(
        row
        for row in read_published_times()
        if record_of(row.core).pipeline is pipeline and not row.npu
    )


@cache
def find_npu_time_error(accelerator: str) -> TimeError:
    """Return the errors that were seen for NPUs of the kind of `accelerator`, in any size."""
    rows = read_published_times()
    return _summarise(row for row in rows if row.npu and accelerator.startswith(row.npu))


def _summarise(published_times: Iterable[PublishedTime]) -> TimeError:
    rows = [row for row in published_times if not row.not_counted]
    errors = [round(row.error, 2) for row in rows]
    return TimeError(
        compared=len(rows),
        low=min(errors, default=None),
        high=max(errors, default=None),
        arithmetic=tuple(sorted({row.arithmetic for row in rows})),
        chips=tuple(sorted({row.chip for row in rows})),
    )
