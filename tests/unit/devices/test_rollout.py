"""How rollouts proceed, in simulated time."""

from __future__ import annotations

import random

import pytest

from tests.support.devices.rollout_world import DEAD, IMAGE, OWN, World, groups, held
from tinymlaas.cli.rollout_view import explain_unsuccessful_rollout, state_lines
from tinymlaas.contract.fleets.devices import DeviceFacts, DeviceStatus, Fault, Registration
from tinymlaas.contract.fleets.rollout_order import RolloutFirmware, RolloutOrder
from tinymlaas.contract.fleets.rollout_status import Command, DeviceCounts, Step
from tinymlaas.devices.rollout import Rollout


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
def test_good_module_rolls_out_group_by_group(plan: dict, started: list[int]) -> None:
    world = World()
    rollout = world.start(**plan)
    assert world.run() == started
    assert (rollout.state, rollout.device_counts().done) == ("done", sum(started))


def test_bad_module_stops_at_the_canary() -> None:
    world = World()
    world.fault, rollout = lambda _: "no", world.start()
    assert world.run() == [5]
    status = rollout.status()
    assert (status.state, status.devices) == ("back", DeviceCounts(failed=5, waiting=95))
    assert (status.going_back, status.reasons) == ("5 of 5 devices failed", {"no": 5})


@pytest.mark.parametrize(
    ("group", "failing", "counts"),
    [
        (1, 1, DeviceCounts(back=19, failed=1, waiting=80)),
        (2, 2, DeviceCounts(done=98, failed=2)),
        (2, 3, DeviceCounts(back=97, failed=3)),
    ],
)
def test_rollout_rolls_back_above_its_failure_threshold(
    group: int, failing: int, counts: DeviceCounts
) -> None:
    world, bad = World(), groups()[group][:failing]
    world.fault, rollout = lambda name: "no" * (name in bad), world.start()
    world.run()
    assert rollout.device_counts() == counts
    assert world.versions() == ({1, 2} if counts.done else {1})


def test_devices_that_are_off_neither_fail_nor_count_as_the_canary() -> None:
    world, off = World(), groups()[0]
    rollout = world.start()
    world.run(10)
    for name in off:
        world.change(name, online=False)
    assert world.run() == [5, 15, 75]
    assert (rollout.state, rollout.device_counts()) == ("done", DeviceCounts(done=95, waiting=5))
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
    assert (rollout.state, rollout.device_counts()) == ("running", DeviceCounts(done=9, waiting=1))
    world.asleep.clear()
    world.run()
    assert (rollout.state, world.versions()) == ("done", {2})


def test_incompatible_device_waits_with_a_reason_and_causes_no_rollback() -> None:
    world = World(3)
    rollout = world.start()
    for facts in ({"core": "rv32imc"}, {"slot_bytes": 10}, {"arena_bytes": 10}, {"newest": 7}):
        world.join(1, **facts)
    world.run()
    assert (rollout.state, rollout.device_counts()) == ("done", DeviceCounts(done=3, waiting=3))
    assert list(rollout.status().reasons) == [
        "the rollout has no image for its core (rv32imc, FPU none)",
        "the image has 900 bytes, but its slots hold 10",
        "the arena needs 90 bytes, but it has 10",
    ]


def test_pause_stop_resume_and_back_commands_change_rollout_state() -> None:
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
        rollout.apply_command(Command(command), world.now)
        assert (world.run(), rollout.state) == (started, state)
    assert world.versions() == {1}


def test_device_updated_while_unreachable_is_rolled_back_on_return() -> None:
    world = World(1)
    world.fault, rollout = lambda _: None, world.start()
    world.run()
    rollout.apply_command(Command.BACK, world.now)
    world.run()
    world.change("d0", version=2, newest=2)
    world.run()
    assert (rollout.state, rollout.device_counts().back, world.versions()) == ("back", 1, {1})


