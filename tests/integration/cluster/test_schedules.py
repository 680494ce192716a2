"""Plays the simulation's schedules against real servers, and checks the same properties.

FARM_SEEDS="7 8" plays other seeds. A seed repeats the schedule, but not the timing of the servers.
The stub compiler's builds are short, and its tenants have few jobs. So shares and doubled tasks are
checked with held builds, on the farm that the schedule has left behind.
"""

from __future__ import annotations

import contextlib
import hashlib
import itertools
import json
import math
import os
import re
import time
from collections.abc import Callable
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

import pytest

from tests.integration.cluster.real_farm import PLAYABLE_KINDS, RealFarm, real_farm
from tests.integration.farm.jobs.desk import count, waiting_queues
from tests.support.cluster import Cluster
from tests.support.farm import FarmProcess
from tests.support.scheduler.simulation.properties import MAX_REQUESTS_IN_A_ROW, MAX_STALL_SECONDS
from tests.support.scheduler.simulation.schedule import (
    NODES,
    POOLS,
    Fault,
    Job,
    Kind,
    Schedule,
    make_schedule,
    role_of,
)

pytestmark = pytest.mark.slow
_SCHEDULES = 4
_MAX_FAULT_SECONDS = 45.0  # real time is dear
_BUILD_MILLISECONDS = (300, 1000, 2000, 3000, 5000, 10_000)  # which the stub compiler offers
_PAST = datetime(2020, 1, 1, tzinfo=UTC)
_BREAKS = (Kind.SILENT, Kind.REFUSE, Kind.NO_ANSWERS, Kind.NO_REQUESTS)
_GAUGE = re.compile(r"(?m)^tinymlaas_(?:jobs|store_away|store_cut_off|fault)\b.* (\S+)$")


def is_lasting_break(fault: Fault) -> bool:
    is_needed = fault.link in ("store", "broker", "publisher") and not fault.folder
    return fault.seconds == math.inf and fault.kind in _BREAKS and is_needed


def choose_seeds() -> list[int]:
    """Return the seeds that were asked for, or else the first ones with a partition.

    In the last one, the active scheduler also loses a service for good.
    """

    def has_partition(seed: int) -> bool:
        return any(x.kind is Kind.PARTITION for x in make_schedule(seed, PLAYABLE_KINDS).faults)

    def breaks_active_scheduler(seed: int) -> bool:
        faults = make_schedule(seed, PLAYABLE_KINDS).faults
        return any(x.target == "scheduler-0" and is_lasting_break(x) for x in faults)

    asked = [int(each) for each in os.environ.get("FARM_SEEDS", "").split()]
    partitioned = filter(has_partition, itertools.count())
    first = list(itertools.islice(partitioned, _SCHEDULES))
    return asked or [*first, next(filter(breaks_active_scheduler, partitioned))]


@pytest.mark.parametrize("seed", choose_seeds())
def test_properties_hold(shared_cluster: Cluster, tmp_path: Path, seed: int) -> None:
    schedule = make_schedule(seed, PLAYABLE_KINDS)
    print("", *schedule.faults, sep="\n")
    with real_farm(shared_cluster, tmp_path, schedule.processes, seed) as rig:
        play(rig, schedule)
        check_jobs_flow(rig, schedule)
        check_broken_processes_say_so(rig, schedule)
        rig.mend()
        rig.running.await_ready()
        rig.run_job("last")
        check_doubled_task_is_stopped(rig)
        check_tenants_take_turns(rig)
        assert [name for name, each in rig.processes.items() if not each.running] == []
        check_nothing_is_left(rig)
        for job in schedule.jobs:
            check_result(rig, job)


def submit(rig: RealFarm, job: Job, *, fails: bool = False) -> None:
    milliseconds = min(_BUILD_MILLISECONDS, key=lambda each: abs(each - 1000 * job.seconds))
    deadline = _PAST if fails else None
    order = rig.stub.order(job.tenant, job.model, milliseconds=str(milliseconds), deadline=deadline)
    rig.client.submit(job.job_id, order)


