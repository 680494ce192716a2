"""Measures what the sandbox adds to a job, compared with a bare call of the same function.

    python benchmarks/sandbox.py [--rounds N] [--json]

Each row is one function, called in four ways within the same run: in this process (`bare`), in a
fork of a warm process without a sandbox (`fork`, as with --unsafe-no-sandbox), in the sandbox, and
with bubblewrap and Python started for each job. The figures are medians. `adds` is the time in the
sandbox minus that of the bare call, and must not exceed 60 ms.
"""

from __future__ import annotations

import argparse
import json
import os
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

import mlperf
from rich.console import Console
from rich.table import Table

from tinymlaas import sandbox
from tinymlaas.models.summary import InspectedModel, inspect
from tinymlaas.sandbox import Settings, WorkKind, bubblewrap
from tinymlaas.sandbox.inside import empty_job

MAX_OVERHEAD_MS = 60.0
_COLD_ROUNDS = 5


@dataclass(frozen=True)
class Row:
    """Medians in milliseconds of one job."""

    job: str
    bare: float
    fork: float
    sandbox: float
    cold: float

    @property
    def adds(self) -> float:
        """The time that the sandbox adds to the bare call."""
        return self.sandbox - self.bare


@dataclass(frozen=True)
class TimedJob:
    """A function by name, its arguments, and the type of what it returns."""

    title: str
    function: Callable[..., Any]
    arguments: Sequence[Any]
    returns: Any
    preload: tuple[str, ...] = ()

    def contained(self, settings: Settings) -> None:
        """Run the function once in a sandbox job with these `settings`."""
        sandbox.configure(settings)
        where = f"{self.function.__module__}:{self.function.__name__}"
        sandbox.call(
            where,
            *self.arguments,
            returns=self.returns,
            step=WorkKind.COMPILE,
            what=self.title,
            log=Path(os.devnull),
            preload=self.preload,
        )

    def cold(self) -> None:
        """Start bubblewrap and Python, and import what the job needs."""
        modules = ", ".join((self.function.__module__, *self.preload))
        program = [sys.executable, "-c", f"import {modules}"]
        subprocess.run(bubblewrap.command(program, ()), check=True, capture_output=True)


def main() -> int:
    """Measure and print; return 1 if the sandbox adds too much."""
    parser = argparse.ArgumentParser(description="what the sandbox costs a warm job")
    parser.add_argument("--rounds", type=int, default=40)
    parser.add_argument("--json", action="store_true")
    mlperf.add_option(parser)
    asked = parser.parse_args()
    rows = [_measured(job, asked.rounds) for job in _jobs(asked.mlperf)]
    if asked.json:
        print(json.dumps([asdict(row) | {"adds": row.adds} for row in rows]))
    else:
        _show(rows)
    return int(any(row.adds > MAX_OVERHEAD_MS for row in rows))


def _jobs(models: Path) -> list[TimedJob]:
    jobs = [
        TimedJob("nothing", empty_job, (), None),
        TimedJob("nothing (tvm)", empty_job, (), None, ("tvm",)),
    ]
    for path in sorted(models.glob("*int8*.tflite"))[:2]:
        arguments = (path.read_bytes(), path.name)
        jobs.append(TimedJob(f"inspect {path.stem[:24]}", inspect, arguments, InspectedModel))
    return jobs


def _measured(job: TimedJob, rounds: int) -> Row:
    """Call in turn, so that other work on the machine affects all ways alike."""
    walled = Settings()
    unwalled = Settings(unsafe=True)
    times: dict[str, list[float]] = {"bare": [], "fork": [], "sandbox": []}
    # One setting at a time, since a change ends the zygotes. The first call starts them.
    for settings, name in ((unwalled, "fork"), (walled, "sandbox")):
        job.contained(settings)
        for _ in range(rounds):
            times["bare"].append(_timed(lambda: job.function(*job.arguments)))
            times[name].append(_timed(lambda settings=settings: job.contained(settings)))
    cold = [_timed(job.cold) for _ in range(_COLD_ROUNDS)]
    medians = {name: statistics.median(values) for name, values in times.items()}
    return Row(job.title, cold=statistics.median(cold), **medians)


def _timed(call: Callable[[], Any]) -> float:
    began = time.perf_counter()
    call()
    return (time.perf_counter() - began) * 1e3


def _show(rows: Sequence[Row]) -> None:
    load = ", ".join(f"{each:.1f}" for each in os.getloadavg())
    table = Table(title=f"Medians in ms (load {load})", title_justify="left")
    table.add_column("job")
    for name in ("bare call", "fork", "sandbox", "adds", "bwrap + python a job"):
        table.add_column(name, justify="right")
    for row in rows:
        style = "red" if row.adds > MAX_OVERHEAD_MS else None
        figures = (row.bare, row.fork, row.sandbox, row.adds, row.cold)
        table.add_row(row.job, *(f"{each:.1f}" for each in figures), style=style)
    Console().print(table)


if __name__ == "__main__":
    sys.exit(main())
