"""Plays the simulation's schedules against real servers, and checks the same properties.

FARM_SEEDS="7 8" plays other seeds. A seed repeats the schedule, but not the timing of the servers.
"""

from __future__ import annotations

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
from tests.unit.scheduler.simulation.schedule import POOLS, Job, Kind, Schedule, make_schedule

pytestmark = pytest.mark.slow
_SCHEDULES = 4
_MAX_FAULT_SECONDS = 45.0  # real time is dear
_BUILD_MILLISECONDS = (300, 1000, 2000, 3000, 5000, 10_000)  # which the stub compiler offers
_PAST = datetime(2020, 1, 1, tzinfo=UTC)
_BREAKS = (Kind.SILENT, Kind.REFUSE, Kind.NO_ANSWERS, Kind.NO_REQUESTS)
_GAUGE = re.compile(r"(?m)^tinymlaas_(?:jobs|store_away|store_cut_off|fault)\b.* (\S+)$")


def choose_seeds() -> list[int]:
    """Return the seeds that were asked for, or else the first ones with a partition."""

    def has_partition(seed: int) -> bool:
        return any(x.kind is Kind.PARTITION for x in make_schedule(seed, PLAYABLE_KINDS).faults)

    asked = [int(each) for each in os.environ.get("FARM_SEEDS", "").split()]
    return asked or list(itertools.islice(filter(has_partition, itertools.count()), _SCHEDULES))


@pytest.mark.parametrize("seed", choose_seeds())
def test_properties_hold(shared_cluster: Cluster, tmp_path: Path, seed: int) -> None:
    schedule = make_schedule(seed, PLAYABLE_KINDS)
    print("", *schedule.faults, sep="\n")
    with real_farm(shared_cluster, tmp_path, schedule.processes, seed) as rig:
        play(rig, schedule)
        print(f"a new job ended {rig.run_job('new'):.0f} s after the last change")
        await_ends(rig, schedule)
        check_broken_processes_say_so(rig, schedule)
        rig.mend()
        rig.running.await_ready()
        rig.run_job("last")
        assert [name for name, each in rig.processes.items() if not each.running] == []
        check_nothing_is_left(rig)
        for job in schedule.jobs:
            check_result(rig, job)
        print(f"{len(schedule.jobs)} jobs took {len(rig.stub.begun())} builds")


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


def await_ends(rig: RealFarm, schedule: Schedule) -> None:
    for job in schedule.jobs:
        rig.until(partial(rig.client.states, job.job_id), f"{job.job_id} ends")


def check_broken_processes_say_so(rig: RealFarm, schedule: Schedule) -> None:
    for fault in schedule.faults:
        is_needed = fault.link in ("store", "broker", "publisher")
        if fault.seconds == math.inf and fault.kind in _BREAKS and is_needed:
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
    done = [name for name, end in by_id.items() if end["state"] == "done"]
    record = json.loads(read(f"jobs/{job.tenant}/{job.job_id}/result.json"))
    assert record["id"] in by_id, "the stored result was never published"
    if done:
        assert done == [record["id"]], "a module was announced, and then replaced"
        path = record["data"]["result"]["module"]
        assert hashlib.sha256(read(path)).hexdigest() in path
