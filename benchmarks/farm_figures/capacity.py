"""Measures how many workers the active scheduler feeds, from real jobs that must be built."""

from __future__ import annotations

import ctypes
import time
from collections.abc import Mapping
from dataclasses import dataclass

from tests.support.farm import RunningFarm
from tests.support.farms.measuring.figure import Figure
from tests.support.farms.measuring.load import Client, connected, metric_total
from tests.support.farms.measuring.new_models import (
    add_standbys,
    build_new_models,
    watch_schedulers_requests,
)

_JOBS = 8
_IDLE_SECONDS = 20.0
_HISTORY_SECONDS = 3.0  # until the last job is in the history
_WORKER_SECONDS = "tinymlaas_worker_cpu_seconds_total"
_MIN_WORKERS = {"one scheduler": 25, "three replicas": 80}
MIN_NATIVE_WORKERS = {
    "one scheduler": 5,
    "three replicas": 50,
}  # the sizes in docs/farm/run-a-farm.md
_MAX_REQUESTS = 15


@dataclass(frozen=True)
class _Cost:
    """A job's processor seconds by the kind of process, and the S3 requests of all jobs."""

    seconds: dict[str, float]
    requests: list[str]


def capacity(farm: RunningFarm, min_workers: Mapping[str, int] = _MIN_WORKERS) -> list[Figure]:
    """Divide the workers' processor time for new models by the active scheduler's.

    What both take while they are idle is left out. On a crowded machine jobs take so long that this
    correction exceeds the result. The `farm` must have no scheduler yet.
    """
    with watch_schedulers_requests(farm) as paths, connected(farm.amqp_url, farm.names) as client:
        alone = _measure(farm, client, paths)
        add_standbys(farm, 2)
        replicated = _measure(farm, client, paths)
    return [
        *_to_figures("one scheduler", alone, min_workers),
        *_to_figures("three replicas", replicated, min_workers),
    ]


def _to_figures(case: str, cost: _Cost, min_workers: Mapping[str, int]) -> list[Figure]:
    seconds = cost.seconds
    history = sum("/history/" in path or "/usage/" in path for path in cost.requests)
    return [
        Figure(
            "capacity",
            f"workers' time over the active scheduler's, {case}",
            seconds["workers"] / seconds["active"],
            "",
            least=min_workers[case],
            beside=", ".join(f"{name} {1000 * each:.0f} ms" for name, each in seconds.items()),
        ),
        Figure(
            "capacity",
            f"schedulers' S3 requests for a job, {case}",
            len(cost.requests) / _JOBS,
            "",
            most=_MAX_REQUESTS,
            beside=f"{history / _JOBS:.1f} of them for history and usage",
        ),
    ]


def _measure(farm: RunningFarm, client: Client, paths: list[str]) -> _Cost:
    build_new_models(client)  # the first job also pays for imports and toolchains' caches
    time.sleep(_HISTORY_SECONDS)
    start = _spent(farm)
    time.sleep(_IDLE_SECONDS)
    before = _spent(farm)
    paths.clear()
    build_new_models(client, _JOBS)
    time.sleep(_HISTORY_SECONDS)
    after = _spent(farm)
    time.sleep(_IDLE_SECONDS)
    end = _spent(farm)
    busy = {name: after[name] - before[name] for name in end}
    idle = {name: end[name] - start[name] - busy[name] for name in end}
    seconds = {
        name: (busy[name] - idle[name] * busy["at"] / idle["at"]) / _JOBS
        for name in ("workers", "active", "standbys")
    }
    return _Cost(seconds, [path for path in paths if ".probe" not in path])


def _exact_cpu_seconds(pid: int) -> float:
    """Return a process's time. That of /proc has steps of 10 ms, too coarse for its idle cost."""
    clock = ctypes.c_int()
    if error := ctypes.CDLL(None).clock_getcpuclockid(pid, ctypes.byref(clock)):
        raise OSError(error, f"process {pid} has no clock")
    return time.clock_gettime(clock.value)


def _spent(farm: RunningFarm) -> dict[str, float]:
    workers = (each for pool in farm.workers.values() for each in pool)
    active, *standbys = (_exact_cpu_seconds(each.pid or 0) for each in farm.schedulers)
    return {
        "workers": sum(metric_total(each, _WORKER_SECONDS) for each in workers),
        "active": active,
        "standbys": sum(standbys),
        "at": time.monotonic(),
    }