def test_rollback_is_incomplete_while_a_device_cannot_revert() -> None:
    world = World(1)
    rollout = world.start()
    world.run()
    rollout.apply_command(Command.BACK, world.now)
    world.run(10)
    rollout.on_update_ended("d0", world.now, "overwritten")
    assert (world.run(), rollout.state, rollout.device_counts().done) == ([], "stopped", 1)
    rollout.apply_command(Command.BACK, world.now)
    assert (world.run(), rollout.state) == ([1], "back")


def test_new_device_gets_the_newest_module_not_rolled_back() -> None:
    world = World(4)
    for _ in range(3):
        last = world.start()
        world.run()
    last.apply_command(Command.BACK, world.now)
    world.run()
    world.join(1)
    assert (world.run(), world.versions()) == ([1], {3})
    assert world.rollouts[0].device_counts() == DeviceCounts(done=4)


def test_server_downtime_does_not_count_as_device_silence() -> None:
    world = World(1)
    world.fault = lambda _: None
    world.start()
    world.run(20)
    world.now += 10_000
    world.restart()
    world.run(50)
    assert world.rollouts[0].device_counts() == DeviceCounts(updating=1)


@pytest.mark.parametrize("seed", range(30))
def test_rollout_ends_consistently_under_random_events(seed: int) -> None:
    chance, world = random.Random(seed), World(40)
    bad = dict.fromkeys(chance.sample([*world.devices], seed % 3), ("no", OWN)[seed % 2])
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
    status = world.rollouts[0].status()
    having = {name for name, device in world.devices.items() if device.facts.version == 2}
    if "no" not in bad.values():
        assert (status.state, having) == ("done", world.devices.keys() - bad)
    elif status.gates.finished:  # they came too late to turn it back
        assert (status.state, status.devices.back) == ("stopped", 0)
    else:
        assert (status.state, having) == ("back", set())


def test_rollback_affects_only_devices_that_the_rollout_started() -> None:
    world = World(10)
    world.fault, rollout = lambda _: "no", world.start()
    world.run()
    untouched = next(n for n, p in rollout.progress.items() if p.step is Step.WAITING)
    world.change(untouched, version=2, newest=2)
    assert (world.run(), rollout.state) == ([], "back")


def test_device_that_ran_a_newer_version_waits_with_a_reason() -> None:
    world = World(2)
    world.change("d1", online=False)
    rollout = world.start()
    world.run()
    world.change("d1", version=1, newest=3)
    assert (world.run(), rollout.device_counts()) == ([], DeviceCounts(done=1, waiting=1))
    assert "it has already run version 3" in rollout.progress["d1"].reason


def test_device_silence_before_activation_only_postpones_its_update() -> None:
    world, silent = World(), set(groups()[0])
    world.fault, rollout = lambda name: None if name in silent else "", world.start()
    world.run(1000)
    assert (rollout.device_counts().done, rollout.device_counts().failed, rollout.going_back) == (
        95,
        0,
        "",
    )
    silent.clear()
    world.run(1000)
    assert (rollout.state, world.versions()) == ("done", {2})


def test_a_module_that_silences_its_devices_stays_at_the_canary() -> None:
    world = World()
    world.fault = lambda _: DEAD
    world.start()
    world.run(30)
    for name in groups()[0]:
        world.devices[name] = world.devices[name].model_copy(update={"online": False})
    world.restart()
    (rollout,) = world.rollouts
    assert (world.run(5000), held(rollout)) == ([], ("running", "devices"))
    status = rollout.status()
    assert (status.detail.why, status.has_ended) == ("5 of 5 devices have not confirmed it", True)
    for name in groups()[0]:  # it was only the network
        world.change(name, version=2, newest=2)
    world.fault = lambda _: ""
    assert (world.run(), rollout.state) == ([15, 80], "done")


def test_device_with_an_unrelated_fault_is_excluded_and_retried() -> None:
    world, troubled = World(), set(groups()[0][:4])
    world.fault, rollout = lambda name: OWN * (name in troubled), world.start()
    assert world.run(100) == [5, 4, 15, 76]
    status = rollout.status()
    assert (status.state, status.detail.excluded, status.reasons) == ("done", 4, {OWN: 4})
    troubled.clear()
    world.restart()
    assert (world.run(300), world.versions()) == ([4], {2})


