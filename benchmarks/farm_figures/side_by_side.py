"""Compares cached jobs on two farms of different commits, which take turns."""

from __future__ import annotations

import statistics
import time
from collections.abc import Sequence

from benchmarks.farm_figures import over_http
from benchmarks.farm_figures.overhead import hits
from tests.support.farm import RunningFarm
from tests.support.farms.measuring.figure import Figure
from tests.support.farms.measuring.load import cpu_seconds
from tests.support.stub_compiler import Stub

_ROUNDS = 10
_JOBS = 600
_BY_HTTP = 100
_SHOWN = {
    "jobs_per_second": "cached jobs a second",
    "p50_ms": "p50",
    "cpu_ms_scheduler": "scheduler's processor ms a job",
    "http_p50_ms": "p50 over HTTP",
    "http_cpu_ms": "scheduler's processor ms a job over HTTP",
}


def side_by_side(farms: Sequence[tuple[RunningFarm, Stub]], commit: str) -> list[Figure]:
    """Return this tree's figures over those of `commit`, whose farm is the second.

    A shared machine's speed drifts by a third within seconds. So each round gives a ratio, the
    farms take turns to begin, and the median ratio counts.
    """
    rounds = []
    for number in range(_ROUNDS):
        turn = -1 if number % 2 else 1
        rounds.append([hits(*each, _JOBS) | _by_http(each[0]) for each in farms[::turn]][::turn])
    figures = []
    for name, what in _SHOWN.items():
        ours, theirs = (statistics.median(each[side][name] for each in rounds) for side in (0, 1))
        ratios = [first[name] / second[name] for first, second in rounds]
        beside = f"{ours:.2f}, {theirs:.2f}; rounds {min(ratios):.2f} to {max(ratios):.2f}"
        ratio = statistics.median(ratios)
        figures.append(Figure("against", f"{what}, over {commit}'s", ratio, "x", beside=beside))
    return figures


def _by_http(farm: RunningFarm) -> dict[str, float]:
    send = over_http.sender(farm)
    times = []
    send()
    before = cpu_seconds(farm.schedulers[0].pid or 0)
    for _ in range(_BY_HTTP):
        began = time.perf_counter()
        if (status := send()) != "done":
            raise AssertionError(f"a job ended {status}")
        times.append(1000 * (time.perf_counter() - began))
    spent = cpu_seconds(farm.schedulers[0].pid or 0) - before
    return {"http_p50_ms": statistics.median(times), "http_cpu_ms": 1000 * spent / _BY_HTTP}