def play(rig: RealFarm, schedule: Schedule) -> None:
    """Return when all requests are sent, and only the faults without an end are left."""
    steps: list[tuple[float, Callable[[], None]]] = []
    for job in schedule.jobs:
        steps.append((job.at, partial(submit, rig, job, fails=job.fails_once)))
        if job.resend_at is not None:
            steps.append((job.resend_at, partial(submit, rig, job)))
        if job.cancel_at is not None:
            steps.append((job.cancel_at, partial(rig.client.cancel, job.tenant, job.job_id)))
    faults = [
        replace(x, seconds=_MAX_FAULT_SECONDS) if _MAX_FAULT_SECONDS < x.seconds < math.inf else x
        for x in schedule.faults
    ]
    changes = {at for each in faults for at in (each.at, each.at + each.seconds)} - {math.inf}
    for at in changes:
        present = [each for each in faults if each.at <= at < each.at + each.seconds]
        steps.append((at, partial(rig.set_faults, present)))
    before = 0.0
    for at, step in sorted(steps, key=lambda each: each[0]):
        time.sleep(at - before)  # so that a slow rabbitmqctl shortens no fault
        before = at
        step()


def check_jobs_flow(rig: RealFarm, schedule: Schedule) -> None:
    """While the lasting faults stay, all jobs and a new one end without a long stall."""
    lasting = [each for each in schedule.faults if each.seconds == math.inf]
    down = {each.target for each in lasting if each.kind is Kind.NODE_DOWN}
    nodes = [number for number, name in enumerate(NODES) if name not in down]
    rig.until(lambda: all(map(rig.cluster.is_listening, nodes)), "the nodes have started")
    rig.client.submit("new", rig.stub.order("a", "new"))
    job_ids = ["new", *(job.job_id for job in schedule.jobs)]
    delay = max((each.delay for each in lasting), default=0.0)
    seconds = MAX_STALL_SECONDS + MAX_REQUESTS_IN_A_ROW * delay

    def count_ended_jobs() -> int:
        return sum(bool(rig.client.ends[each]) for each in job_ids)

    def count_progress() -> int:
        built = {entry.name for entry in rig.stub.journal() if entry.event == "end"}
        return count_ended_jobs() + len(built)

    def has_moved_since(progress: int) -> bool:
        rig.set_faults(lasting)  # restarts a process that was refused at its start
        return count_progress() > progress or count_ended_jobs() == len(job_ids)

    stalls = []
    while count_ended_jobs() < len(job_ids):
        began = time.monotonic()
        rig.until(partial(has_moved_since, count_progress()), "jobs flow again", seconds)
        stalls.append(time.monotonic() - began)
    print(f"the longest stall after the last change was {max(stalls, default=0):.0f} s")
    rig.await_done("new")


def check_doubled_task_is_stopped(rig: RealFarm) -> None:
    """A busy worker's connection closes, so RabbitMQ gives its task to a second one."""
    await_rest(rig)
    counted = rig.sum_metric("tinymlaas_tasks_doubled_total")
    with rig.stub.holding("doubled"):
        rig.client.submit("doubled", rig.stub.order("a", "doubled"))
        rig.until(lambda: "doubled" in rig.stub.begun(), "the build begins")
        (first,) = rig.list_busy_workers()
        rig.set_faults([Fault(0, math.inf, Kind.REFUSE, first, "tasks")])
        rig.until(
            lambda: rig.sum_metric("tinymlaas_tasks_doubled_total") > counted, "the copy is noticed"
        )
        rig.until(lambda: rig.list_busy_workers() == [first], "the later copy is stopped")
        rig.mend()
    rig.await_done("doubled")
    ended = [entry.name for entry in rig.stub.journal() if entry.event == "end"]
    assert ended.count("doubled") == 1


