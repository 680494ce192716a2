"""Candidates that run on the worker's processor are timed by one task, and ranked by that."""

from __future__ import annotations

import pytest

from tests.support.scheduler.facts import compiler
from tests.support.scheduler.world import Worker, World, built, ended, request
from tinymlaas.contract.device import Core
from tinymlaas.contract.job.jobs import Outcome
from tinymlaas.contract.job.pool_messages import TaskStatus, WorkerSeen, WorkerStanding
from tinymlaas.contract.module.timing import Times
from tinymlaas.contract.wire import parse
from tinymlaas.scheduler.phases.measured_times import with_stored_times

TIMES = Times(milliseconds={"c" * 64: 4.8, "d" * 64: 1.0})


class Native(World):
    """The module of `cc` is the smaller one, that of `dd` the faster."""

    broken = False

    def _done(self, worker: Worker) -> None:
        task, digest = worker.task, worker.pool * 32
        if task.work.kind == "build":
            facts = {"machine": "host", "instructions": None, "module_digest": digest}
            facts["flash_bytes"] = {"cc": 100, "dd": 900}[task.pool]
            report = built(task).report.model_copy(update=facts)
            self.outcomes[task.action] = Outcome(report=report, archive_digest=digest)
            super()._done(worker)
        elif self.broken:
            self.end(worker, TaskStatus.FAILED, reasons=("no space left",))
        else:
            self.end(worker, TaskStatus.DONE, times=TIMES)


def raced(**order) -> Native:
    cores = tuple(Core)
    world = Native(pools={"cc": 1, "dd": 1}, described=lambda name: compiler(name, cores=cores))
    world.submit(request("a", "1", **order))
    return world


def test_faster_measured_candidate_wins_though_it_is_larger():
    world = raced()
    end, (slow, fast) = ended(world)
    assert [task.work.kind for _, _, task in world.started] == ["build", "build", "time"]
    assert (end.result.chosen, fast.milliseconds, fast.cycle_level) == (1, 1.0, "measured")
    assert slow.lost == "4,800,000 measured nanoseconds, 4.8 times the chosen one's 1,000,000"


@pytest.mark.parametrize(("many_macs", "kinds"), [(1 << 60, ["build"]), (0, ["build", "time"])])
def test_only_a_large_models_single_candidate_is_timed(many_macs, kinds, monkeypatch):
    monkeypatch.setattr("tinymlaas.contract.module.variants._MANY_MACS", many_macs)
    world = raced(compiler="cc")
    ended(world)
    assert [task.work.kind for _, _, task in world.started] == kinds


def test_stored_times_need_no_worker():
    world = raced()
    ended(world)
    world.outcomes = with_stored_times({**world.outcomes, "a spare": None}, lambda *_: TIMES)
    world.events.clear()
    world.submit(request("a", "2"))
    assert (ended(world)[0].result.chosen, len(world.started)) == (1, 3)


def test_repeated_order_reflects_the_currently_stored_times():
    world = raced()
    ended(world)
    built, other = world.outcomes, Times(milliseconds={"c" * 64: 0.5, "d" * 64: 1.0})
    cases = [("a", TIMES, 1), ("a", TIMES, 1), ("b", TIMES, 1), ("a", other, 0), ("a", TIMES, 1)]
    results = []
    for number, (tenant, times, chosen) in enumerate(cases, 2):
        world.outcomes = with_stored_times(built, lambda *_, times=times: times)
        world.events.clear()
        world.submit(request(tenant, str(number)))
        result = ended(world)[0].result
        assert result.chosen == chosen
        assert result.module.startswith(f"tenants/{tenant}/modules/{'cd'[chosen] * 64}/")
        results.append(result)
    assert results[1] is results[0], "the race is not decided again"


def test_new_candidate_causes_all_to_be_timed_again():
    world = raced()
    ended(world)
    earlier = Times(milliseconds={"c" * 64: 0.5})
    world.outcomes = with_stored_times(world.outcomes, lambda *_: earlier)
    world.events.clear()
    world.submit(request("a", "2"))
    assert [each.milliseconds for each in ended(world)[1]] == [4.8, 1.0]


def test_failed_timing_is_reported_and_loses_no_module():
    world = raced()
    world.broken = True
    assert ended(world)[0].state == "done"
    assert "could not be timed: no space left" in world.events[0].notes


def test_a_heartbeat_has_all_cores_of_its_compiler():
    described = compiler(cores=(Core.HOST, Core.AARCH64))
    standing = WorkerStanding(pool="cc", worker="w", service="s", description=described)
    sent = WorkerSeen(id="1", source="test", data=standing).to_json()
    assert parse(sent, WorkerSeen).data.description.all_cores == ("host", "aarch64")
