"""Measures how many workers one scheduler feeds, from real jobs that must be built."""

from __future__ import annotations

import time

from benchmarks.farm_figures.cold import MODEL, fresh_model
from benchmarks.farm_figures.figure import Figure
from benchmarks.farm_figures.load import Client, connected, cpu_seconds, metric_total
from benchmarks.farm_figures.stored import BUILD_SECONDS, digits_order
from tests.support.farm import RunningFarm
from tinymlaas.contract.job.order import Payload

_JOBS = 4
_IDLE_SECONDS = 20.0
_WORKER_SECONDS = "tinymlaas_worker_cpu_seconds_total"


def capacity(farm: RunningFarm) -> list[Figure]:
    """Divide the workers' processor time for new models by the scheduler's, which has one core.

    What both take while they are idle is left out.
    """
    with connected(farm.amqp_url, farm.names) as client:
        _build(client, range(1))  # the first job also pays for imports and toolchains' caches
        start = _spent(farm)
        time.sleep(_IDLE_SECONDS)
        before = _spent(farm)
        _build(client, range(1, 1 + _JOBS))
        after = _spent(farm)
    idle = {name: (before[name] - start[name]) / (before["at"] - start["at"]) for name in start}
    scheduler, workers = (
        (after[name] - before[name] - idle[name] * (after["at"] - before["at"])) / _JOBS
        for name in ("scheduler", "workers")
    )
    beside = f"{workers:.1f} s of workers, {1000 * scheduler:.0f} ms of the scheduler for a job"
    what = "busy workers for each busy scheduler"
    return [Figure("capacity", what, workers / scheduler, "", beside=beside)]


def _build(client: Client, numbers: range) -> None:
    """Compile new models, under names of their own so that they share no step."""
    for number in numbers:
        model = Payload.of(fresh_model(number), "a", MODEL.name)
        client.submit(digits_order(name=f"digits{number}").model_copy(update={"model": model}))
    client.await_ended(len(client.jobs), BUILD_SECONDS)
    if (states := {job.state for job in client.jobs.values()}) != {"done"}:
        raise AssertionError(f"jobs ended {', '.join(sorted(states))}")


def _spent(farm: RunningFarm) -> dict[str, float]:
    workers = (each for pool in farm.workers.values() for each in pool)
    return {
        "workers": sum(metric_total(each, _WORKER_SECONDS) for each in workers),
        "scheduler": cpu_seconds(farm.schedulers[0].pid or 0),
        "at": time.monotonic(),
    }
