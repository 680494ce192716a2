"""Which of our compiler's variants are built for a limit on RAM, and which may end a race."""

from __future__ import annotations

import json
from datetime import timedelta

import pytest

from tests.support.scheduler import world as simulated
from tests.support.scheduler.races import farm, raced
from tests.support.scheduler.world import World
from tinymlaas.contract.job.pool_messages import NamedTask
from tinymlaas.contract.requests.race import Limits, Race
from tinymlaas.contract.results.report import CandidateReport, name_of

VARIANTS = {"native": {"variants": ({"objective": "latency"}, {"objective": "flash"})}}


@pytest.fixture(autouse=True)
def modules_of_9000_bytes_or_their_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    usual = simulated.built

    def built(task):
        outcome, options = usual(task), task.work.job.task.options
        facts = {
            "options": options,
            "ram_bytes": max(3000, int(options.get("max-ram", 9000))),
            "instructions": 200 if options["objective"] == "flash" else 100,
        }
        return outcome.model_copy(update={"report": outcome.report.model_copy(update=facts)})

    monkeypatch.setattr(simulated, "built", built)


def chosen(world: World, job: str, ram: int | None = None, **order) -> CandidateReport | None:
    raced(world, job, race=Race(limits=Limits(ram_bytes=ram)), **order)
    result = world.records["t", job].data.result
    return None if result.chosen is None else result.candidates[result.chosen]


def test_ram_limit_variant_is_built_only_if_the_default_exceeds_the_limit() -> None:
    world = farm(pools=("native",))
    usual = chosen(world, "plain")
    assert chosen(world, "wide", 9000).action_digest == usual.action_digest
    assert world.compiled.total() == 1
    narrow = chosen(world, "narrow", 5000)
    assert (narrow.ram_bytes, name_of(narrow)) == (5000, "native/portable latency max-ram=5000")
    assert chosen(world, "again", 5000).cached
    assert world.compiled.total() == 2
    assert chosen(world, "hopeless", 2000) is None


@pytest.mark.parametrize("kinds", [["int8"], None], ids=["planned", "by a worker of 0.7"])
def test_a_job_that_lacks_memory_is_rejected_with_the_ways_that_were_planned(kinds) -> None:
    ways = [{"kind": kind, "flash_bytes": 9, "ram_bytes": 7} for kind in kinds or ()]
    world = farm(pools=("native",), named_result=kinds and json.dumps(ways))
    assert chosen(world, "hopeless", 2000) is None
    result = world.records["t", "hopeless"].data.result
    assert (result.status, [way.kind for way in result.ways]) == ("rejected", kinds or [])


@pytest.mark.parametrize(
    ("order", "max_seconds"),
    [({}, 80), ({"budget": 20.0}, 35), ({"deadline": simulated.START + timedelta(seconds=40)}, 40)],
    ids=["no limit", "budget", "deadline"],
)
def test_a_rejection_does_not_wait_long_for_its_ways(order, max_seconds) -> None:
    world = farm(pools=("native",), named_result="[]")
    world.seconds_of = lambda task: 3600.0 if isinstance(task.work, NamedTask) else 1.0
    world.beats(4000)
    world.submit(simulated.request("t", "busy", race=Race(limits=Limits(ram_bytes=1000))))
    world.run(until=10)
    race = Race(limits=Limits(ram_bytes=2000))
    world.submit(simulated.request("t", "hopeless", race=race, **order))
    world.run(until=max_seconds)
    assert world.records["t", "hopeless"].data.result.status == "rejected"
    assert ("t", "busy") not in world.records  # its ways are being planned


def test_reported_options_reproduce_the_same_module() -> None:
    world = farm(pools=("native",))
    narrow = chosen(world, "narrow", 5000)
    again = chosen(world, "again", compiler="native", options=narrow.options)
    assert again.action_digest == narrow.action_digest


@pytest.mark.parametrize("ram", [None, 5000])
def test_first_mode_waits_for_the_variant_of_its_objective(ram: int | None) -> None:
    world = farm(VARIANTS, pools=("native",))
    chosen(world, "small", ram, compiler="native", objective="flash")
    assert chosen(world, "hasty", ram, first=True).options["objective"] == "latency"
