"""How a rollout with default options judges what devices find by running both modules."""

from __future__ import annotations

import re
import subprocess
import sys
from collections.abc import Callable

import numpy as np
import pytest

from tests.support.devices.counting_fleet import Counting
from tests.support.devices.rollout_world import World, held
from tests.support.devices.rollouts import default_rollouts, trained_world
from tests.support.devices.rollouts.default_rollouts import CompareRows
from tests.support.project.project import ROOT
from tests.unit.devices.compared_answers import CLASSIFIER, DAY, of_values
from tinymlaas.cli.rollout_view import explain_unsuccessful_rollout
from tinymlaas.contract.fleets.device_report import decode_state
from tinymlaas.contract.fleets.devices import DeviceStatus
from tinymlaas.contract.fleets.field import LIMITS, AnswerComparison
from tinymlaas.contract.fleets.rollout_order import RolloutOrder
from tinymlaas.contract.fleets.rollout_status import Command, Step
from tinymlaas.contract.models.evaluation import Meaning, TaskName
from tinymlaas.devices import tally
from tinymlaas.devices.answers import judge_answers
from tinymlaas.devices.rollout import Rollout


def of_classes(count: int, change: Callable[[np.ndarray], np.ndarray]) -> AnswerComparison:
    was = np.arange(count) % 3
    return of_values(np.eye(3)[was], np.eye(3)[change(was)])


