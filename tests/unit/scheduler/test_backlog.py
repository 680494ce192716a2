"""Tests tenants' shares while a new scheduler reads the requests that waited for it."""

from __future__ import annotations

from collections import Counter
from datetime import timedelta
from functools import partial
from typing import Any

import pytest

from tests.support.scheduler.world import START, World, request
from tinymlaas.scheduler import effects as do
from tinymlaas.scheduler.jobs.admission import Policy

BEFORE_TAKEOVER = START - timedelta(minutes=5)


class FarmWithSlowUploads(World):
    """A farm that builds four jobs a second, and stores the files of 20 in order of arrival."""

    def __init__(self, is_model_new: bool = False, planned: int = 4096) -> None:
        self.stored_until = 0.0
        super().__init__(
            policy=Policy(weights={"c": 2.0}, lookahead=8, planned=planned),
            pools={"cc": 4},
            inspected=not is_model_new,
            seconds_of=lambda task: 1.0 if task.pool == "cc" else 0.1,
        )
        self.numbers: Counter[str] = Counter()
        self.beats(200, every=1)

    def _do(self, effect: do.Effect) -> None:
        if isinstance(effect, do.StoreFiles):
            self.stored_until = max(self.stored_until, self.now) + 0.05
            self.at(self.stored_until, partial(super()._do, effect))
        else:
            super()._do(effect)

    def submit_jobs(self, tenant: str, count: int, **envelope: object) -> None:
        for _ in range(count):
            self.numbers[tenant] += 1
            name = f"{tenant}{self.numbers[tenant]}"
            self.submit(request(tenant, name, name, name=name).model_copy(update=envelope))

    def run_and_count_results(self, until: float) -> Counter[str]:
        """Run until then, and count each tenant's jobs that end meanwhile."""
        before = len(self.events)
        self.run(until)
        return Counter(event.data.tenant for event in self.events[before:])


def submit_and_replace_scheduler(*batches: tuple[str, int], **settings: Any) -> FarmWithSlowUploads:
    world = FarmWithSlowUploads(**settings)
    for tenant, count in batches:
        world.submit_jobs(tenant, count)
    world.kill_scheduler()
    return world


@pytest.mark.parametrize(
    "settings", [{"is_model_new": True}, {"planned": 10}], ids=["wait for pools", "wait for a plan"]
)
def test_tenant_whose_requests_are_redelivered_last_gets_its_share(settings: dict) -> None:
    world = submit_and_replace_scheduler(("a", 100), ("b", 100), ("c", 100), **settings)
    early = world.run_and_count_results(until=5)
    assert early.keys() == {"a"}, "workers do not wait for the other requests"
    ended = early + world.run_and_count_results(until=36)
    assert ended == pytest.approx({"a": 35, "b": 35, "c": 70}, abs=3)


def test_tenant_catches_up_if_only_some_of_its_requests_come_last() -> None:
    world = submit_and_replace_scheduler(("b", 10), ("a", 200), ("b", 50))
    assert world.run_and_count_results(until=26) == pytest.approx({"a": 50, "b": 50}, abs=3)


def test_tenant_catches_up_after_the_store_has_stalled() -> None:
    world = submit_and_replace_scheduler(("a", 220))
    world.settle()
    world.stored_until = 40.0
    world.submit_jobs("b", 200, time=BEFORE_TAKEOVER)
    assert world.run_and_count_results(until=91) == pytest.approx({"a": 180, "b": 180}, abs=3)


def test_requests_that_were_sent_while_no_scheduler_ran_get_their_shares() -> None:
    world = FarmWithSlowUploads()
    world.submit_jobs("a", 1)  # without a time
    for tenant in "abc":
        world.submit_jobs(tenant, 100, time=BEFORE_TAKEOVER)
    assert world.run_and_count_results(until=36) == pytest.approx(
        {"a": 35, "b": 35, "c": 70}, abs=3
    )


def test_other_tenants_are_served_while_one_catches_up() -> None:
    world = submit_and_replace_scheduler(("a", 200), ("b", 60))
    world.run(until=11)
    world.submit_jobs("d", 1)
    ended = world.run_and_count_results(until=19)
    assert ended["d"] == 1
    assert 0 < ended["a"] < ended["b"] / 5


@pytest.mark.parametrize(
    ("new_requests", "seconds"), [(1, 4), (0, 6)], ids=["after a new request", "after a pause"]
)
def test_idle_tenant_gains_no_share_by_backdating_its_requests(
    new_requests: int, seconds: int
) -> None:
    world = submit_and_replace_scheduler(("a", 60))
    world.submit_jobs("a", new_requests, time=START + timedelta(seconds=1))
    world.run(until=seconds)
    world.submit_jobs("b", 30, time=BEFORE_TAKEOVER)
    world.run(until=seconds + 1.5)
    assert world.run_and_count_results(until=seconds + 7.5) == pytest.approx(
        {"a": 12, "b": 12}, abs=2
    )


def test_tenant_does_not_save_its_missed_share_for_later_jobs() -> None:
    world = submit_and_replace_scheduler(("a", 100), ("b", 1))
    world.run(until=8)
    world.submit_jobs("b", 30)
    world.run(until=9.5)
    assert world.run_and_count_results(until=15.5) == pytest.approx({"a": 12, "b": 12}, abs=2)


def test_tenant_does_not_catch_up_in_a_pool_that_it_needs_much_later() -> None:
    """Tenant b needs cc after 48 seconds, since its first jobs are for another pool."""
    world = World(policy=Policy(lookahead=2), pools={"cc": 1, "dd": 1})
    for number in range(80):
        world.submit(request("a", f"a{number}", name=f"a{number}", compiler="cc"))
        pool = "dd" if number < 48 else "cc"
        world.submit(request("b", f"b{number}", name=f"b{number}", compiler=pool))
    world.kill_scheduler()
    world.run(until=50)
    before = len(world.events)
    world.run(until=70)
    ended = Counter(event.data.tenant for event in world.events[before:])
    assert ended == pytest.approx({"a": 10, "b": 10}, abs=1)