def check_tenants_take_turns(rig: RealFarm) -> None:
    """Two tenants come after another has filled all workers and the queue."""
    await_rest(rig)
    workers = sum(role_of(name) == "cc" for name in rig.processes)
    batch = [f"a{number}" for number in range(2 * workers + 4)]
    others = ["b0", "c0"]

    def submit_and_await_tasks(names: list[str], tasks: int) -> None:
        for name in names:
            rig.client.submit(name, rig.stub.order(name[0], name))
        planned = partial(rig.sum_metric, "tinymlaas_pool_tasks", pool="cc")
        rig.until(lambda: planned() == tasks, f"{tasks} builds are planned")

    with contextlib.ExitStack() as holds:
        for name in batch:
            holds.enter_context(rig.stub.holding(name))
        submit_and_await_tasks(batch, len(batch))
        submit_and_await_tasks(others, len(batch) + len(others))
    for name in (*batch, *others):
        rig.await_done(name)
    begun = [name for name in rig.stub.begun() if name in (*batch, *others)]
    last = max(map(begun.index, others))
    # Each worker was busy before they came, and may begin its next build ahead of theirs.
    assert len({*begun[:last]} & {*batch}) <= 2 * workers + 1, begun


def await_rest(rig: RealFarm) -> None:
    """Wait until the active scheduler knows of all workers, and of no task."""
    idle = partial(rig.sum_metric, "tinymlaas_pool_workers", state="idle")
    workers = sum(role_of(name) in POOLS for name in rig.processes)
    rig.until(lambda: idle() == workers and not rig.sum_metric("tinymlaas_jobs"), "the farm rests")


def check_broken_processes_say_so(rig: RealFarm, schedule: Schedule) -> None:
    for fault in schedule.faults:
        if is_lasting_break(fault):
            process = rig.processes[fault.target]

            def says_so(get: Callable[[str], tuple[int, str]] = process.get) -> bool:
                status, text = get("/readyz")
                return status != 200 or "waiting for" in text

            rig.until(says_so, f"{fault.target} says that it cannot work")


def check_nothing_is_left(rig: RealFarm) -> None:
    names = rig.running.names
    for queue in waiting_queues(names, list(POOLS)):
        if queue != names.dead_letters and not queue.endswith(".XQ"):
            rig.until(lambda q=queue: count(rig.cluster.urls[0], q) == 0, f"{queue} is empty")
    for name, process in rig.processes.items():
        process.await_page("/readyz", "idle", "active", "standby")
        rig.until(partial(has_no_raised_gauge, process), f"the gauges of {name} are 0")


def has_no_raised_gauge(process: FarmProcess) -> bool:
    return set(_GAUGE.findall(process.get("/metrics")[1])) == {"0.0"}


def check_result(rig: RealFarm, job: Job) -> None:
    def read(path: str) -> bytes:
        store = rig.running.store
        return store.client.get_object(Bucket=store.bucket, Key=path)["Body"].read()

    events = rig.client.ends[job.job_id]
    allowed = {"done"}
    if job.fails_once:
        allowed.add("failed")
    if job.cancel_at is not None:
        allowed.add("cancelled")
    assert rig.client.states(job.job_id) <= allowed, events
    by_id = {event["id"]: event["data"] for event in events}
    assert all(event["data"] == by_id[event["id"]] for event in events), "an id has two results"
    assert len(by_id) <= 1 + (job.resend_at is not None), "more results than sendings"
    done = [name for name, end in by_id.items() if end["state"] == "done"]
    record = json.loads(read(f"jobs/{job.tenant}/{job.job_id}/result.json"))
    assert record["id"] in by_id, "the stored result was never published"
    if done:
        assert done == [record["id"]], "a module was announced, and then replaced"
        path = record["data"]["result"]["module"]
        assert hashlib.sha256(read(path)).hexdigest() in path