class Comparing(World):
    """Devices that compare `rate` inputs a second, whose classes the new module will `change`."""

    def __init__(self, count: int, change: Callable = lambda was: was, rate: float = 1) -> None:
        self.change_classes, self.rate, self.began = change, rate, dict[str, int]()
        super().__init__(count)

    def change(self, name: str, online: bool = True, **facts: object) -> None:
        changed, compared = self.devices[name].facts.model_copy(update=facts), ()
        if changed.version == 2:
            count = 2 + int((self.now - self.began.setdefault(name, self.now)) * self.rate)
            compared = (of_classes(min(count, 1024), self.change_classes),)
        self.devices[name] = DeviceStatus(facts=changed, online=online, comparisons=compared)
        for rollout in self.rollouts:
            rollout.on_device_status(self.devices[name], self.now)

    def start(self, **plan: object) -> Rollout:
        return super().start(**{"groups": ("1", "20%", "100%"), "images": (CLASSIFIER,)} | plan)

    def run(self, seconds: int = 200) -> list[int]:
        started = []
        for _ in range(seconds // 10):
            started += super().run(10)
            for name in sorted(self.rollouts[0].progress):
                if self.rollouts[0].progress[name].step is Step.DONE:
                    self.change(name)
        return started


def test_default_rollout_takes_a_deaf_model_back_from_its_canary() -> None:
    world = Comparing(20, np.zeros_like)
    rollout = world.start()
    assert (world.run(), rollout.state, world.versions()) == ([1, 1], "back", {1})
    assert rollout.status().detail.evidence.summary.startswith("worse: ")


def test_default_rollout_of_a_good_model_waits_for_comparisons_and_finishes() -> None:
    world = Comparing(20)
    rollout = world.start()
    assert (world.run(30), held(rollout)) == ([1], ("running", "soak"))
    assert len(rollout.polled_devices & world.began.keys()) == 1
    assert (world.run(), rollout.state) == ([3, 16], "done")
    assert rollout.status().detail.evidence.summary.startswith("no worse in classes, rates (inputs")


@pytest.mark.parametrize("resumed", [False, True])
def test_group_waits_for_slow_devices_only_until_the_timeout(resumed: bool) -> None:
    world = Comparing(20, rate=0)
    world.start(timeout=100)
    assert world.run(50) == [1]
    world.restart()
    (rollout,) = world.rollouts
    assert not rollout.status().has_ended
    if resumed:
        rollout.apply_command(Command.RESUME, world.now)
    assert world.run(20) == [3] * resumed
    world.run(200)
    evidence = rollout.status().detail.evidence
    assert (rollout.state, evidence.unjudged) == ("done", 2)


@pytest.mark.parametrize(("later", "state"), [(DAY - 600, "back"), (DAY, "done")])
def test_model_is_judged_for_a_day_after_its_rollout_is_done(later: int, state: str) -> None:
    world = Comparing(3, lambda was: was * (len(was) == 2), rate=0)  # the first two answers agree
    world.start(groups=("100%",))
    world.run(50)
    world.restart()
    (rollout,) = world.rollouts
    rollout.take_changes()
    assert (rollout.state, rollout.is_idle) == ("done", False)
    world.now, world.rate = world.now + later, 1
    world.run(50)
    assert (rollout.state, world.versions()) == (state, {1 if state == "back" else 2})


@pytest.mark.parametrize(
    ("plan", "why"),
    [
        ({"change_answers": True}, "they are meant to change"),
        ({"returns_to": "net-1"}, "it is the model of net-1 again"),
        ({"worse": {"classes": None}}, "the rollout's settings switch that check off"),
    ],
)
def test_answers_that_are_meant_to_change_are_not_judged(plan: dict, why: str) -> None:
    world = Comparing(20, lambda was: 2 - was)
    rollout = world.start(**plan)
    assert (world.run(400), rollout.state) == ([1, 3, 16], "done")
    summary = rollout.status().detail.evidence.summary
    assert summary.startswith(f"not enough evidence: its answers were not compared, since {why}")


@pytest.mark.parametrize("flag", ["change_answers", "change_interface", "accept_worse"])
def test_intended_change_still_stops_for_a_dead_output(flag: str) -> None:
    world = Comparing(20, np.zeros_like)
    rollout = world.start(**{flag: True})
    world.run(900)
    assert (rollout.state, world.versions()) == ("back", {1})
    assert rollout.going_back.startswith("it is worse than the former version: it gives class 0")


def test_answers_that_only_differ_are_not_called_worse() -> None:
    world = Comparing(20, lambda was: 2 - was)
    rollout = world.start()
    world.run(900)
    assert rollout.status().detail.evidence.summary.startswith("differs: ")
    assert re.fullmatch("it differs from .*--data.*--change-answers.*", rollout.going_back)


class Resting(Comparing):
    """Devices whose input never changes, and gets the outputs `former` and then `new`."""

    def __init__(self, count: int, former: list[float], new: list[float]) -> None:
        self.comparison = of_values(np.array([former]), np.array([new]), skipped=9)
        super().__init__(count)

    def change(self, name: str, online: bool = True, **facts: object) -> None:
        changed = self.devices[name].facts.model_copy(update=facts)
        compared = (self.comparison,) if changed.version == 2 else ()
        self.devices[name] = DeviceStatus(facts=changed, online=online, comparisons=compared)
        for rollout in self.rollouts:
            rollout.on_device_status(self.devices[name], self.now)


@pytest.mark.parametrize("count", [1, 20])
@pytest.mark.parametrize(
    ("meaning", "former", "new", "why"),
    [
        (Meaning.PROBABILITIES, [0.9, 0.1], [0.1, 0.9], "100% of the same inputs get another"),
        (Meaning.PROBABILITIES, [0.9, 0.1], [0.8, 0.2], ""),
        (Meaning.SCORE, [0.1], [0.9], "100% of the same inputs get another"),
        (Meaning.VALUES, [20.0], [68.0], "its output is 68"),
        (Meaning.VALUES, [20.0], [23.0], ""),
        (Meaning.VALUES, [0.01], [0.1], ""),
        (None, [20.0], [-20.0], "its output is -20"),
        (None, [0.3, 0.1], [0.1, 0.3], "its classes differ, but its image has no --meaning"),
        (None, [3.0, 1.0], [6.0, 2.0], ""),
    ],
)
def test_answer_to_an_input_that_never_varies_holds_the_gate_if_it_differs(
    count: int, meaning: Meaning | None, former: list[float], new: list[float], why: str
) -> None:
    world = Resting(count, former, new)
    rollout = world.start(images=(CLASSIFIER.model_copy(update={"meaning": meaning}),))
    assert sum(world.run(50)) == (1 if why else count)
    if why:
        assert (world.run(2000), held(rollout)) == ([], ("running", "devices"))
        assert why in explain_unsuccessful_rollout(rollout.status())
        assert (rollout.status().has_ended, rollout.status().detail.evidence.waiting) == (
            True,
            True,
        )
        world.restart()
        (rollout,) = world.rollouts
        rollout.apply_command(Command.RESUME, world.now)
        assert sum(world.run(50)) == count - 1
    assert explain_unsuccessful_rollout(rollout.status()) is None


@pytest.mark.parametrize("count", [1, 20])
def test_unproven_difference_holds_the_gate_beyond_the_timeout_until_it_is_gone(count: int) -> None:
    world = Comparing(count, lambda was: was if len(was) > 2 else 2 - was, rate=0)
    rollout = world.start()
    assert (world.run(2000), held(rollout)) == ([1], ("running", "devices"))
    assert "get another class" in rollout.status().detail.why
    world.rate = 1
    assert (sum(world.run()), rollout.state) == (count - 1, "done")


def test_resumed_difference_is_still_rolled_back_once_it_is_proven() -> None:
    world = Comparing(2, lambda was: 2 - was, rate=0)
    rollout = world.start()
    world.run()
    rollout.apply_command(Command.RESUME, world.now)
    assert (world.run(), rollout.state) == ([1], "done")
    world.rate = 1
    world.run()
    assert (rollout.state, world.versions()) == ("back", {1})


def test_approval_and_pause_do_not_accept_a_difference_that_has_appeared_since() -> None:
    world = Resting(20, [0.9, 0.1], [0.9, 0.1])
    rollout = world.start(approve=True)
    assert (world.run(), held(rollout)) == ([1], ("paused", "approval"))
    world.comparison = Resting(0, [0.9, 0.1], [0.1, 0.9]).comparison
    world.run()
    for commands in ([Command.RESUME], [Command.PAUSE, Command.RESUME]):
        for command in commands:
            rollout.apply_command(command, world.now)
        assert (world.run(), held(rollout)) == ([], ("running", "devices"))


def test_difference_that_is_seen_after_the_end_fails_a_watch_and_holds_latecomers() -> None:
    world = Resting(3, [0.9, 0.1], [0.9, 0.1])
    rollout = world.start()
    world.run()
    world.comparison = Resting(0, [0.9, 0.1], [0.1, 0.9]).comparison
    world.run()
    assert explain_unsuccessful_rollout(rollout.status()).startswith("is done, but since then 100%")
    world.join(1)
    assert (world.run(), held(rollout)) == ([], ("running", "devices"))
    rollout.apply_command(Command.RESUME, world.now)
    assert (world.run(), explain_unsuccessful_rollout(rollout.status())) == ([1], None)


def test_difference_among_latecomers_holds_their_next_gate() -> None:
    world = Resting(1, [0.9, 0.1], [0.9, 0.1])
    rollout = world.start(approve=True)
    assert (world.run(), rollout.state) == ([1], "done")
    world.join(99)
    assert (sum(world.run()), held(rollout)) == (19, ("paused", "approval"))
    world.comparison = Resting(0, [0.9, 0.1], [0.1, 0.9]).comparison
    world.run()
    rollout.apply_command(Command.RESUME, world.now)
    assert (world.run(), held(rollout)) == ([], ("running", "devices"))
    rollout.apply_command(Command.RESUME, world.now)
    assert sum(world.run()) == 80


def test_difference_still_holds_when_its_device_has_taken_a_newer_module() -> None:
    world = Resting(5, [0.9, 0.1], [0.1, 0.9])
    world.start()
    world.run(10)
    (canary,) = world.groups[0]
    world.run()
    world.change(canary, version=3, newest=3)
    world.restart()
    assert (world.run(), held(world.rollouts[0])) == ([], ("running", "devices"))


class Straggling(Comparing):
    """Twenty devices on version 7, but for some on version 6, whose classes were others."""

    def __init__(self, stragglers: set[str], change: Callable) -> None:
        self.formers = {f"d{n}": 7 - (f"d{n}" in stragglers) for n in range(20)}
        super().__init__(20, change)

    def change(self, name: str, online: bool = True, **facts: object) -> None:
        changed, compared = self.devices[name].facts.model_copy(update=facts), ()
        former = self.formers[name]
        if changed.version != 8:
            changed = changed.model_copy(update={"version": former})
        else:
            found = of_classes(200, self.change_classes if former == 7 else lambda was: 2 - was)
            compared = (found.model_copy(update={"version": 8, "former": former}),)
        self.devices[name] = DeviceStatus(facts=changed, online=online, comparisons=compared)
        for rollout in self.rollouts:
            rollout.on_device_status(self.devices[name], self.now)

    def start(self, **plan: object) -> Rollout:
        plan = {"groups": ("1", "20%", "100%"), "images": (CLASSIFIER,)} | plan
        return self._add(Rollout(RolloutOrder(rollout_id="net-8", model="net", version=8, **plan)))


@pytest.mark.parametrize(
    ("change", "state", "reached"), [(lambda was: was, "done", 20), (np.zeros_like, "back", 1)]
)
def test_devices_that_missed_a_change_of_answers_do_not_judge_the_next_model(
    change: Callable, state: str, reached: int
) -> None:
    alike = Straggling(set(), change)
    alike.start(groups=("9", "100%"))
    alike.run(10)
    world = Straggling(alike.rollouts[0].updating, change)  # those that would come first
    rollout = world.start()
    world.run(300)
    ever = sum(row.step is not Step.WAITING for row in rollout.progress.values())
    assert (rollout.state, ever) == (state, reached)


class PartlyComparing(Counting):
    """Released agents, whose classes the new module exchanges, and one that meets neither class."""

    def change(self, name: str, online: bool = True, **facts: object) -> None:
        super().change(name, online, **facts)
        updated = [each for each in self.devices.values() if each.facts.version == 2]
        if updated and name == vars(self).setdefault("newer", updated[0].facts.name):
            same = of_values(*[np.eye(3)[[2] * 50]] * 2)
            device = self.devices[name].model_copy(update={"comparisons": (same,)})
            self.rollouts[0].on_device_status(device, self.now)


def test_classes_of_released_agents_are_judged_beside_a_device_that_compares() -> None:
    world = PartlyComparing(30, classes=(7, 90, 3))
    rollout = world.start(groups=("6", "100%"), images=(CLASSIFIER,))
    assert (world.run(), rollout.state) == ([6], "stopped")
    evidence = rollout.status().detail.evidence
    assert (evidence.paired_devices, "moved to another class" in evidence.why) == (1, True)


NOISE = np.random.default_rng(0).normal(size=(3, 200, 2))
FORECAST, SCORE = 20 + NOISE[0, :, :1] + np.zeros(2), 0.13 * np.exp(NOISE[0, :, 0] / 4)
TILT = np.array([0.01, -0.01])  # which of the two is the larger
VALUES = TaskName.REGRESSION, Meaning.VALUES
ONE_SCORE, UNKNOWN = (None, Meaning.SCORE), (None, None)


@pytest.mark.parametrize(
    ("kind", "former", "new", "verdict"),
    [
        (VALUES, FORECAST + TILT, FORECAST - TILT, "no worse"),
        (VALUES, FORECAST, FORECAST + NOISE[1] / 4, "no worse"),
        (VALUES, FORECAST, FORECAST + np.array([0, 3]), "worse"),
        (VALUES, FORECAST, FORECAST * 1.8 + 32, "worse"),
        (VALUES, FORECAST, 0 * FORECAST + 20, "worse"),
        (VALUES, FORECAST, FORECAST + 2 * NOISE[1], "worse"),
        (VALUES, 0 * FORECAST, 0 * FORECAST + 1e-3, "hardly varied"),
        (UNKNOWN, FORECAST, FORECAST * 1.8 + 32, "worse"),
        (UNKNOWN, NOISE[0], NOISE[0][:, ::-1], "worse"),
        (UNKNOWN, NOISE[0], NOISE[0] * 2 + 1, "has no --meaning"),
        (UNKNOWN, FORECAST + TILT, FORECAST - TILT, "has no --meaning"),
        (ONE_SCORE, SCORE, SCORE / 1000, "worse"),
        (ONE_SCORE, SCORE, SCORE * 1.2, "no worse"),
        (ONE_SCORE, SCORE / 100, SCORE / 1e5, "--meaning anomaly"),
        ((TaskName.ANOMALY, Meaning.SCORE), SCORE / 100, SCORE / 1e5, "worse"),
        ((TaskName.ANOMALY, Meaning.SCORE), SCORE, SCORE * 1.5, "no worse"),
        (
            (TaskName.ANOMALY, Meaning.SCORE),
            SCORE,
            SCORE + NOISE[1, :, 0] / 20,
            "surroundings may explain",
        ),
        ((TaskName.DETECTION, Meaning.BOXES), NOISE[0], NOISE[1], "only the range"),
        ((TaskName.DETECTION, Meaning.BOXES), NOISE[0], NOISE[1] * 96, "worse"),
        ((TaskName.SEGMENTATION, Meaning.PROBABILITIES), NOISE[0] > 0, NOISE[0] > 0.1, "no worse"),
        ((TaskName.MULTI_LABEL, Meaning.SCORE), NOISE[0] > 0, NOISE[0] > 9, "worse"),
    ],
)
def test_each_task_is_judged_or_the_verdict_says_why_not(
    kind: tuple, former: np.ndarray, new: np.ndarray, verdict: str
) -> None:
    found = judge_answers([of_values(former * 1.0, new * 1.0)], *kind, LIMITS)
    said = found.missing or "no worse"
    if found.difference:
        said = "worse" if found.difference.proven else "but chance or"
    assert verdict == said if verdict in ("worse", "no worse") else verdict in said


@pytest.mark.parametrize(("noise", "is_cleared"), [(0.5, True), (1.5, False)])
def test_sites_at_different_levels_do_not_hide_noise_in_a_score(
    noise: float, is_cleared: bool
) -> None:
    former = [level + NOISE[0, :, 0] for level in (5, 8, 11)]
    sites = [of_values(each, each + noise * NOISE[1, :, 0]) for each in former]
    found = judge_answers(sites, TaskName.ANOMALY, Meaning.SCORE, LIMITS)
    assert (found.difference, not found.missing) == (None, is_cleared)


@pytest.mark.parametrize(("seconds", "proven"), [(20, False), (3600, True)])
def test_many_inputs_in_a_few_seconds_do_not_prove_a_moderate_difference(
    seconds: int, proven: bool
) -> None:
    values = of_values(FORECAST, FORECAST + 3, until=seconds)
    classes = of_classes(200, np.zeros_like).model_copy(update={"until": seconds})
    found = (
        judge_answers([values], *VALUES, LIMITS),
        judge_answers([classes], None, Meaning.CLASS, LIMITS),
    )
    assert [(each.difference.proven, each.awaited) for each in found] == [(proven, True)] * 2


@pytest.mark.parametrize(
    ("mean", "step", "new", "devices", "proven"),
    [
        (20, 0, lambda was: was + 0.6, 1, False),
        (20, 0, lambda was: 20.6 + (was - 20) * 1.3, 3, False),
        (0, 0.05, lambda was: was + 0.6, 1, False),
        (0, 0, lambda was: was + 0.4, 1, False),
        (0, 0, lambda was: was * 1.5 - 0.3, 2, False),
        (0, 0, lambda was: was + 0.4, 3, True),
        (0, 0, lambda was: was * 0, 1, True),
        (20, 0, lambda was: was + 0.6, 50, True),
        (20, 0, lambda was: was + 3, 1, True),
        (20, 0, lambda was: 0 * was + 20.6, 1, True),
    ],
)
def test_small_offset_on_a_few_steady_sites_proves_nothing(
    mean: float, step: float, new: Callable, devices: int, proven: bool
) -> None:
    former = mean + 0.2 * NOISE[0].reshape(-1)
    pairs = [of_values(former, new(former), step=step)] * devices
    assert judge_answers(pairs, *VALUES, LIMITS).difference.proven == proven


@pytest.mark.parametrize(
    ("fleet", "seconds", "differs"), [(20, DAY, False), (1, 3600, False), (1, DAY, True)]
)
def test_limits_are_not_widened_for_sites_once_the_whole_fleet_was_watched(
    fleet: int, seconds: int, differs: bool
) -> None:
    former = 10 * NOISE[0].reshape(-1)
    pairs = [of_values(former, former + 8 * NOISE[1].reshape(-1), until=seconds)]
    found = judge_answers(pairs, *VALUES, LIMITS, fleet=fleet).difference
    assert bool(found and found.proven) == differs


@pytest.mark.parametrize(("seconds", "proven"), [(600, False), (DAY, True)])
def test_anomaly_scores_count_as_ranking_alike_until_that_is_disproved(
    seconds: int, proven: bool
) -> None:
    former = 10 + NOISE[0].reshape(-1)
    new = 15.5 + 0.4 * NOISE[0].reshape(-1) + NOISE[1].reshape(-1)
    pairs = [of_values(former, new, until=seconds)]
    found = judge_answers(pairs, TaskName.ANOMALY, Meaning.SCORE, LIMITS)
    assert found.difference.proven == proven


@pytest.mark.parametrize(
    ("kind", "is_sure", "said"),
    [
        ((None, Meaning.PROBABILITIES), True, "one class"),
        ((None, Meaning.PROBABILITIES), False, "one class"),
        ((TaskName.BINARY, Meaning.SCORE), True, "one class"),
        (UNKNOWN, True, "values"),
    ],
)
def test_classes_are_not_called_no_worse_if_all_answers_had_one(
    kind: tuple, is_sure: bool, said: str
) -> None:
    answers = SCORE if kind[0] else FORECAST + np.array([0, 9])
    pair = of_values(answers, answers)
    if not is_sure:
        pair = pair.model_copy(
            update=dict.fromkeys(("former_classes", "classes", "kept"), (0,) * 16)
        )
    found = judge_answers([pair], *kind, LIMITS, classes=(0, 200))
    assert (found.missing or ", ".join(found.signals)).endswith(said)
    assert found.missing or found.signals == ("values",)


def test_group_waits_while_boxes_are_out_of_range_but_that_may_be_chance() -> None:
    pairs = (of_values(NOISE[0], NOISE[1] * factor, until=20) for factor in (1, 12))
    alike, larger = (
        judge_answers([each], TaskName.DETECTION, Meaning.BOXES, LIMITS) for each in pairs
    )
    assert (alike.awaited, larger.difference.proven, larger.awaited) == (False, False, True)


def test_any_bytes_that_a_device_sends_can_be_judged() -> None:
    chance, kinds = np.random.default_rng(0), (VALUES, ONE_SCORE, UNKNOWN, (None, Meaning.CLASS))
    for turn in range(100):
        reports = chance.integers(0, 256, (3, 300), np.uint8)
        reports[:, 119] %= 1 + turn % 6  # the number of elements
        sent = [decode_state(each.tobytes()).comparison for each in reports]
        found = judge_answers([tally.sum_comparisons(sent[:2]), sent[2]], *kinds[turn % 4], LIMITS)
        assert found.devices == 2


def test_series_of_a_device_that_resets_add_up() -> None:
    former, new, known = FORECAST + np.arange(200)[:, None], FORECAST, ()
    for series, rows in ((1, slice(20)), (1, slice(50)), (2, slice(50, 120)), (3, slice(120, 200))):
        known = tally.add_comparison(
            known, of_values(former[rows], new[rows], series=series), 2, (0, 1)
        )
    total, whole = (
        tally.sum_comparisons(tally.add_comparison(known, None, 2, (0, 1))),
        of_values(former, new),
    )
    assert (total.compared, total.kept, total.running) == (200, whole.kept, False)
    assert np.allclose(total.values, whole.values)
    assert tally.add_comparison(known, None, 3, (0, 1)) == ()


@pytest.mark.parametrize("task", ["detector", "friedman"])
@pytest.mark.parametrize(("kind", "size"), [("deaf", 20), ("wrong units", 1), ("retrained", 5)])
def test_simulated_default_rollout_removes_only_bad_trained_models(
    compare_rows: CompareRows, task: str, kind: str, size: int
) -> None:
    end = default_rollouts.simulate(trained_world.World(1, task, kind, size), compare_rows)
    good = kind == trained_world.GOOD
    assert (bool(end.status.going_back), end.still) == (not good, size * good)
    assert good or end.ever <= max(1, size / 5)


@pytest.mark.parametrize(("kind", "ever"), [("shifted", 1), ("retrained", 5)])
def test_simulated_devices_at_rest_hold_only_a_model_that_changes_their_answer(
    compare_rows: CompareRows, kind: str, ever: int
) -> None:
    world = trained_world.World(1, "digits", kind, 5, at_rest=True)
    end = default_rollouts.simulate(world, compare_rows)
    assert (end.ever, end.was_held) == (ever, kind != trained_world.GOOD)


@pytest.mark.slow
def test_default_rollouts_meet_their_targets_in_the_simulation() -> None:
    """Fleets of 500 devices take most of the benchmark's time, so only the benchmark has them."""
    benchmark = subprocess.run(
        [sys.executable, ROOT / "benchmarks/default_rollouts.py", "--largest=20"], check=False
    )
    assert benchmark.returncode == 0
