"""Tests a whole farm in simulated time: no job is lost or done twice, and shares are fair."""

from __future__ import annotations

import os
import random
import tracemalloc

from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.scheduler.world import World, request
from tinymlaas.contract.job.client_messages import JobName, JobState
from tinymlaas.contract.job.delivery import AckToken, Delivery
from tinymlaas.contract.job.order import Payload
from tinymlaas.contract.job.pool_messages import PoolTask
from tinymlaas.scheduler.jobs.admission import Policy


def varied(seed: int, longest: float = 3.0):
    """Return durations that depend only on the action and the seed."""

    def seconds(task: PoolTask) -> float:
        return random.Random(f"{seed}{task.action}").uniform(0.05, longest)

    return seconds


def changes(kind: str, tenant: str) -> dict[str, object]:
    """Return the optional fields of an order."""
    samples = Payload.of(b"samples", tenant)
    return {
        "": {},
        "first": {"first": True},
        "budget": {"budget": 2.0},
        "calibrated": {"calibration": {"samples": samples}, "first": True},
    }[kind]


MISHAP = st.tuples(
    st.floats(0, 30),
    st.sampled_from(["scheduler", "standby", "worker", "cancel", "again"]),
    st.integers(0, 99),
)


@settings(max_examples=100, deadline=None)
@given(
    jobs=st.lists(
        st.tuples(
            st.floats(0, 20),
            st.sampled_from("abcd"),
            st.integers(0, 9),
            st.integers(0, 9),
            st.sampled_from(["", "", "first", "budget", "calibrated"]),
        ),
        min_size=1,
        max_size=40,
    ),
    mishaps=st.lists(MISHAP, max_size=25),
    seed=st.integers(0, 9),
    inspected=st.booleans(),
)
def test_no_job_is_lost_or_ends_twice(jobs, mishaps, seed, inspected) -> None:
    policy = Policy(lookahead=3, planned=8, planning=4)
    world = World(
        policy=policy, pools={"cc": 2, "dd": 1}, seconds_of=varied(seed), inspected=inspected
    )
    messages = []
    for number, (when, tenant, priority, what, more) in enumerate(jobs):
        message = request(
            tenant, f"job-{number}", name=f"n{what}", priority=priority, **changes(more, tenant)
        )
        messages.append(message)
        world.at(when, lambda m=message: world.submit(m))
    for when, kind, which in mishaps:
        world.at(when, lambda k=kind, w=which: _mishap(world, messages, k, w))
    world.beats(250)
    world.unfinished = lambda: True  # type: ignore[method-assign]
    world.run(until=250)
    assert len(world.records) == len(jobs), "a job has no end"
    for key, record in world.records.items():
        told = {event.id for event in world.events if event.data.job_id == key[1]}
        assert told == {record.id}, "none, or two different final events"
        assert record.data.state in (
            JobState.DONE,
            JobState.CANCELLED,
            JobState.QUARANTINED,
            *([JobState.FAILED] if record.data.order and record.data.order.budget else []),
        )
    assert not world.recompiled
    assert not world.unacked
    assert not any(world.queues.values())
    assert not any(worker.task for worker in world.workers)
    assert len(world.core) == 0
    assert len(world.core.actions) == 0
    assert world.core._term.planning_queue.is_idle()
    assert all(not pool.out for pool in world.core.actions.pools.values())
    assert not any(p.short.groups or p.long.groups for p in world.core.actions.pools.values())


def _mishap(world: World, messages, kind: str, which: int) -> None:
    message = messages[which % len(messages)]
    if kind == "scheduler":
        world.kill_scheduler()
    elif kind == "standby":
        world.change_schedulers()
    elif kind == "worker":
        world.kill_worker(world.workers[which % len(world.workers)])
    elif kind == "again":  # a client that got no confirmation, and sends again
        if (message.data.tenant, message.id) in world.records or any(
            message.to_json() == d.body for d in world.unacked.values()
        ):
            world.submit(message)
    elif (message.data.tenant, message.id) in world.core._term.jobs:
        name = JobName(tenant=message.data.tenant, job_id=message.id)
        world.core.cancel(name, AckToken("control", world.epoch, -1))


