"""How a rollout judges its module by what devices count, in simulated time."""

from __future__ import annotations

import json

import pytest
from prometheus_client import generate_latest

from tests.support.devices.counting_fleet import Counting, evidence
from tests.support.devices.rollout_world import World, groups, held
from tests.support.devices.rollouts import rollouts
from tests.support.devices.rollouts.field_world import BAD
from tinymlaas.cli.rollout_view import state_lines
from tinymlaas.contract.fleets.rollout_status import Command, RolloutStatus
from tinymlaas.contract.models.evaluation import Meaning
from tinymlaas.devices.rollout import Rollout
from tinymlaas.system.observability.metrics import DeviceMetrics


@pytest.mark.parametrize(
    ("new", "plan", "state", "why"),
    [
        ({"errors": 0.002, "mean_us": 9000, "classes": (88, 9, 3)}, {}, "done", ""),
        ({"errors": 0.05}, {}, "back", "of inferences fail, compared with 0.0% before"),
        ({"crashes": 0.1}, {}, "back", "of 5 devices crash"),
        ({"resets": 0.3}, {}, "stopped", "of 5 devices reset more often"),
        ({"mean_us": 11000}, {}, "stopped", "takes 11.0 ms, and took 5.0"),
        ({"mean_us": 11000}, {"worse": {"time": None}}, "done", ""),
        ({"mean_us": 6500}, {"worse": {"time": 0.2}}, "stopped", "takes 6.5 ms"),
        ({"saturated": 0.4}, {}, "stopped", "of inputs are saturated, compared with 0% before"),
        ({"confidence": (1,)}, {}, "stopped", "confidence is 6%, compared with 85% before"),
        ({"confidence": (1,), "meaning": None}, {}, "done", ""),
        ({"classes": (7, 90, 3)}, {}, "stopped", "have moved to another class"),
        ({"classes": (93, 7, 0)}, {}, "stopped", "the rate of class 2 has changed"),
        ({"classes": (1, 0, 0)}, {}, "stopped", "it has 0.0% of inferences"),
        ({"classes": (7, 90, 3)}, {"change_interface": True}, "done", ""),
        ({"classes": (7, 90, 3)}, {"worse": {"classes": None}}, "done", ""),
        ({"classes": (7, 90, 3), "meaning": Meaning.VALUES}, {}, "done", ""),
    ],
)
def test_rollout_stops_when_an_updated_group_is_worse(
    new: dict, plan: dict, state: str, why: str
) -> None:
    world = Counting(30, **new)
    rollout = world.start(**plan, groups=("5", "100%"))
    started, status = world.run(), rollout.status()
    assert (status.state, started[0], sum(started) == 30) == (state, 5, state == "done")
    assert why in status.going_back + status.detail.why
    unjudged = state == "done" and new.get("classes") == (7, 90, 3)
    assert ("its answers were not compared" in evidence(rollout).summary) == unjudged
    passed = "not-enough-evidence" if unjudged else "no-worse"
    assert evidence(rollout).verdict == (passed if state == "done" else "worse")
    assert [each.version for each in status.field] == [2, 1]
    if state == "stopped":
        assert state_lines(status)[2].startswith("next        to undo it: tinymlaas rollout back")
        rollout.apply_command(Command.RESUME, world.now)
        assert (world.run(), rollout.state) == ([25], "done")


@pytest.mark.parametrize("new", [{"errors": 0.05}, {"crashes": 0.1}])
def test_minimum_count_applies_to_errors_and_crashes(new: dict) -> None:
    world = Counting(**new)
    rollout = world.start(min_failed=6, worse={"resets": None})
    assert (world.run(), rollout.state) == ([5, 15, 20], "back")  # the last go back


@pytest.mark.parametrize(
    "change", [{"classes": (30, 60, 10)}, {"resets": 0.3}, {"errors": 0.05}, {"saturated": 0.6}]
)
def test_change_shared_by_the_control_group_does_not_halt_a_rollout(change: dict) -> None:
    world = Counting(40)
    rollout = world.start(groups=("5", "50%"))
    world.differs = lambda _: change
    assert (world.run(), rollout.state) == ([5, 15], "done")
    assert (evidence(rollout).verdict, evidence(rollout).controls) == ("no-worse", 20)


def test_fleet_wide_disturbance_does_not_halt_the_last_group() -> None:
    world = Counting(20)
    rollout = world.start(groups=("5", "100%"))
    assert world.run(120) == [5, 15]
    world.differs = lambda _: {"resets": 0.3, "classes": (99, 1, 0)}
    world.run()
    assert (rollout.state, evidence(rollout).controls) == ("done", 0)


def test_without_a_control_group_devices_are_compared_with_their_past() -> None:
    world = Counting(6, classes=(7, 90, 3))
    rollout = world.start(groups=("100%",))
    world.run()
    assert held(rollout) == ("stopped", "halted")
    assert evidence(rollout).summary.endswith("devices: 6 updated, no control)")


