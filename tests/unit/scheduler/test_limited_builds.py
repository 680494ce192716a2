"""Which builds are told the job's limits on flash and RAM."""

from __future__ import annotations

import pytest

from tests.support.scheduler import world as simulated
from tests.support.scheduler.world import World, request
from tinymlaas.contract.job.jobs import SizeLimits
from tinymlaas.contract.requests.race import Limits, Race

LIMITED = Race(limits=Limits(ram_bytes=900))


@pytest.mark.parametrize(
    ("order", "service", "limits"),
    [
        ({"race": LIMITED}, simulated.SERVICE, SizeLimits(ram_bytes=900)),
        ({}, simulated.SERVICE, None),
        ({"race": LIMITED, "compiler": "all"}, simulated.SERVICE, None),
        ({"race": LIMITED}, "the last release, which would refuse the field", None),
    ],
)
def test_a_build_gets_the_limits_if_its_worker_can_take_them(monkeypatch, order, service, limits):
    works = []
    usual_outcome = simulated.built
    monkeypatch.setattr(
        simulated, "built", lambda task: works.append(task.work) or usual_outcome(task)
    )
    world = World()
    for worker in world.workers:
        worker.service = service
    world.beats(2000)
    world.submit(request("t", "j", **order))
    world.run()
    assert [work.limits for work in works] == [limits]
    assert ('"limits"' in works[0].model_dump_json()) == (limits is not None)


def test_no_build_gets_the_limits_while_its_pool_has_a_worker_of_the_last_release():
    world = World(pools={"cc": 2})
    old_worker = world.workers[0]
    old_worker.service = "the last release, which would refuse the field"
    world.beat()
    world.beats(2000)
    world.submit(request("t", "during", race=LIMITED))
    world.run()
    old_worker.service = simulated.SERVICE
    world.beat()
    world.outcomes.clear()
    world.submit(request("t", "after", race=LIMITED))
    world.run()
    limits = [task.work.limits for _, _, task in world.started if task.pool == "cc"]
    assert limits == [None, SizeLimits(ram_bytes=900)]