@settings(max_examples=8, deadline=None)
@given(workers=st.integers(1, 4), arrival=st.floats(0.1, 40), seed=st.integers(0, 99))
def test_backlog_delays_a_single_job_by_at_most_one_job_per_worker(
    workers: int, arrival: float, seed: int
) -> None:
    world = World(pools={"cc": workers}, seconds_of=varied(seed))
    for number in range(1000):
        world.submit(request("crowd", f"c{number}", name=f"c{number}", priority=9))
    world.at(arrival, lambda: world.submit(request("single", "s", name="single", priority=0)))
    world.run(until=arrival + 5)
    (start,) = [when for when, _, task in world.started if task.work.job.task.name == "single"]
    between = [when for when, _, _ in world.started if arrival < when < start]
    assert not between, "a job of the crowd went first though a worker was free"
    assert start - arrival <= 3.0, "longer than the longest job"


def test_many_tenants_get_equal_shares_whatever_they_queue() -> None:
    world = World(pools={"cc": 2})
    for tenant, count in (("a", 400), ("b", 100), ("c", 25)):
        for number in range(count):
            world.submit(request(tenant, f"{tenant}{number}", name=f"{tenant}{number}"))
    world.run(until=35.5)
    started = [task.work.job.task.name[0] for _, _, task in world.started]
    assert len(started) == 72
    assert {started.count(tenant) for tenant in "abc"} <= {23, 24, 25}


def test_tenant_shares_are_proportional_to_weights() -> None:
    world = World(policy=Policy(weights={"a": 3.0}), pools={"cc": 1})
    for tenant in "ab":
        for number in range(100):
            world.submit(request(tenant, f"{tenant}{number}", name=f"{tenant}{number}"))
    world.run(until=79.5)
    started = [task.work.job.task.name[0] for _, _, task in world.started]
    assert 58 <= started.count("a") <= 62


def test_priority_counts_among_a_tenants_own_jobs() -> None:
    world = World(pools={"cc": 1}, policy=Policy(lookahead=4))
    for number in range(50):
        world.submit(request("a", f"{number}", name=f"n{number}", priority=2))
    world.at(5.5, lambda: world.submit(request("a", "now", name="now", priority=8)))
    world.run(until=10)
    names = [task.work.job.task.name for _, _, task in world.started]
    assert names.index("now") == 6


def test_waiting_jobs_take_little_memory() -> None:
    """At most 2 kB for a waiting job and 14 MB for planned jobs: 114 MB for 50,000 jobs."""
    jobs = int(os.environ.get("WAITING_JOBS", "4000"))
    usage = []  # after every hundred jobs
    earlier = World()  # the first job of a process builds validators, which belong to no job
    earlier.submit(request("a", "first"))
    earlier.run(until=10)
    world = World(policy=Policy(waiting=50_000), pools={"cc": 2})
    bodies = [
        request(f"tenant-{n % 20}", f"job-{n}", model=f"model-{n}", name=f"n{n % 50}").to_json()
        for n in range(jobs)
    ]
    tracemalloc.start()
    try:
        for tag, body in enumerate(bodies):
            world.core.on_compile_request(Delivery(AckToken("requests", 1, tag), body))
            if tag % 100 == 0:
                world.settle()
                world.replies.clear()  # events are not part of the scheduler's memory
                usage.append(tracemalloc.get_traced_memory()[0])
        world.settle()
        used, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert len(world.core) == jobs
    print(f"\n{jobs:,} waiting jobs: {used / 1e6:.1f} MB now, {peak / 1e6:.1f} MB at most")
    assert peak < 14e6 + jobs * 2e3
    assert usage[-1] - usage[-11] < 1000 * 2e3, "the last thousand only wait"
