"""Tests tenants' shares while the store is slower than the workers."""

from __future__ import annotations

from collections import Counter
from functools import partial

import pytest

from tests.support.scheduler.facts import compiler
from tests.support.scheduler.world import World, request
from tinymlaas.scheduler import effects as do
from tinymlaas.scheduler.jobs.admission import Policy
from tinymlaas.scheduler.ports import OrderFacts


class FarmWithSlowRecordWrites(World):
    """Stores one job's record a second, in order of arrival."""

    stored_until = 0.0

    def _do(self, effect: do.Effect) -> None:
        if isinstance(effect, do.SaveFinalRecord):
            self.stored_until = max(self.stored_until, self.now) + 1.0
            self.at(self.stored_until, partial(super()._do, effect))
        else:
            super()._do(effect)


def submit_jobs(world: World, tenant: str, count: int) -> None:
    for number in range(count):
        world.submit(request(tenant, f"{tenant}{number}", name=f"{tenant}{number}"))


@pytest.mark.parametrize("weights", [{"b": 3.0}, {"a": 0.5, "b": 1.5}])
def test_shares_follow_weights_although_jobs_are_planned_in_bursts(weights: dict) -> None:
    """No job is planned while records wait, so the workers finish all that were planned."""
    world = FarmWithSlowRecordWrites(
        Policy(weights=weights, lookahead=8, planning=2), pools={"cc": 8}
    )
    submit_jobs(world, "a", 60)
    submit_jobs(world, "b", 100)
    world.run(until=101)
    ended = Counter(event.data.tenant for event in world.events)
    assert ended == pytest.approx({"a": 25, "b": 75}, abs=2)


def test_tenant_with_a_huge_weight_leaves_room_to_plan_the_jobs_of_others() -> None:
    world = World(Policy(weights={"b": 1000.0}, lookahead=4, planned=32))
    submit_jobs(world, "a", 1)
    submit_jobs(world, "b", 40)
    world.settle()
    submit_jobs(world, "c", 10)
    world.settle()
    planned = Counter(job.tenant for job in world.core._term.planning_queue.planned_jobs())
    assert planned == {"a": 1, "b": 8, "c": 4}


@pytest.mark.parametrize("is_new", [False, True])
def test_only_the_first_build_of_a_new_model_skips_its_lookups(is_new: bool) -> None:
    world = World(described=partial(compiler, kernels=("a", "b")))
    world.settle()
    world.submit(request("a", "1"))
    world.core.on_files_stored(("a", "1"))
    world.core.drain_effects()
    world.core.on_order_facts_read(("a", "1"), OrderFacts(model_is_new=is_new))
    world.run()
    assert [task.is_new_model for _, _, task in world.started if task.pool == "cc"] == [
        is_new,
        False,
    ]
