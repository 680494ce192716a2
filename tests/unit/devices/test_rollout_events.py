"""How a rollout judges rare events, slow devices, and devices that cannot run both modules."""

from __future__ import annotations

import struct
import subprocess
import sys

import numpy as np
import pytest
from scipy import stats

from tests.support.devices.counting_fleet import Counting, evidence
from tests.support.devices.rollout_world import World, held
from tests.support.devices.rollouts import labelled_rollouts
from tests.support.devices.rollouts.labelled_world import BETTER, HIDDEN
from tests.support.project.project import ROOT
from tests.unit.devices.compared_answers import CLASSIFIER, DAY, of_values
from tinymlaas.contract.fleets.devices import DeviceFacts, Registration
from tinymlaas.contract.fleets.field import Counters, FieldReport, Signal, Verdict
from tinymlaas.contract.fleets.rollout_status import RolloutStatus
from tinymlaas.devices import differences, tally


class Detectors(World):
    """Devices that infer each second, with an event at 0.1% for a day before the update.

    Afterwards the former module would fire on the share `world`, and the new one does on `rate`.
    """

    def __init__(self, count: int, rate: float, world: float = 0.001, pairs: int = 1000) -> None:
        self.shares, self.pairs, self.began = (world, rate), pairs, dict[str, float]()
        super().__init__(count)

    def read(self, facts: DeviceFacts) -> Counters:
        since, until, share = 1 - DAY, 1, 0.001
        if facts.version == 2:
            since, until, share = (
                self.began.setdefault(facts.name, self.now),
                self.now,
                self.shares[1],
            )
        count, events = until - since, round((until - since) * share)
        return Counters(
            version=facts.version,
            inferences=count,
            classes=(count - events, events),
            since=since,
            until=until,
        )

    def change(self, name: str, online: bool = True, **facts: object) -> None:
        super().change(name, online, **facts)
        if self.devices[name].facts.version == 2 and self.pairs:
            count = min(2 + (self.now - self.began[name]) // 10, self.pairs)
            answers = (np.eye(2)[(np.arange(count) < round(count * s)) * 1] for s in self.shares)
            pair = of_values(*answers, since=self.began[name], until=self.now)
            device = self.devices[name].model_copy(update={"comparisons": (pair,)})
            self.rollouts[0].on_device_status(device, self.now)

    def live(self, hours: int, **plan: object) -> RolloutStatus:
        rollout = self.start(images=(CLASSIFIER,), **{"groups": ("100%",)} | plan)
        for _ in range(hours):
            self.run(30)
            self.now += 3570
            for name in self.devices:
                self.change(name)
        self.run(30)
        return rollout.status()


@pytest.mark.parametrize(
    ("devices", "rate", "world", "state", "said"),
    [
        (5, 0.001, 0.001, "done", "no worse in"),
        (5, 0.002, 0.001, "done", "no worse in"),
        (5, 0.02, 0.001, "back", "differs: class 1 has 2.0"),
        (
            5,
            0.0001,
            0.001,
            "back",
            "differs: class 1 has 0.01% of its inferences, compared with 0.10% before",
        ),
        (5, 0.0, 0.001, "back", "worse: it gives class 0 to inputs that the former"),
        (5, 0.02, 0.02, "done", "no worse in"),
        (5, 0.0, 0.0, "done", "not enough evidence"),
        (1, 0.0, 0.001, "done", "not enough evidence"),
    ],
)
def test_rate_of_a_rare_event_counts_if_the_module_has_changed_it_and_not_the_world(
    devices: int, rate: float, world: float, state: str, said: str
) -> None:
    # With few pairs, only the counters show a fall.
    status = Detectors(devices, rate, world, pairs=1000 if 0 < rate < world else 2000).live(23)
    assert (status.state, status.detail.evidence.summary[: len(said)]) == (state, said)
    assert ("--change-answers" in status.going_back) == said.startswith("differs")


def test_status_has_events_an_hour_and_says_when_they_are_too_few() -> None:
    status = Detectors(2, 0.002).live(5)
    (rate,) = status.detail.evidence.events
    assert (
        rate.summary == "class 1: 7.2 an hour per device, compared with 3.6 before (too few to "
        "judge)"
    )
    assert "too few events of class 1" in status.detail.evidence.why
    assert FieldReport(classes=(9990, 10)).classes_told == "0: 99.9%, 1: 0.1%"


@pytest.mark.parametrize("pairs", [0, 1000])
def test_soaking_canary_holds_a_deaf_detector_whether_or_not_it_runs_both_modules(
    pairs: int,
) -> None:
    world = Detectors(5, 0.0, pairs=pairs)
    status = world.live(20, soak=7200, groups=("1", "100%"))
    assert (status.state != "done", len(world.began)) == (True, 1)


@pytest.mark.parametrize(("hours", "state"), [(6, "done"), (13, "stopped")])
def test_lasting_flood_stops_a_rollout_whose_devices_run_only_one_module(
    hours: int, state: str
) -> None:
    status = Detectors(5, 0.03, pairs=0).live(hours)
    assert (status.state, status.detail.evidence.verdict != "no-worse") == (state, True)


@pytest.mark.parametrize(
    ("obstacle", "said"), [(4, "no room"), (6, "each reset"), (99, "reason 99")]
)
def test_status_says_why_devices_have_compared_nothing(obstacle: int, said: str) -> None:
    class Obstructed(Counting):
        def read(self, facts: DeviceFacts) -> Counters:
            sent = struct.pack("<6I4B56x", facts.version, *[0] * 7, obstacle, 0)
            found = tally.decode_counters(sent, {}).obstacle
            return super().read(facts).model_copy(update={"obstacle": found})

    world = Obstructed(3, inferences=0.01)
    rollout = world.start(soak=0)
    world.run()
    assert said in evidence(rollout).why


def test_time_spent_on_the_former_module_does_not_count_as_slower() -> None:
    class Paired(Counting):
        def read(self, facts: DeviceFacts) -> Counters:
            sent = struct.pack("<6I4B56x", 2, 0, 0, 0, 15_000, 0, 0, 0, 0, 171)
            spent = tally.accumulate(
                None, None, tally.decode_counters(sent, {}).model_copy(update={"inferences": 1}), 0
            )
            return (
                super()
                .read(facts)
                .model_copy(update={"comparing_us": spent.comparing_us * (facts.version == 2)})
            )

    world = Paired(10, mean_us=15_000)
    rollout = world.start()
    world.run()
    assert (rollout.state, Signal.TIME in evidence(rollout).signals) == ("done", True)


@pytest.mark.parametrize(
    ("interval", "lifetime", "minutes"), [(1, 0, 1), (600, 0, 121), (1, 3600, 61)]
)
def test_trial_is_waited_for_at_the_pace_of_its_device(
    interval: int, lifetime: int, minutes: int
) -> None:
    class Slow(World):
        def read(self, facts: DeviceFacts) -> Counters:
            return Counters(version=facts.version, inferences=9, since=1, until=1 + 9 * interval)

    world = Slow(1)
    world.trial, rollout = True, world.start()
    world.run(20)
    sleeps = Registration(location="", address=("", 0), lifetime=lifetime, queue_mode=True)
    rollout.on_device_status(
        world.devices["d0"].model_copy(update={"registration": sleeps}), world.now
    )
    world.now += 60 * minutes - 30
    world.run(10)
    assert held(rollout) == ("running", None)
    world.run(60)
    assert held(rollout) == ("running", "devices")


@pytest.mark.parametrize("relayed", [False, True])
def test_relayed_device_keeps_its_place_until_its_next_report_is_due(relayed: bool) -> None:
    world = World(1)
    world.fault, rollout = lambda _: None, world.start()
    found = Registration(
        location="", address=("", 0), lifetime=3600, queue_mode=True, relayed=relayed
    )
    rollout.on_device_status(world.devices["d0"].model_copy(update={"registration": found}), 0)
    world.run(300)
    assert (rollout.progress["d0"].tries == 0) == relayed


@pytest.mark.parametrize(("situations", "limit"), [(20, 0.25), (300, 0.04), (3000, 0.45)])
def test_module_at_its_limit_is_blamed_at_most_at_the_stated_rate(
    situations: int, limit: float
) -> None:
    def is_proven(count: int) -> bool:
        found = differences.compare_share(Signal.CLASSES, count, situations, limit, "")
        return any(each.proven for each in found)

    first = next(filter(is_proven, range(situations)))
    assert stats.binom.sf(first - 1, situations, limit) < differences.ERROR_RATE
    assert stats.binom.sf(first - 2, situations, limit) > differences.ERROR_RATE
    critical = stats.f.isf(differences.ERROR_RATE, situations, situations) ** 0.5
    proven = [differences.is_spread_proven(critical * each, situations) for each in (0.999, 1.001)]
    assert proven == [False, True]


@pytest.mark.slow
@pytest.mark.parametrize("seed", [20, 23, 24, 27, 28, 32, 36, 39])
def test_real_agents_keep_a_better_model_and_return_from_a_worse_one(seed: int) -> None:
    world, kind = labelled_rollouts.make_world(seed)
    end = labelled_rollouts.simulate(world)
    assert end.stays if kind == BETTER else end.is_gone, end.words


@pytest.mark.slow
@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(31, id="a deaf detector's day looks like a quiet one"),
        pytest.param(35, id="the compared inputs do not prove that classes are exchanged"),
    ],
)
def test_worse_model_that_a_day_does_not_expose_has_not_enough_evidence(seed: int) -> None:
    """About one worse model in fifteen stays (benchmarks/figures/devices.md)."""
    world, kind = labelled_rollouts.make_world(seed)
    end = labelled_rollouts.simulate(world)
    assert (kind, end.verdict) == (HIDDEN, Verdict.NOT_ENOUGH), end.words


@pytest.mark.slow
def test_rollouts_with_labelled_samples_meet_their_targets_in_the_simulation() -> None:
    benchmark = subprocess.run(
        [sys.executable, ROOT / "benchmarks/labelled_rollouts.py"], check=False
    )
    assert benchmark.returncode == 0
