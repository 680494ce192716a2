"""How rollouts proceed, in simulated time."""

from __future__ import annotations

import random
from collections.abc import Callable

import pytest

from tinymlaas.contract.fleet import (
    Command,
    DeviceCounts,
    DeviceFacts,
    DeviceStatus,
    RolloutImage,
    RolloutOrder,
    RolloutStatus,
    Step,
)
from tinymlaas.devices.rollout import Rollout, advance_all

IMAGE = RolloutImage(
    core="cortex-m4", fpu="none", mve="none", dsp=False, bytes=900, arena_bytes=90, digest="0" * 64
)
USUAL = {"core": "cortex-m4", "slot_bytes": 1000, "arena_bytes": 100, "version": 1, "newest": 1}


class World:
    """Devices whose update takes 10 s and ends with `fault(name)`; None is silence."""

    def __init__(self, count: int = 100) -> None:
        self.now = 0
        self.fault: Callable[[str], str | None] = lambda _: ""
        self.devices: dict[str, DeviceStatus] = {}
        self.rollouts: list[Rollout] = []
        self.asleep: set[str] = set()
        self.groups: list[set[str]] = []
        self.join(count)

    def join(self, count: int, **facts: object) -> list[str]:
        names = [f"d{len(self.devices) + i}" for i in range(count)]
        for name in names:
            self.devices[name] = DeviceStatus(facts=DeviceFacts(name=name, **USUAL | facts))
            self.change(name)
        return names

    def change(self, name: str, online: bool = True, **facts: object) -> None:
        changed = self.devices[name].facts.model_copy(update=facts)
        self.devices[name] = DeviceStatus(facts=changed, online=online)
        for rollout in self.rollouts:
            rollout.see(self.devices[name], self.now)

    def start(self, **plan: object) -> Rollout:
        version = len(self.rollouts) + 2
        plan = {"groups": ("5", "20%", "100%"), "timeout": 60, "images": (IMAGE,)} | plan
        order = RolloutOrder(rollout_id=f"net-{version}", model="net", version=version, **plan)
        return self._add(Rollout(order))

    def restart(self) -> None:
        """Go on with nothing but what is stored."""
        before, self.rollouts = self.rollouts, []
        for each in before:
            stored = RolloutStatus.model_validate_json(each.status().model_dump_json())
            self._add(Rollout(each.order, stored))

    def _add(self, rollout: Rollout) -> Rollout:
        self.rollouts.append(rollout)
        for device in self.devices.values():
            rollout.see(device, self.now)
        return rollout

    def run(self, seconds: int = 200) -> list[int]:
        """Return how many devices were started together, each time."""
        self.groups = []
        for _ in range(seconds // 10):
            self.now += 10
            for rollout in self.rollouts:
                for name in rollout.under_way:
                    self._end(rollout, name)
            before = {name for each in self.rollouts for name in each.under_way}
            advance_all(self.rollouts, self.now, lambda name: name not in self.asleep)
            after = [name for each in self.rollouts for name in each.under_way]
            assert len(after) == len(set(after))
            self.groups += filter(None, [set(after) - before])
        return list(map(len, self.groups))

    def _end(self, rollout: Rollout, name: str) -> None:
        progress, version = rollout.progress[name], rollout.order.version
        if not self.devices[name].online:
            rollout.postpone(name, self.now)
        elif progress.step is Step.RETURNING:
            self.change(name, version=progress.former)
            rollout.ended(name, self.now)
        elif (fault := self.fault(name)) is not None:
            if not fault:
                self.change(name, version=version, newest=version)
            rollout.ended(name, self.now, fault)
        elif not progress.answered:
            rollout.heard(name, self.now)

    def versions(self) -> set[int]:
        return {device.facts.version for device in self.devices.values()}


def groups() -> list[list[str]]:
    world = World()
    world.start()
    world.run()
    return [sorted(group) for group in world.groups]


@pytest.mark.parametrize(
    ("plan", "started"),
    [
        ({}, [5, 15, 80]),
        ({"at_once": 50}, [5, 15, 50, 30]),
        ({"groups": ("30", "20%", "100%")}, [30, 70]),
        ({"groups": ("0.1%", "50%")}, [1, 49]),
        ({"groups": ("500",)}, [100]),
        ({"to": ("name=D1?,d2?", "core=cortex-*")}, [5, 15]),
    ],
)
def test_a_good_module_reaches_group_after_group(plan: dict, started: list[int]) -> None:
    world = World()
    rollout = world.start(**plan)
    assert world.run() == started
    assert (rollout.state, rollout.counts().done) == ("done", sum(started))


@pytest.mark.parametrize(
    ("fault", "reason"), [("no", "no"), (None, "its update made no progress for 60 s")]
)
def test_a_bad_or_silent_one_stops_at_the_canary(fault: str | None, reason: str) -> None:
    world = World()
    world.fault, rollout = lambda _: fault, world.start()
    assert world.run() == [5]
    status = rollout.status()
    assert (status.state, status.devices) == ("back", DeviceCounts(failed=5, waiting=95))
    assert (status.going_back, status.reasons) == ("5 of 5 devices failed", {reason: 5})


@pytest.mark.parametrize(
    ("group", "failing", "counts"),
    [
        (1, 1, DeviceCounts(back=19, failed=1, waiting=80)),
        (2, 2, DeviceCounts(done=98, failed=2)),
        (2, 3, DeviceCounts(back=97, failed=3)),
    ],
)
def test_it_goes_back_above_its_share(group: int, failing: int, counts: DeviceCounts) -> None:
    world, bad = World(), groups()[group][:failing]
    world.fault, rollout = lambda name: "no" * (name in bad), world.start()
    world.run()
    assert rollout.counts() == counts
    assert world.versions() == ({1, 2} if counts.done else {1})


def test_devices_that_are_off_neither_fail_nor_count_as_the_canary() -> None:
    world, off = World(), groups()[0]
    rollout = world.start()
    world.run(10)
    for name in off:
        world.change(name, online=False)
    assert world.run() == [5, 15, 75]
    assert (rollout.state, rollout.counts()) == ("done", DeviceCounts(done=95, waiting=5))
    for name in off:
        world.change(name)
    assert world.run() == [5]


def test_devices_that_join_late_skip_no_group() -> None:
    world = World(2)
    world.start()
    world.run()
    world.join(98)
    assert world.run() == [3, 15, 80]


def test_a_sleeping_device_is_waited_for_without_failing() -> None:
    world = World(10)
    world.asleep, rollout = {"d3"}, world.start()
    world.run(5000)
    assert (rollout.state, rollout.counts()) == ("running", DeviceCounts(done=9, waiting=1))
    world.asleep.clear()
    world.run()
    assert (rollout.state, world.versions()) == ("done", {2})


def test_a_device_that_cannot_take_it_says_why_and_turns_nothing_back() -> None:
    world = World(3)
    rollout = world.start()
    for facts in ({"core": "rv32imc"}, {"slot_bytes": 10}, {"arena_bytes": 10}, {"newest": 7}):
        world.join(1, **facts)
    world.run()
    assert (rollout.state, rollout.counts()) == ("done", DeviceCounts(done=3, waiting=3))
    assert list(rollout.status().reasons) == [
        "the rollout has no image for its core (rv32imc, FPU none)",
        "the image has 900 bytes, but its slots hold 10",
        "the arena needs 90 bytes, but it has 10",
    ]


def test_commands() -> None:
    world = World()
    rollout = world.start()
    world.run(10)
    for command, state, started in [
        ("pause", "paused", []),
        ("stop", "stopped", []),
        ("resume", "done", [15, 80]),
        ("back", "back", [100]),
        ("resume", "back", []),
    ]:
        rollout.obey(Command(command), world.now)
        assert (world.run(), rollout.state) == (started, state)
    assert world.versions() == {1}


def test_a_device_that_got_the_module_unheard_is_taken_back_when_it_returns() -> None:
    world = World(1)
    world.fault, rollout = lambda _: None, world.start()
    world.run()
    world.change("d0", version=2, newest=2)
    world.run()
    assert (rollout.state, rollout.counts().back, world.versions()) == ("back", 1, {1})


def test_it_is_not_back_while_a_device_cannot_return() -> None:
    world = World(1)
    rollout = world.start()
    world.run()
    rollout.obey(Command.BACK, world.now)
    world.run(10)
    rollout.ended("d0", world.now, "overwritten")
    assert (world.run(), rollout.state, rollout.counts().done) == ([], "stopped", 1)
    rollout.obey(Command.BACK, world.now)
    assert (world.run(), rollout.state) == ([1], "back")


def test_a_new_device_gets_the_newest_module_that_was_not_taken_back() -> None:
    world = World(4)
    for _ in range(3):
        last = world.start()
        world.run()
    last.obey(Command.BACK, world.now)
    world.run()
    world.join(1)
    assert (world.run(), world.versions()) == ([1], {3})
    assert world.rollouts[0].counts() == DeviceCounts(done=4)


def test_the_servers_absence_is_no_silence_of_devices() -> None:
    world = World(1)
    world.fault = lambda _: None
    world.start()
    world.run(20)
    world.now += 10_000
    world.restart()
    world.run(50)
    assert world.rollouts[0].counts() == DeviceCounts(updating=1)


@pytest.mark.parametrize("seed", range(30))
def test_it_ends_well_whatever_happens(seed: int) -> None:
    chance, world = random.Random(seed), World(40)
    bad = {name: chance.choice(["no", None]) for name in chance.sample([*world.devices], seed % 3)}
    world.fault = lambda name: bad.get(name, "")
    world.start()
    for _ in range(15):
        for name in chance.sample([*world.devices], 10):
            world.change(name, online=chance.random() < 0.5)
        if chance.random() < 0.3:
            world.restart()
        world.run(10)
    for name in world.devices:
        world.change(name)
    world.run(400)
    assert (world.rollouts[0].state, world.versions()) == (("back", {1}) if bad else ("done", {2}))


def test_it_takes_back_only_from_devices_that_it_has_started() -> None:
    world = World(10)
    world.fault, rollout = lambda _: "no", world.start()
    world.run()
    untouched = next(n for n, p in rollout.progress.items() if p.step is Step.WAITING)
    world.change(untouched, version=2, newest=2)
    assert (world.run(), rollout.state) == ([], "back")


def test_a_device_that_has_passed_a_module_by_says_so() -> None:
    world = World(2)
    world.change("d1", online=False)
    rollout = world.start()
    world.run()
    world.change("d1", version=1, newest=3)
    assert (world.run(), rollout.counts()) == ([], DeviceCounts(done=1, waiting=1))
    assert "it has already run version 3" in rollout.progress["d1"].reason
