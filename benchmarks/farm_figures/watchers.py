"""Measures how much 1,000 watchers and 200 open status pages slow down other jobs."""

from __future__ import annotations

import contextlib
import os
import secrets
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

from tests.support.farm import RunningFarm
from tests.support.farms.measuring.figure import Figure
from tests.support.farms.measuring.load import Client, Sent, connected, cpu_seconds, farm_cpu
from tests.support.stub_compiler import Stub
from tinymlaas.contract.job.client_messages import CompileRequested, JobState
from tinymlaas.contract.job.order import CompileOrder

_WATCHERS = 1000
_PROCESSES = 4
_VIEWERS = 200
_WATCHED = 100  # unfinished jobs; one of them is compiling and reports progress every second
_WINDOWS = 2  # measurements with and without watchers, in turn
_SECONDS = 12.0
_PACE = 10.0  # cached jobs a second
_SETTLE_SECONDS = 75.0  # until the first requests of all watchers are answered
_MAX_SLOWDOWN_RATIO = 1.10


def watchers(farm: RunningFarm, stub: Stub) -> list[Figure]:
    """Return how much slower cached jobs are with watchers than without."""
    alone: list[Sent] = []
    watched: list[Sent] = []
    spent: dict[str, float] = {}
    with connected(farm.amqp_url, farm.names, ["a", "w"]) as client:
        order = stub.order("a", "cached")
        client.submit(order)
        client.await_ended(1)
        jobs = _unfinished(client, stub)
        _window(client, order)  # warm up
        for _ in range(_WINDOWS):
            alone += _window(client, order)
            with _crowd(farm, jobs) as crowd:
                before = _cpu(farm, crowd)
                watched += _window(client, order)
                for name, seconds in _cpu(farm, crowd).items():
                    spent[name] = spent.get(name, 0.0) + seconds - before[name]
    share = {name: seconds / (_WINDOWS * _SECONDS) for name, seconds in spent.items()}
    cost = ", ".join(f"{name} {each:.0%}" for name, each in share.items())
    crowd_said = f"{_WATCHERS:,} watchers, {_VIEWERS} pages open, 10 pages/s"
    return [
        Figure(
            "watchers",
            f"cached job, {name}, {crowd_said}, to without",
            at(watched) / at(alone),
            "x",
            most=_MAX_SLOWDOWN_RATIO,
            beside=f"{at(watched) * 1000:.1f} ms to {at(alone) * 1000:.1f} ms; a core's {cost}",
        )
        for name, at in (("p50", _p50), ("p95", _p95))
    ]


def _p50(sent: list[Sent]) -> float:
    return statistics.median(each.seconds for each in sent)


def _p95(sent: list[Sent]) -> float:
    return statistics.quantiles([each.seconds for each in sent], n=20)[-1]


def _unfinished(client: Client, stub: Stub) -> list[str]:
    """Submit jobs that do not end: the first runs for ten minutes, the others wait for it."""
    ids = [secrets.token_hex(8) for _ in range(_WATCHED)]
    for number, job_id in enumerate(ids):
        does = "work" if number else "print"
        order = stub.order("w", f"watched{number}", does=does, milliseconds="600000")
        client.submit(order, job_id)
        time.sleep(0.05 if number else 3.0)
    return ids


def _window(client: Client, order: CompileOrder) -> list[Sent]:
    """Send cached jobs at a steady rate; return them when all have ended."""
    sent = []
    ended = len(client.order_of_ends)
    count = round(_SECONDS * _PACE)
    began = time.perf_counter()
    for number in range(count):
        name = secrets.token_hex(8)
        body = CompileRequested(id=name, source="b", data=order).to_json()
        time.sleep(max(0.0, began + number / _PACE - time.perf_counter()))
        sent.append(client.publish(name, body, "a"))
    client.await_ended(ended + count)
    if wrong := {each.state for each in sent} - {JobState.DONE.value}:
        raise AssertionError(f"jobs ended {', '.join(wrong)}")
    return sent


@contextlib.contextmanager
def _crowd(farm: RunningFarm, jobs: list[str]) -> Iterator[list[int]]:
    """Start the watchers, wait until their first requests are answered; yield their processes."""
    url = farm.schedulers[0].url
    pages = [f"{url}/", f"{url}/tenants/w", *(f"{url}/jobs/w/{job}" for job in jobs[:3])]
    each = str(_WATCHERS // _PROCESSES)
    wanted = [["watch", each, *jobs]] * _PROCESSES + [["look", str(_VIEWERS), *pages]]
    environment = {**os.environ, **farm.environment}
    command = [sys.executable, "-m", "benchmarks.farm_figures.crowd"]
    processes = [
        subprocess.Popen(
            [*command, *arguments],
            env=environment,
            cwd=Path(__file__).parents[2],
            stdout=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )
        for arguments in wanted
    ]
    try:
        for process in processes:
            line = process.stdout.readline() if process.stdout else ""
            if line != "ready\n":
                raise AssertionError(f"watchers did not start: {line.strip()}")
        time.sleep(_SETTLE_SECONDS)
        yield [process.pid for process in processes]
        if any(process.poll() is not None for process in processes):
            raise AssertionError("some watchers have ended")
    finally:
        for process in processes:
            process.kill()
            process.wait()
        time.sleep(2.0)  # until the broker has closed their connections


def _cpu(farm: RunningFarm, crowd: list[int]) -> dict[str, float]:
    return {"crowd's own": sum(map(cpu_seconds, crowd))} | farm_cpu(farm)