@pytest.mark.parametrize(("count", "tried"), [(100, 5), (3, 3), (1, 1)])
def test_image_refused_by_all_devices_halts_a_resumable_rollout(count: int, tried: int) -> None:
    world = World(count)
    world.fault, rollout = lambda _: OWN, world.start(groups=("1", "100%"))
    assert (sum(world.run(1000)), held(rollout)) == (tried, ("stopped", "halted"))
    assert (rollout.status().has_ended, rollout.going_back) == (True, "")
    world.fault = lambda _: ""
    rollout.apply_command(Command.RESUME, world.now)
    world.run()
    assert (rollout.state, world.versions()) == ("done", {2})


def test_rollout_is_not_done_while_a_refusing_device_is_offline() -> None:
    world = World(1)
    world.fault, rollout = lambda _: OWN, world.start()
    world.run()
    world.change("d0", online=False)
    rollout.apply_command(Command.RESUME, world.now)
    assert (world.run(), held(rollout)) == ([], ("running", "devices"))


@pytest.mark.parametrize("halts", [False, True])
def test_stopped_rollout_activates_no_module(halts: bool) -> None:
    world, (failing, activated, *others) = World(), groups()[0]
    world.fault, rollout = lambda _: None, world.start(on_failure="pause")
    world.run(20)
    rollout.on_update_progress(activated, world.now, activated=True)
    if halts:
        rollout.on_update_ended(failing, world.now, "no")
    else:
        rollout.apply_command(Command.STOP, world.now)
    world.run(10)
    assert (rollout.updating, rollout.may_continue_update(activated)) == ({activated}, True)
    assert not any(
        rollout.may_continue_update(name, activation=True) for name in (activated, *others)
    )
    world.fault = lambda _: ""
    rollout.apply_command(Command.RESUME, world.now)
    world.run()
    assert (rollout.state, rollout.device_counts().done) == ("done", 100 - halts)


@pytest.mark.parametrize(("fault", "state"), [(OWN, "done"), ("no", "stopped")])
def test_finished_rollout_is_not_rolled_back(fault: str, state: str) -> None:
    world = World(10)
    world.start()
    world.run()
    world.restart()
    world.fault = lambda _: fault
    world.join(3)
    world.run(100)
    assert (world.rollouts[0].state, world.rollouts[0].device_counts().done) == (state, 10)


def test_failing_rollout_can_pause_and_resume_instead_of_rolling_back() -> None:
    world, bad = World(), groups()[1][0]
    world.fault, rollout = lambda name: "no" * (name == bad), world.start(on_failure="pause")
    assert (world.run(), held(rollout)) == ([5, 15], ("paused", "halted"))
    assert rollout.status().has_ended
    rollout.apply_command(Command.RESUME, world.now)
    world.run()
    assert (rollout.state, rollout.device_counts()) == ("done", DeviceCounts(done=99, failed=1))


def test_below_the_minimum_count_a_failed_canary_is_replaced() -> None:
    world = World()
    world.fault, rollout = lambda _: "no", world.start(groups=("1", "100%"), min_failed=3)
    assert (world.run(), rollout.state) == ([1, 1, 1], "back")


def test_rollout_is_not_done_while_most_devices_are_unreachable() -> None:
    world = World(12)
    rollout = world.start(groups=("1", "100%"))
    world.run(10)
    for name in world.devices.keys() - rollout.updating:
        world.change(name, online=False)
    world.run(50)
    status = rollout.status()
    assert (status.state, status.has_ended) == ("running", False)
    assert (status.detail.running, status.detail.unreachable) == (1, 11)
    world.run(50)
    assert rollout.status().has_ended
    assert rollout.status().detail.why == "11 of 12 devices cannot be reached"


