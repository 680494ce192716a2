"""Compares a stored job on a farm of real compilers with a bare dramatiq actor."""

from __future__ import annotations

import contextlib
import secrets
import statistics
import subprocess
import sys
from collections import Counter
from collections.abc import Callable, Iterator

import dramatiq

from benchmarks.farm_figures.bare_actor import ACTOR
from benchmarks.farm_figures.cold import ROOT
from tests.support.farm import RunningFarm
from tests.support.farms.measuring.figure import Figure
from tests.support.farms.measuring.load import (
    Client,
    Sent,
    connected,
    cpu_seconds,
    farm_cpu,
    metric_total,
)
from tests.support.farms.measuring.new_models import BOARD, BUILD_SECONDS, MODEL
from tinymlaas.broker.connection import connect
from tinymlaas.broker.publisher import OutgoingMessage
from tinymlaas.contract.job.order import CompileOrder, Payload
from tinymlaas.storage import keys

_ROUNDS = 6
_JOBS = 150
_OBJECT = b"x" * 2000
_MAX_RATIO = 3.0
_REQUESTS = "tinymlaas_store_seconds_count"


def digits_order(**changes: str) -> CompileOrder:
    """Return the order for the example's digits, with the model inside as clients send it."""
    model = Payload.of(MODEL.read_bytes(), "a", MODEL.name)
    return CompileOrder(tenant="a", model=model, board=BOARD, **changes)


def stored(farm: RunningFarm) -> list[Figure]:
    """Build the digits once, then ask for them one job at a time, in turns with the actor."""
    order = digits_order()
    with connected(farm.amqp_url, farm.names) as client, _bare_actor(farm) as (queue, pid):
        client.submit(order)
        client.await_ended(1, BUILD_SECONDS)
        ways = {
            "scheduler": (lambda: client.submit(order), farm.schedulers[0].pid or 0),
            "actor": (lambda: _call_actor(client, queue), pid),
        }
        for way in ways.values():  # warm up
            _measure(farm, client, *way)
        before = metric_total(farm.schedulers[0], _REQUESTS)
        rounds = [[_measure(farm, client, *way) for way in ways.values()] for _ in range(_ROUNDS)]
        requests = (metric_total(farm.schedulers[0], _REQUESTS) - before) / (_ROUNDS * _JOBS)
    ratios = [ours["all"] / bare["all"] for ours, bare in rounds]
    ours, bare = (
        {name: statistics.median(each[name] for each in side) for name in side[0]}
        for side in zip(*rounds, strict=True)
    )
    spread = f"rounds {min(ratios):.2f} to {max(ratios):.2f}"
    over = statistics.median(ratios)
    pools = ", ".join(farm.workers)
    return [
        Figure("stored", "processor time over a bare actor's", over, "x", _MAX_RATIO, None, spread),
        Figure("stored", "processor time a job", ours["all"], "ms", beside=_split(ours)),
        Figure("stored", "that of the actor", bare["all"], "ms", beside=_split(bare)),
        Figure("stored", "p50", ours["p50"], "ms", beside=f"the actor {bare['p50']:.1f} ms"),
        Figure(
            "stored",
            "S3 requests a job, without the history's",
            requests,
            "",
            beside=f"pools {pools}",
        ),
    ]


def _split(ms: dict[str, float]) -> str:
    return ", ".join(f"{name} {ms[name]:.1f}" for name in ms if name not in {"all", "p50"})


def _measure(
    farm: RunningFarm, client: Client, send: Callable[[], Sent], pid: int
) -> dict[str, float]:
    """Return the processor ms a job of the process `pid` and of the servers, and the latency."""

    def spent() -> Counter[str]:
        servers = {name: each for name, each in farm_cpu(farm).items() if name != "scheduler"}
        return Counter({"itself": cpu_seconds(pid), **servers})

    before = spent()
    jobs = []
    for _ in range(_JOBS):
        jobs.append(send())
        client.await_ended(len(client.jobs))
    ms = {name: 1000 * (after - before[name]) / _JOBS for name, after in spent().items()}
    if (states := {job.state for job in jobs}) != {"done"}:
        raise AssertionError(f"jobs ended {', '.join(sorted(states))}")
    return ms | {"all": sum(ms.values()), "p50": 1000 * statistics.median(j.seconds for j in jobs)}


def _call_actor(client: Client, queue: str) -> Sent:
    job_id = secrets.token_hex(8)
    call = dramatiq.Message(queue, ACTOR, (f"a.{job_id}.done",), {}, {})
    return client.send(job_id, OutgoingMessage("", queue, call.encode()))


@contextlib.contextmanager
def _bare_actor(farm: RunningFarm) -> Iterator[tuple[str, int]]:
    """Run the actor on the farm's servers; yield its queue and its process id."""
    queue = f"{farm.names.prefix}bare"
    key = keys.blob_of(_OBJECT)
    farm.store.put(key, _OBJECT)
    program = [sys.executable, "-m", "benchmarks.farm_figures.bare_actor"]
    with subprocess.Popen(
        [*program, queue, farm.names.results, key.path],
        cwd=ROOT,
        env=farm.environment,
        stdout=subprocess.PIPE,
        start_new_session=True,
    ) as actor:
        try:
            if actor.stdout is None or not actor.stdout.readline():
                raise AssertionError("the bare actor has not started")
            yield queue, actor.pid
        finally:
            actor.kill()
            with connect(farm.amqp_url, "benchmark") as connection:
                for suffix in ("", ".DQ", ".XQ"):
                    connection.channel().queue_delete(queue + suffix)
