"""A folder of samples is run on a board in pieces."""

from __future__ import annotations

from tinymlaas.contract.module.manifest import Level
from tinymlaas.contract.module.measurement import CodePlace, Measurement
from tinymlaas.verify.replay.archive_run import merge_runs
from tinymlaas.verify.run_job import RunResult


def piece(least: int | None, most: int | None) -> RunResult:
    found = Measurement(
        place=CodePlace.RAM, min_cycles=least, max_cycles=most, first_run_cycles=most
    )
    return RunResult(
        outputs=(),
        instructions=None,
        instructions_by_sample=(),
        stack_bytes=None,
        machine="a board",
        simulator="",
        level=Level.MEASURED,
        measurement=found,
    )


def test_the_range_of_cycles_covers_every_piece() -> None:
    found = merge_runs(
        [piece(100, 110), piece(90, 105), piece(None, None), piece(95, 130)]
    ).measurement
    assert (found.min_cycles, found.max_cycles, found.first_run_cycles) == (90, 130, 110)
