"""The store is asked only for the builds that a job has come to need."""

from __future__ import annotations

from tests.support.scheduler.races import raced
from tests.support.scheduler.world import World
from tests.unit.scheduler.variants_farm import SAME, farm
from tinymlaas.scheduler import effects as do


def race_again(monkeypatch, world: World) -> list[set[str]]:
    """Run one job twice, and return the actions of each read that the second made."""
    first, reads, perform = raced(world, "cold"), [], world._do

    def recorded(effect: do.Effect) -> None:
        assert not isinstance(effect, do.SendTask)
        if isinstance(effect, do.ReadOutcomes):
            reads.append({*effect.actions})
        perform(effect)

    monkeypatch.setattr(world, "_do", recorded)
    assert len(raced(world, "stored")) == len(first)
    return reads


def test_a_skipped_variant_is_not_looked_up(monkeypatch):
    world = farm(monkeypatch, SAME)
    assert race_again(monkeypatch, world) == [{*world.outcomes}]
    assert len(world.outcomes) == 1


def test_a_released_variant_comes_from_the_store_without_a_worker(monkeypatch):
    world = farm(monkeypatch, None)
    assert race_again(monkeypatch, world) == [{action} for action in world.outcomes]
    assert len(world.outcomes) == 2


def test_modules_that_are_timed_together_are_read_together(monkeypatch):
    world = farm(monkeypatch, None, machine="host")
    assert race_again(monkeypatch, world)[-1] == {*world.outcomes}
    assert len(world.outcomes) == 2
