"""A farm whose store and broker are stopped, frozen and killed at random while jobs go through it.

    outcome = run(LONG, seed=7)
    assert not outcome.problems

Two compilers race for every job, so a lost candidate shows. The same orders are first compiled in
peace, and the bucket is emptied. Every job must then end once, with the very same candidates and
module. The policy allows no retries: none may be needed for an outage.
"""

from __future__ import annotations

import contextlib
import os
import random
import signal
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import NamedTuple

from tests.integration.farm.chaos import outcome as checks
from tests.integration.farm.chaos.chaos import TENANTS, Ends, await_ends, listening, settle
from tests.integration.farm.chaos.outcome import Outcome
from tests.support import running
from tests.support.farm import RunningFarm, farm, stop
from tests.support.stub_compiler import FAST, Stub, install
from tests.support.waiting import eventually
from tinymlaas.contract.job.client_messages import JobEnded
from tinymlaas.contract.job.order import CompileOrder
from tinymlaas.contract.wire import MAX_TRUSTED_BYTES, parse
from tinymlaas.farm.services.private import PrivateServer
from tinymlaas.system import guardian

_SIMULATED = "nucleo-l4r5zi"
_KINDS = ("stopped", "frozen", "killed")
Jobs = list[tuple[str, CompileOrder]]


@dataclass(frozen=True)
class Size:
    """`jobs` for `orders` different ones, of which `simulated` are linked and run.

    Each server suffers its kinds of outage, for up to `seconds` and once for just that long.
    """

    jobs: int
    orders: int
    simulated: int
    seconds: float
    store: tuple[str, ...]
    broker: tuple[str, ...]


LONG = Size(200, 100, 6, 120.0, _KINDS * 2, _KINDS * 2)
# A start of RabbitMQ takes much processor time, and a stop of SeaweedFS much waiting.
SHORT = Size(6, 4, 0, 8.0, ("frozen", "killed"), ("frozen", "killed"))


class _Outage(NamedTuple):
    kind: str
    seconds: float
    jobs: Jobs  # sent just before it


@contextlib.contextmanager
def away(server: PrivateServer, kind: str) -> Iterator[None]:
    """Have one of the tests' own servers "stopped", "frozen" or "killed" within this context."""
    group = server.pid
    assert group is not None
    if kind == "frozen":
        os.killpg(group, signal.SIGSTOP)
    else:
        (server.stop_keeping_ports if kind == "stopped" else server.kill)()
    try:
        yield
    finally:
        if kind == "frozen":
            os.killpg(group, signal.SIGCONT)
        else:
            server.start()


def run(size: Size, seed: int) -> Outcome:
    """Return what came of it; also printed, with the seed that does the same again."""
    outcome, draw = Outcome(seed), random.Random(seed)
    with guardian.scratch_folder("outages") as folder:
        stubs = [install(folder / name, name) for name in ("stub", "rival")]
        (folder / "policy.toml").write_text("retries = 0\n")
        variables = running.rabbitmq().environment | running.seaweedfs().environment
        variables.pop("TINYMLAAS_S3_BUCKET")
        with farm(
            folder / "farm",
            [each.name for each in stubs],
            compilers=[each.folder for each in stubs],
            TINYMLAAS_POLICY=str(folder / "policy.toml"),
            **variables,
        ) as started:
            jobs = _jobs(size, draw, stubs[0])
            expected = _in_peace(started, jobs[: size.orders])
            _in_outages(started, _plan(size, draw, jobs), stubs[0], expected, outcome)
            for process in started.processes() if outcome.problems else ():
                print(f"\n{process.name}:\n{process.log.read_text()[-6000:]}")
    states = ", ".join(f"{count} {state}" for state, count in outcome.states.items())
    print(
        f"\noutages, seed {seed}: {outcome.accepted} accepted, {states}, {outcome.repeated} events "
        f"repeated; {checks.told(outcome.killed)}; {outcome.seconds:.0f} s"
    )
    return outcome