def test_swapped_classes_are_detected_although_fleet_totals_match() -> None:
    world = Counting(0)
    world.now = 0
    mixes = (80, 20), (20, 80)

    def differs(name: str) -> dict:
        updated = name in world.devices and world.devices[name].facts.version == 2
        return {"classes": mixes[(int(name[1:]) + updated) % 2]}

    world.differs = differs
    world.join(60)
    world.now = 2000
    rollout = world.start(groups=("20", "100%"))
    assert (world.run(), held(rollout)) == ([20], ("stopped", "halted"))
    new, old = (each.class_shares[0] for each in rollout.status().field)
    assert abs(new - old) < 0.2


def test_one_outlier_site_does_not_halt_a_rollout() -> None:
    """A million inferences of one device prove nothing that other sites do not show as well."""
    world, odd = Counting(usual={"inferences": 10_000}), {groups()[0][0], "d1", "d2", "d3"}
    rollout = world.start(groups=("5", "20%"))
    world.differs = lambda name: {"classes": (20, 70, 10)} if name in odd else {}
    world.run()
    assert rollout.state == "done"


def test_rollout_waits_until_a_rare_class_should_have_occurred() -> None:
    world = Counting(20, usual={"inferences": 2, "classes": (996, 4)}, classes=(1, 0))
    rollout = world.start(groups=("5", "100%"))
    assert (world.run(130), held(rollout)) == ([5], ("running", "devices"))
    assert "class 1 is too rare to judge" in rollout.status().detail.why
    world.restart()
    assert (world.run(3000), held(world.rollouts[0])) == ([], ("stopped", "halted"))


@pytest.mark.parametrize("how", ["they count", "resume"])
def test_rollout_status_shows_too_few_inferences(how: str) -> None:
    world = Counting(20, inferences=0.01)
    world.start(groups=("5", "100%"))
    assert world.run(200) == [5]
    world.restart()
    (rollout,) = world.rollouts
    assert (world.run(50), held(rollout)) == ([], ("running", "devices"))
    status, metrics = rollout.status(), DeviceMetrics("1")
    assert "waiting     not enough evidence: its devices have run" in state_lines(status)[1]
    assert (state_lines(status)[2].endswith("resume net-2"), status.has_ended) == (True, True)
    found = json.loads(status.summary().model_dump_json())["detail"]["evidence"]
    assert (found["verdict"], found["waiting"]) == ("not-enough-evidence", True)
    metrics.set_rollout_gauges([status.summary()])
    page = generate_latest(metrics.registry).decode()
    assert 'tinymlaas_rollouts_held{reason="evidence"} 1' in page
    assert 'tinymlaas_rollout_verdict{verdict="not-enough-evidence"} 1' in page
    if how == "resume":
        rollout.apply_command(Command.RESUME, world.now)
    else:
        world.new = {}
    assert (world.run(), rollout.state) == ([15], "done")
    assert evidence(rollout).unjudged == (2 if how == "resume" else 0)


def test_rollout_without_soak_proceeds_and_reports_missing_evidence() -> None:
    world = Counting(20, inferences=0.01)
    rollout = world.start(soak=0, groups=("5", "100%"))
    assert (world.run(), rollout.state) == ([5, 15], "done")
    assert evidence(rollout).summary.startswith("not enough evidence: its devices have run")
    assert evidence(rollout).summary.endswith("let through without enough evidence: 2")


def test_devices_without_counters_are_not_waited_for() -> None:
    world = World(20)
    rollout = world.start(soak=20, groups=("5", "100%"))
    assert (world.run(), rollout.state) == ([5, 15], "done")
    assert evidence(rollout).why == "no updated device has reported counters"


def test_rollout_waits_when_a_difference_may_be_chance() -> None:
    world = Counting(2, classes=(7, 90, 3))
    rollout = world.start(groups=("1", "100%"))
    assert (world.run(), held(rollout)) == ([1], ("running", "devices"))
    assert rollout.status().detail.why.endswith(
        "but chance or the devices' surroundings may explain that"
    )


def test_significance_is_retested_only_when_counts_have_grown() -> None:
    world = Counting(10)
    world.start(groups=("5", "100%"), soak=10_000)
    for _ in range(4):
        world.run(320)
        world.restart()
    assert 5 <= world.rollouts[0].status().watch.looks <= 9  # of 128 reports


def test_rollout_begun_by_an_older_server_is_evaluated() -> None:
    world = Counting(20, classes=(7, 90, 3))
    rollout = world.start(groups=("5", "100%"), worse={"classes": None})
    world.run(40)
    stored = json.loads(rollout.status().model_dump_json())
    del stored["watch"], stored["detail"]["evidence"]
    for row in stored["progress"].values():
        row.pop("mark", None)
        for counters in filter(None, (row.get("before"), row.get("after"))):
            del counters["since"], counters["until"], counters["meaning"]
    world.rollouts.clear()
    order = rollout.order.model_copy(update={"worse": {}})
    rollout = world._add(Rollout(order, RolloutStatus.model_validate(stored)))
    assert (world.run(), held(rollout)) == ([], ("stopped", "halted"))


@pytest.mark.parametrize("seed", [0, 1, 2, 3, 12, 13, 14])
def test_the_benchmark_stops_bad_models_and_passes_good_ones(seed: int) -> None:
    kind, end, _ = rollouts.outcome(seed)
    assert end == (rollouts.EARLY if kind in BAD else rollouts.DONE)
