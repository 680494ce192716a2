"""A fault that only the operator can mend is named by the jobs that it holds up, until it is."""

from __future__ import annotations

from datetime import timedelta

import pytest

from tests.support.scheduler.outages import DENIED, begun, build_all, deny, slow, standing, wait
from tests.support.scheduler.world import SERVICE, START, World, built, ended, request
from tinymlaas.contract.job.client_messages import JobState
from tinymlaas.contract.job.faults import Cause, Fault
from tinymlaas.contract.job.pool_messages import TaskStatus, WorkerSeen, WorkerStanding
from tinymlaas.contract.wire import parse
from tinymlaas.scheduler.dispatch.faults import PoolKeys
from tinymlaas.scheduler.jobs.admission import Policy

UNTRUSTED = Fault(cause=Cause.UNTRUSTED_KEY, summary="the key is unknown")
NO_START = Fault(cause=Cause.WORKER_START, summary="a worker cannot start: no sandbox")
KEY = "a" * 64


class Keys(PoolKeys):
    def __init__(self, *, named: bool) -> None:
        self.named, self.trusted = named, set[str]()

    def distrust(self, pool: str, key: str) -> Fault | None:
        return None if key in self.trusted else UNTRUSTED

    def names(self, pool: str) -> bool:
        return self.named


def test_operator_fault_persists_during_retries_and_clears_on_success() -> None:
    world = begun(World(policy=Policy(retries=0)))
    for _ in range(20):
        deny(world)
        for _ in range(30):  # the pause before the next try, and that try
            wait(world, 1)
            assert standing(world).waits_for == (
                "the farm's operator: in pool cc, the store denies it",
            )
            assert world.core.faults.current_faults() == {("cc", DENIED)}
    build_all(world)
    assert (ended(world)[0].state, world.core.faults.current_faults()) == (JobState.DONE, set())


def test_deadline_names_the_operator_fault_which_clears_with_its_last_job() -> None:
    world = begun(World(), deadline=START + timedelta(seconds=30))
    deny(world)
    wait(world, 33)
    (reason,) = world.events[0].data.reasons
    assert reason == f"its deadline passed while it waited for {DENIED.waiting_status_text('cc')}"
    assert not world.core.faults.current_faults()


def test_jobs_whose_tasks_keep_meeting_a_fault_leave_their_turn_to_others() -> None:
    world = slow(World(policy=Policy(lookahead=2)))
    for name in ("denied1", "denied2", "denied3", "sound"):
        world.submit(request("a", name, name=name))
    for _ in range(30):
        wait(world, 1)
        if (task := world.workers[0].task) is None:
            continue
        if b"denied" in task.model_dump_json().encode():
            deny(world)
        else:
            world.end(world.workers[0], TaskStatus.DONE, outcome=built(task))
    assert [(end.data.job_id, end.data.state) for end in world.events] == [("sound", JobState.DONE)]


def test_a_module_by_an_untrusted_key_waits_for_the_keyring() -> None:
    world, keys = World(), Keys(named=True)
    world.core.faults._keys = keys
    worker = begun(world).workers[0]
    world.end(worker, TaskStatus.DONE, outcome=built(worker.task), signer=KEY)
    wait(world, 15)
    assert (world.events, standing(world).waits_for) == ([], (UNTRUSTED.waiting_status_text("cc"),))
    keys.trusted.add(KEY)
    world.end(worker, TaskStatus.DONE, outcome=built(worker.task), signer=KEY)
    assert (ended(world)[0].state, world.events[0].user_notes) == (JobState.DONE, ())


def test_pool_missing_from_the_keyring_delivers_with_a_note() -> None:
    world = World()
    world.core.faults._keys = Keys(named=False)
    worker = begun(world).workers[0]
    world.end(worker, TaskStatus.DONE, outcome=built(worker.task), signer=KEY)
    assert ended(world)[0].state is JobState.DONE
    assert world.events[0].user_notes == ("in pool cc, the key is unknown",)


def test_idle_workers_untrusted_key_is_a_fault_until_it_leaves() -> None:
    world = World()
    world.core.faults._keys = Keys(named=True)
    world.core.on_heartbeat(WorkerStanding(pool="cc", worker="w", service=SERVICE, signer=KEY))
    assert world.core.faults.current_faults() == {("cc", UNTRUSTED)}
    wait(world, 20)
    assert not world.core.faults.current_faults()


def failed_start(pool: str) -> WorkerStanding:
    return WorkerStanding(pool=pool, worker="w", service=SERVICE, leaving=True, fault=NO_START)


@pytest.mark.parametrize("had_workers", [False, True])
def test_a_job_names_why_the_workers_of_its_pool_cannot_start(had_workers: bool) -> None:
    world = World(pools={"cc": int(had_workers)})
    world.workers[:] = [each for each in world.workers if each.pool != "cc"]
    wait(world, 20)
    begun(world, compiler="cc").core.on_heartbeat(failed_start("cc"))
    wait(world, 300, 10)
    assert standing(world).waits_for == (NO_START.waiting_status_text("cc"),)
    wait(world, 100, 10)
    assert "operator" not in str(standing(world).waits_for), "no worker has tried for long"


def test_only_a_new_worker_clears_a_failed_start_fault() -> None:
    world = World()
    world.core.on_heartbeat(failed_start("cc"))
    wait(world, 10)
    assert world.core.faults.current_faults() == {("cc", NO_START)}, "as in a rollout that is stuck"
    world.workers[0].name = "another"
    wait(world, 1)
    assert not world.core.faults.current_faults()


def test_a_cause_of_a_later_release_is_read() -> None:
    sent = failed_start("cc").model_copy(update={"signer": KEY})
    body = WorkerSeen(id="1", source="s", data=sent).to_json()
    assert parse(body, WorkerSeen).data == sent
    newer = parse(body.replace(b"worker-start", b"full-moon"), WorkerSeen)
    assert newer.data.fault.cause is Cause.OTHER
