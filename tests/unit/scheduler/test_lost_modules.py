"""A job is done only if its module could be copied to its tenant."""

from __future__ import annotations

import pytest

from tests.support.scheduler.world import CONTROL, World, request
from tests.unit.scheduler.farm import Farm, scheduler
from tinymlaas.contract.job.client_messages import JobName
from tinymlaas.scheduler.effects import Effect, SaveFinalRecord
from tinymlaas.scheduler.jobs.admission import Policy
from tinymlaas.storage import keys


@pytest.mark.parametrize(("losses", "state", "builds"), [(1, "done", 2), (100, "failed", 4)])
def test_a_lost_module_is_built_again_a_few_times(losses: int, state: str, builds: int) -> None:
    farm = Farm()
    head = farm.store.head

    def lose_the_module(key: keys.Key) -> object:
        if key.path.endswith(".zip") and len(farm.built) <= losses:
            for info in (*farm.store.list("modules/"), *farm.store.list("actions/")):
                farm.store.delete(info.key)
        return head(key)

    farm.store.head = lose_the_module
    with scheduler(farm):
        farm.hello()
        farm.requests.put(request("a", "1").to_json())
        farm.until(lambda: not len(farm.requests))
    assert (farm.ends(), len(farm.built)) == ({"1": state}, builds)
    record = farm.store.get(keys.job_result("a", "1"))
    assert (b"a stored object cannot be used" in record) == (state == "failed")


def test_a_busy_farm_fails_a_repeated_job_that_is_erased_while_it_is_answered() -> None:
    world = World(policy=Policy(waiting=1))
    world.submit(request("a", "0"))
    world.run()
    world.kill_scheduler()
    perform = world._do

    def erase_first(effect: Effect) -> None:
        if isinstance(effect, SaveFinalRecord) and world.records.pop(effect.key, None):
            world.core.on_module_lost(effect.key, "it was erased")
        else:
            perform(effect)

    world._do = erase_first
    world.submit(request("a", "1", "another model"))
    world.submit(request("a", "0"))
    world.run()
    assert [world.records["a", job].data.state for job in "01"] == ["failed", "done"]


@pytest.mark.parametrize(("is_lost", "state"), [(True, "cancelled"), (False, "done")])
def test_a_cancellation_while_a_job_ends_prevents_its_repair(is_lost: bool, state: str) -> None:
    world = World()
    perform = world._do

    def cancel_first(effect: Effect) -> None:
        if isinstance(effect, SaveFinalRecord):
            world._do = perform
            world.core.cancel(JobName(tenant="a", job_id="1"), CONTROL)
            if is_lost:
                world.core.on_module_lost(effect.key, "it was erased")
                return
        perform(effect)

    world._do = cancel_first
    world.submit(request("a", "1"))
    world.run()
    assert world.records["a", "1"].data.state == state
