"""Measures the active scheduler's time for a new model as workers and waiting jobs grow.

The farm has three replicas. The stand-ins keep one pace however many they are, so that the
scheduler's idle cost weighs about the same in each case.
"""

from __future__ import annotations

import statistics
import time
from dataclasses import dataclass

from tests.support.farm import RunningFarm
from tests.support.farms.measuring.figure import Figure
from tests.support.farms.measuring.load import Client, connected, cpu_seconds
from tests.support.farms.measuring.new_models import (
    add_standbys,
    await_queued,
    check_all_done,
    replace_workers,
    submit_new_model,
)
from tests.support.farms.measuring.stand_ins import StandIns

_CASES = ((2, 100), (20, 100), (200, 100), (200, 10_000))  # workers, waiting jobs
_JOBS = 200
_JOBS_PER_SECOND = 8.0
_MAX_RATIO = 1.5
_PATIENCE_SECONDS = 600.0


@dataclass(frozen=True)
class _Cost:
    ms: float  # of the scheduler's processor time, for a job
    jobs_per_second: float
    busy: float  # workers, on average


def scale(farm: RunningFarm) -> list[Figure]:
    """Record a job of real workers, and replace them by more and more stand-ins."""
    costs = {}
    add_standbys(farm, 2)
    with connected(farm.amqp_url, farm.names) as client, replace_workers(farm, client) as pools:
        for workers, waiting in _CASES:
            pools.grow_to(workers, _JOBS_PER_SECOND)
            unfinished = workers + waiting
            _run(farm, client, pools, unfinished, max(workers, 20))  # until it is steady
            costs[workers, waiting] = _run(farm, client, pools, unfinished, _JOBS)
    figures = [
        Figure(
            "scale",
            f"scheduler's time for a job, {workers} workers, {waiting:,} waiting",
            cost.ms,
            "ms",
            beside=f"{cost.jobs_per_second:.1f} jobs/s, {cost.busy:.1f} workers busy",
        )
        for (workers, waiting), cost in costs.items()
    ]
    few, _, many, crowded = (cost.ms for cost in costs.values())
    return [
        *figures,
        Figure("scale", "200 workers over 2", many / few, "x", _MAX_RATIO),
        Figure("scale", "10,000 waiting jobs over 100", crowded / many, "x", _MAX_RATIO),
    ]


def _run(farm: RunningFarm, client: Client, pools: StandIns, unfinished: int, jobs: int) -> _Cost:
    """Keep `unfinished` jobs in the farm until `jobs` more have ended with that many there."""
    active = farm.schedulers[0]
    ends = client.order_of_ends

    def fill() -> None:
        while len(client.jobs) - len(ends) < unfinished:
            submit_new_model(client)

    fill()
    await_queued(farm, len(client.jobs))
    first = len(ends)
    began = time.monotonic()
    before = cpu_seconds(active.pid or 0)
    busy = []
    while len(ends) < first + jobs:
        fill()
        client.await_ended(len(ends) + 1, _PATIENCE_SECONDS)
        busy.append(pools.count_busy())
    ended = len(ends) - first
    spent = cpu_seconds(active.pid or 0) - before
    check_all_done(client)
    return _Cost(1000 * spent / ended, ended / (time.monotonic() - began), statistics.mean(busy))
