"""A piece of a run on a board."""

from __future__ import annotations

from tinymlaas.contract.module.manifest import Level
from tinymlaas.contract.module.measurement import CodePlace, Measurement
from tinymlaas.module.verify.run_job import RunResult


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
