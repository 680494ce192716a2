"""Measures one scheduler's time for a job as workers and waiting jobs grow.

Jobs differ in their module's name, so each is built. The stand-ins keep one pace however many they
are, so that the scheduler's idle cost weighs about the same in each case.
"""

from __future__ import annotations

import itertools
import statistics
import time
from dataclasses import dataclass

from benchmarks.farm_figures.cold import COMPILER
from benchmarks.farm_figures.figure import Figure
from benchmarks.farm_figures.load import Client, connected, cpu_seconds
from benchmarks.farm_figures.stand_ins import StandIns, record, stand_ins
from benchmarks.farm_figures.stored import BUILD_SECONDS, digits_order
from tests.support.farm import RunningFarm, stop
from tinymlaas.contract.job.order import CompileOrder

_CASES = ((2, 100), (20, 100), (200, 100), (200, 10_000))  # workers, waiting jobs
_JOBS = 200
_STEPS_A_SECOND = 200
_AT_ONCE = 500  # requests that RabbitMQ has not confirmed
_MAX_RATIO = 1.5
_PATIENCE_SECONDS = 600.0
_numbers = itertools.count()


@dataclass(frozen=True)
class _Cost:
    ms: float  # of the scheduler's processor time, for a job
    jobs_per_second: float
    busy: float  # workers, on average


def scale(farm: RunningFarm) -> list[Figure]:
    """Record a real worker's job, and replace that worker by more and more stand-ins."""
    order, costs = digits_order(compiler=COMPILER), {}
    with connected(farm.amqp_url, farm.names) as client:

        def run_job() -> None:
            sent = client.submit(order)
            client.await_ended(1, BUILD_SECONDS)
            if sent.state != "done":
                raise AssertionError(f"the job to be recorded ended {sent.state}")

        recording = record(farm, COMPILER, run_job)
        stop(farm.workers[COMPILER])
        with stand_ins(farm, recording, client.publisher) as pool:
            for workers, waiting in _CASES:
                pool.grow_to(workers)
                unfinished = workers + waiting
                _run(farm, client, pool, order, unfinished, max(workers, 20))  # until it is steady
                costs[workers, waiting] = _run(farm, client, pool, order, unfinished, _JOBS)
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


def _submit(client: Client, order: CompileOrder) -> None:
    client.submit(order.model_copy(update={"name": f"digits{next(_numbers)}"}))


def _run(
    farm: RunningFarm,
    client: Client,
    pool: StandIns,
    order: CompileOrder,
    unfinished: int,
    jobs: int,
) -> _Cost:
    """Keep `unfinished` jobs in the farm until `jobs` more have ended with that many there."""
    pid, ends = farm.schedulers[0].pid or 0, client.order_of_ends
    deadline = time.monotonic() + _PATIENCE_SECONDS

    def step() -> None:
        while len(client.jobs) - len(ends) < unfinished and _has_room(client):
            _submit(client, order)
        pool.step()
        time.sleep(1 / _STEPS_A_SECOND)
        if time.monotonic() > deadline:
            raise TimeoutError(f"{len(ends):,} of {len(client.jobs):,} jobs have ended")

    while len(client.jobs) - len(ends) < unfinished - 1:
        step()
    first, began, before, busy = len(ends), time.monotonic(), cpu_seconds(pid), []
    while len(ends) < first + jobs:
        step()
        busy.append(len(pool.busy))
    ended, spent = len(ends) - first, cpu_seconds(pid) - before
    if (states := {client.jobs[each].state for each in ends[:]}) != {"done"}:
        raise AssertionError(f"jobs ended {', '.join(sorted(states))}")
    return _Cost(1000 * spent / ended, ended / (time.monotonic() - began), statistics.mean(busy))


def _has_room(client: Client) -> bool:
    return len(client.jobs) - client.confirmed < _AT_ONCE
