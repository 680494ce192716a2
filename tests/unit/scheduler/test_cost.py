"""What a job costs the scheduler, in requests to the store and in lines that run."""

from __future__ import annotations

import inspect
import random
import sys
from pathlib import Path
from types import FrameType

import pytest

from tests.support.scheduler.world import MODEL, SERVICE, World, request
from tests.unit.scheduler.farm import Farm, scheduler
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.job.pool_messages import PREPARE_POOL, WorkerSeen, WorkerStanding
from tinymlaas.scheduler.dispatch.pools import LiveWorkers
from tinymlaas.scheduler.jobs.admission import Policy
from tinymlaas.scheduler.work_items import inspection_hash
from tinymlaas.storage import keys
from tinymlaas.storage.observed import ObservedStore


@pytest.mark.parametrize("version", [SERVICE, "of another release than the scheduler's"])
def test_a_repeated_stored_job_only_writes_its_record(version: str) -> None:
    farm, requests = Farm(), list[str]()
    static = keys.blob_of(b"static")
    found = MODEL.model_copy(update={"source_digest": sha256(b"m"), "static_digest": static.sha256})
    facts = inspection_hash(request("a", "0").data, version)[:40]
    farm.store.put(static, b"static")
    farm.store.put(keys.blob_of(b"m"), b"m")
    farm.store.put_if_absent(
        keys.model_summary(sha256(b"m"), facts), found.model_dump_json().encode()
    )
    farm.store = ObservedStore(farm.store, lambda operation, *_: requests.append(operation))
    worker = WorkerStanding(pool=PREPARE_POOL, worker="prepare-0", service=version)
    with scheduler(farm) as core:

        def repeat_heartbeat() -> bool:
            """The first ones of another release may predate an upgrade, so they do not count."""
            farm.pool.put(WorkerSeen(id="h", source="w", data=worker).to_json())
            return core.known.service_version(PREPARE_POOL) == version

        farm.hello()
        farm.until(repeat_heartbeat)
        farm.until(lambda: not len(farm.pool) and core.known.all_compilers() != ())
        for number in range(3):  # built, read from the store, and known
            requests.clear()
            farm.requests.put(request("a", f"{number}").to_json())
            farm.until(lambda: not len(farm.requests))
    assert requests == ["put_if_absent"]
    assert len(farm.ends()) == 3
    assert PREPARE_POOL not in farm.pools.tasks


def test_one_tenant_can_keep_more_workers_busy_than_its_lookahead() -> None:
    world = World(pools={"cc": 20}, policy=Policy(lookahead=4))
    world.beat()
    for number in range(40):
        world.submit(request("a", f"{number}", name=f"n{number}"))
    world.settle()
    assert len(world.started) == 20


def lines_for_a_job(workers: int, waiting: int) -> float:
    """Return the lines of the scheduler that run for each of 10 jobs of a busy farm."""
    world, jobs = World(pools={"cc": workers}), 10
    world.seconds_of = lambda _: 1.0 + len(world.started) / 1e6  # they end one by one
    world.beat()
    for number in range(workers + waiting + jobs):
        world.submit(request("a", f"{number}", name=f"n{number}"))
    world.settle()
    own, lines, tracer = str(Path(inspect.getfile(LiveWorkers)).parents[1]), 0, sys.gettrace()

    def count(frame: FrameType, event: str, _: object) -> object:
        nonlocal lines
        lines += event == "line"
        return count if frame.f_code.co_filename.startswith(own) else None

    sys.settrace(count)
    try:
        while len(world.events) < jobs:
            world.run(until=world._agenda[0][0])
    finally:
        sys.settrace(tracer)
    return lines / jobs


@pytest.mark.parametrize(("workers", "waiting"), [(200, 100), (2, 500)])
def test_lines_for_a_job_do_not_grow_with_workers_or_waiting_jobs(workers, waiting) -> None:
    assert lines_for_a_job(workers, waiting) <= 1.02 * lines_for_a_job(2, 100)


def test_the_index_of_workers_agrees_with_their_last_reports() -> None:
    chance, workers = random.Random(1), LiveWorkers(20.0)
    actions = [sha256(bytes([number])) for number in range(3)]
    last: dict[str, tuple[int, str | None, str | None]] = {}  # time, action and outage, by worker
    for now in range(3000):
        name, action = f"w{chance.randrange(4)}", chance.choice([*actions, None])
        if chance.random() < 0.3 and name in last and action:
            workers.mark_task_finished(name, action)
            seen, own, outage = last[name]
            last[name] = seen, None if own == action else own, outage
        else:
            outage, leaving = chance.choice(["S3", "S3", None]), chance.random() < 0.1
            facts = {"action": action, "waits_for": outage, "leaving": leaving}
            workers.on_heartbeat(WorkerStanding(pool="cc", worker=name, service="s", **facts), now)
            last[name] = -100 if leaving else now, action, outage
        workers.forget_silent(now)
        last = {name: each for name, each in last.items() if now - each[0] <= 20}
        everybody = [outage for _, _, outage in last.values()]
        assert workers.any_blocked() == any(everybody)
        for action in actions:
            at_it = [outage for _, own, outage in last.values() if own == action]
            assert (workers.task_id_for_action(action) is not None) == bool(at_it)
            assert (workers.blocker(action) == "S3") == ({*(at_it or everybody)} == {"S3"})