def test_group_finishes_only_after_its_device_trials() -> None:
    world = World()
    world.trial, rollout = True, world.start()
    assert (world.run(50), rollout.status().detail.on_trial) == ([5], 5)
    assert (world.run(500), held(rollout)) == ([], ("running", "devices"))
    for name in groups()[0]:
        world.change(name, on_trial=False)
    assert world.run(30) == [15]
    crashed = {"module_fault": Fault.CRASHED, "fault_version": 2}
    world.change(groups()[1][0], version=1, on_trial=False, **crashed)
    world.run()
    assert (rollout.state, world.versions()) == ("back", {1})
    assert rollout.status().reasons == {"the module crashed on trial": 1}


def test_groups_wait_for_their_soak_and_for_approval() -> None:
    world = World()
    world.start(soak=100, approve=True)
    for started in (5, 15):
        assert (world.run(100), held(world.rollouts[0])) == ([started], ("running", "soak"))
        world.restart()
        assert (world.run(1000), held(world.rollouts[0])) == ([], ("paused", "approval"))
        world.rollouts[0].apply_command(Command.RESUME, world.now)
    assert (world.run(100), held(world.rollouts[0])) == ([80], ("running", "soak"))
    assert (world.run(30), held(world.rollouts[0])) == ([], ("done", None))


@pytest.mark.parametrize("how", ["they wake", "resume"])
def test_group_that_goes_silent_during_soak_blocks_the_next(how: str) -> None:
    world = World()
    world.start(soak=100)
    world.run(40)
    world.asleep = set(groups()[0])
    world.run(1000)
    world.restart()
    (rollout,) = world.rollouts
    assert (world.run(), held(rollout), rollout.device_counts().done) == (
        [],
        ("running", "devices"),
        5,
    )
    assert "5 of 5 updated devices are silent: 'rollout resume'" in rollout.status().detail.why
    assert rollout.status().has_ended
    if how == "resume":
        rollout.apply_command(Command.RESUME, world.now)
    else:
        world.asleep = {world.asleep.pop()}
    assert (world.run(500), rollout.state) == ([15, 80], "done")


def test_a_damaged_slot_gets_the_same_version_again() -> None:
    world = World(3)
    rollout = world.start()
    world.run()
    world.change("d1", version=1, module_fault=Fault.DAMAGED, fault_version=2)
    assert "slot was damaged" in rollout.progress["d1"].reason
    assert (world.run(), world.versions(), rollout.status().detail.damaged) == ([1], {2}, 1)


@pytest.mark.parametrize(
    ("facts", "change", "obstacle"),
    [
        ({"module_interface": "int8[4]->int8[1]"}, False, ""),
        ({"module_interface": "int8[9]->int8[1]"}, False, "give --change-interface"),
        ({"module_interface": "int8[9]->int8[1]"}, True, ""),
        ({"module_interface": "int8[9]->int8[1]", "built_for": "*"}, False, ""),
        ({"built_for": "int8[9]->int8[1]"}, True, "firmware was built for int8[9]->int8[1]"),
        ({"built_for": "int8[4] -> int8[1]"}, False, ""),
        ({"built_for": "int8[4] -> int8[1]".rjust(123)[:120]}, False, ""),  # as the agent cuts it
        ({"built_for": "int8[4] -> int8"}, False, "firmware was built for"),
        ({"stack_bytes": 100}, False, "the stack needs 200 bytes, but it has 100"),
    ],
)
def test_rollout_checks_interface_and_stack_against_each_device(
    facts: dict, change: bool, obstacle: str
) -> None:
    world = World(0)
    world.join(1, **facts)
    image = IMAGE.model_copy(update={"interface": "int8[4]->int8[1]", "stack_bytes": 200})
    rollout = world.start(images=(image,), change_interface=change)
    assert (world.run(), obstacle in rollout.progress["d0"].reason) == ([1] * (not obstacle), True)