def _jobs(size: Size, draw: random.Random, stub: Stub) -> Jobs:
    """Return ids and orders, all different ones first; an id begins with its module's name."""
    simulated = set(draw.sample(range(size.orders), size.simulated))
    jobs = []
    for number in range(size.jobs):
        which = number % size.orders
        board = _SIMULATED if which in simulated else FAST
        order = stub.order(draw.choice(TENANTS), f"m{which}", milliseconds="300", board=board)
        jobs.append((f"m{which}-{number}", order.model_copy(update={"compiler": "auto"})))
    return jobs


def _plan(size: Size, draw: random.Random, jobs: Jobs) -> dict[str, list[_Outage]]:
    """Return the outages of each server, with the jobs dealt out among them."""
    count = len(size.store) + len(size.broker)
    shares = (jobs[number::count] for number in range(count))
    plan = {}
    for name, kinds in (("store", size.store), ("broker", size.broker)):
        times = [size.seconds, *(draw.uniform(0, size.seconds) for _ in kinds[1:])]
        pairs = zip(draw.sample(kinds, len(kinds)), draw.sample(times, len(times)), strict=True)
        plan[name] = [_Outage(kind, seconds, next(shares)) for kind, seconds in pairs]
    return plan


def _choices(bodies: Sequence[bytes]) -> dict[str, object]:
    """Return for each job its module, and how each of its candidates did."""
    found: dict[str, object] = {}
    for body in bodies:
        event = parse(body, JobEnded, MAX_TRUSTED_BYTES)
        if (result := event.data.result) is not None:
            assert len(result.candidates) == 2
            reports = [(c.compiler, c.status, c.module_digest) for c in result.candidates]
            found[event.data.job_id] = result.chosen, reports, event.user_notes
    return found


def _in_peace(started: RunningFarm, jobs: Jobs) -> dict[str, object]:
    """Return what is chosen for each module's name, and leave the farm as if new."""
    outcome = Outcome(0)
    with listening(started.amqp_url, started.names) as ends:
        for job_id, order in jobs:
            ends.submit(started.names, job_id, order)
        await_ends(ends, {job_id for job_id, _ in jobs})
        checks.check_ends(outcome, ends.accepted, ends.bodies)
    assert outcome.states == {"done": len(jobs)}, outcome.problems
    time.sleep(1.0)  # for the last acknowledgement
    stop(started.schedulers)  # it has a cache
    running.empty(started.store)
    started.scheduler()
    started.await_ready()
    return {job.partition("-")[0]: choice for job, choice in _choices(ends.bodies).items()}


def _in_outages(
    started: RunningFarm,
    plan: dict[str, list[_Outage]],
    stub: Stub,
    expected: dict[str, object],
    outcome: Outcome,
) -> None:
    servers = {"store": running.seaweedfs(), "broker": running.rabbitmq()}
    alive = [each for each in started.processes() if each.running]

    def suffer(name: str, ends: Ends) -> None:
        for kind, seconds, jobs in plan[name]:
            before = len(stub.begun())
            for job_id, order in jobs:
                ends.submit(started.names, job_id, order)
            # In the middle of a build, unless the other server is away for long.
            eventually(lambda before=before: len(stub.begun()) > before, 20.0)
            with away(servers[name], kind):
                time.sleep(seconds)
            outcome.killed[f"{name} {kind}"] += 1

    began = time.monotonic()
    with listening(started.amqp_url, started.names) as ends:
        with ThreadPoolExecutor() as threads:
            list(threads.map(suffer, plan, [ends] * len(plan)))
        wanted = {job for outages in plan.values() for each in outages for job, _ in each.jobs}
        await_ends(ends, wanted)
        outcome.seconds, outcome.accepted = time.monotonic() - began, len(ends.accepted)
        outcome.problems += ends.refused
        outcome.problems += [f"{p.name} {p.describe_exit()}" for p in alive if not p.running]
        settle(started)
        checks.check_ends(outcome, ends.accepted, ends.bodies)
        checks.check_records(outcome, ends.bodies, started.store)
        checks.check_queues(outcome, started.amqp_url, started.names, list(started.workers))
    chosen = _choices(ends.bodies)
    for job in sorted(wanted):
        if (found := chosen.get(job)) != (quiet := expected[job.partition("-")[0]]):
            outcome.problems.append(f"job {job} has {found}; in peace it has {quiet}")