@pytest.mark.parametrize(
    ("firmware", "more", "lacks", "obstacle"),
    [
        ("old", {}, True, ""),
        ("v1.2", {}, False, ""),
        ("1.2.0+0", {}, False, ""),
        ("1.1.9", {}, True, ""),
        ("1.10.0", {}, True, "may be newer"),
        ("other", {}, True, "may be newer"),
        ("old", {"model": "valve"}, True, "not started for its hardware (valve)"),
        ("old", {"objects": (3, 9)}, True, "no LwM2M object 5"),
    ],
)
def test_firmware_rollout_selects_eligible_devices(
    firmware: str, more: dict, lacks: bool, obstacle: str
) -> None:
    file = RolloutFirmware(
        digest="0" * 64, bytes=1, version="1.2.0", hardware=("pump",), replaces=("old",)
    )
    order = RolloutOrder(rollout_id="f-1", model="f", version=0, images=(), firmware=file)
    device = DeviceStatus(
        facts=DeviceFacts(name="d", firmware=firmware, model=more.get("model", "pump")),
        registration=Registration(
            location="", address=("", 0), lifetime=1, objects=more.get("objects", (5,))
        ),
    )
    found = order.obstacle_for(device)
    assert (order.is_for(device), bool(found), obstacle in found) == (lacks, bool(obstacle), True)


def firmware_order(number: int, **more: object) -> RolloutOrder:
    file = RolloutFirmware(digest="0" * 64, bytes=1, hardware=("pump",), replaces=("a",), **more)
    return RolloutOrder(rollout_id=f"f-{number}", model="f", version=0, images=(), firmware=file)


def updated(order: RolloutOrder, reports: str, count: int = 1) -> tuple[World, Rollout]:
    """Update one device, which `reports` a version and restarts; return when it is back."""
    world = World(0)
    world.join(count, model="pump", firmware="a")
    rollout = world._add(Rollout(order))
    (name,) = rollout.advance(1, lambda _: True)
    world.change(name, online=False, firmware=reports)
    rollout.on_update_ended(name, 2)
    world.change(name)
    rollout.advance(3, lambda _: True)
    return world, rollout


@pytest.mark.parametrize(
    ("version", "stated", "reports", "reason"),
    [
        ("2.0", True, "v2.0.0", ""),
        ("2.0", True, "a", "firmware a, not the expected 2.0"),
        ("2.0.0", True, "2.0.0-rc1", "firmware 2.0.0-rc1, not the expected 2.0.0"),
        ("2.0.0", False, "a", "firmware a, not the expected 2.0.0"),
        ("2.0.0", False, "", "no firmware version, not the expected 2.0.0"),
        ("2.0.0", False, "12.0.0", "start again with --firmware-version"),
        ("2.0.0+7", False, "2.0.0+6", "start again with --firmware-version"),
        ("2.0.0+7", False, "pump v2.0.0-rc1", ""),
        ("", False, "b", ""),
        ("", False, "a", "firmware a, so nothing shows that it runs the new one"),
    ],
)
def test_firmware_update_is_done_once_its_version_is_reported(
    version: str, stated: bool, reports: str, reason: str
) -> None:
    status = updated(firmware_order(1, version=version, stated=stated), reports)[1].status()
    assert (status.state, status.detail.running) == (("stopped", 0) if reason else ("done", 1))
    assert "".join(status.reasons).endswith(reason)


def test_replaced_firmware_rollout_does_not_suggest_resuming() -> None:
    world, rollout = updated(firmware_order(1, version="2.0", stated=True), "b", 3)
    assert state_lines(rollout.status())[-1].endswith("rollout resume f-1")
    rollout.later_firmware_rollouts = [firmware_order(2)]
    for name in world.devices:
        world.change(name)
    told = [line.split()[0] for line in state_lines(rollout.status())]
    assert told == ["stopped", "reason", "replaced"]


@pytest.mark.parametrize("reset", [False, True])
def test_a_replaced_rollout_keeps_its_success(reset: bool) -> None:
    world = World(5)
    world.start()
    world.run()
    assert not world.rollouts[0].status().detail.replaced
    world.start()
    for name in world.devices if reset else ():
        world.change(name, version=0, newest=0)
    world.restart()
    world.run()
    first, second = (each.status() for each in world.rollouts)
    assert (first.state, first.devices, explain_unsuccessful_rollout(first)) == (
        "done",
        DeviceCounts(done=5),
        None,
    )
    assert (first.detail.replaced, second.detail.replaced) == (True, False)
