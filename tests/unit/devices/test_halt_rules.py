"""Which findings halt a rollout, which of them roll it back, and how chance is kept small."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from tinymlaas.contract.fleets.field import LIMITS, Counters, Signal, Watch
from tinymlaas.contract.fleets.rollout_status import Gates, Step
from tinymlaas.devices.control_group import Regression
from tinymlaas.devices.differences import ModuleDifference
from tinymlaas.devices.events import EventVerdict
from tinymlaas.devices.judgement import RolloutEvaluator, _choose_finding, _start_counters

ANSWERS = {Signal.CLASSES, Signal.RATES, Signal.VALUES}
MEANT = ANSWERS | {Signal.CONFIDENCE}
NO_EVENTS = EventVerdict()


def evaluator(failed: int = 0, watch: Watch | None = None, **plan: Any) -> RolloutEvaluator:
    """Return the judge of a rollout in two groups, of which 100 devices have started."""
    flags = dict.fromkeys(("change_interface", "change_answers", "accept_worse", "returns_to"), "")
    usual = {"groups": (10, 100), "worse": {}, "min_failed": 1, "stop_at": 0.02}
    members = SimpleNamespace(
        order=SimpleNamespace(**usual | flags | plan),
        at={Step.FAILED: {*range(failed), "excluded"}},
        roster=SimpleNamespace(excluded={"excluded"}),
        count_changed_since=lambda names, _: len(names),
        num_started=lambda: 100,
    )
    return RolloutEvaluator(members, SimpleNamespace(field=(), watch=watch, detail=None))


@pytest.mark.parametrize(
    ("failed", "min_failed", "halts"), [(2, 1, False), (3, 1, True), (3, 3, True), (3, 4, False)]
)
def test_failed_updates_halt_above_their_share_and_from_their_number(failed, min_failed, halts):
    assert bool(evaluator(failed, min_failed=min_failed).check_failed_updates(Gates())) == halts


def test_each_look_spends_less_of_the_risk_and_needs_twice_the_evidence() -> None:
    judge = evaluator()
    levels = [judge._next_significance_level(size) for size in (100, 200, 201, 403)]
    assert levels == pytest.approx([0.005 / 2, 0, 0.005 / 6, 0.005 / 12])


@pytest.mark.parametrize(("size", "looks"), [(125, False), (126, True)])
def test_a_gate_looks_again_after_a_quarter_more(size: int, looks: bool) -> None:
    judge = evaluator(watch=Watch(at_gate=True, size=100))
    assert bool(judge._next_significance_level(size)) == looks


@pytest.mark.parametrize(
    ("signal", "excess", "p", "size", "proven", "suspected"),
    [
        (Signal.RESETS, 0.3, 3.1e-4, 1, True, True),
        (Signal.RESETS, 0.3, 3.2e-4, 1, False, True),
        (Signal.RESETS, 0.3, 0.5, 1, False, False),
        (Signal.RESETS, 0.2, 0.0, 1, False, False),
        (Signal.RESETS, 0.3, 0.0, 0, False, True),
        (Signal.CRASHES, 0.3, 1e-9, 0, True, True),
        (Signal.CRASHES, 0.3, 2e-9, 0, False, True),
        (Signal.CRASHES, 0.3, 3.1e-4, 1, True, True),
    ],
)
def test_a_regression_is_proven_beyond_its_limit_at_its_share_of_a_look(
    signal, excess, p, size, proven, suspected
) -> None:
    """The first look has 0.0025 for eight signals; with a size of 0 there is no look."""
    found = evaluator()._test_regressions([Regression(signal, excess, p, "")], LIMITS, size)
    assert [*map(bool, found)] == [proven, suspected]


@pytest.mark.parametrize(
    ("plan", "waived", "off"),
    [
        ({}, (), set()),
        ({}, (Signal.TIME,), {Signal.TIME}),
        ({}, (Signal.CLASSES,), ANSWERS),
        ({"change_answers": True}, (), MEANT),
        ({"change_interface": True}, (), MEANT),
        ({"accept_worse": True}, (), MEANT),
        ({"returns_to": "r1"}, (), MEANT),
        ({"change_answers": True, "worse": {Signal.RATES: 0.9}}, (), MEANT - {Signal.RATES}),
        ({"worse": {Signal.CLASSES: 0.9}}, (), {Signal.RATES}),
        ({"worse": {Signal.CLASSES: 0.9, Signal.RATES: 0.9}}, (), set()),
        ({"worse": {Signal.ERRORS: None}}, (), {Signal.ERRORS}),
    ],
)
def test_a_plan_and_its_owner_switch_only_these_signals_off(plan, waived, off) -> None:
    limits = evaluator(**plan)._active_signal_limits(Gates(waived=waived))
    wanted = LIMITS | plan.get("worse", {})
    assert limits == {signal: limit for signal, limit in wanted.items() if signal not in off}


@pytest.mark.parametrize(
    ("controlled", "controls", "finished", "off"),
    [
        (False, 0, False, set()),
        (True, 3, False, set()),
        (True, 0, False, {Signal.RESETS, Signal.RATES}),
        (False, 3, True, set(Signal) - {Signal.ERRORS, Signal.CRASHES}),
    ],
)
def test_what_the_world_changes_is_judged_only_beside_a_control(
    controlled, controls, finished, off
):
    judge, comparison = evaluator(watch=Watch(controlled=controlled)), SimpleNamespace()
    comparison.controls = controls
    limits = judge._limits_for_counters(LIMITS, Gates(finished=finished), comparison)
    assert LIMITS.keys() - limits.keys() == off


def choose(counted=None, answered=None, events=NO_EVENTS, *, finished=False, has_labels=False):
    """Return whether the finding rolls back, its signal, and whether answers only differ."""
    found = _choose_finding(
        counted and Regression(counted, 1, 0, "words"),
        answered and SimpleNamespace(difference=answered),
        events,
        finished=finished,
        has_labels=has_labels,
    )
    return found and (found.certain, found.signal, found.differ)


@pytest.mark.parametrize("signal", sorted(set(Signal) - ANSWERS))
def test_of_the_counters_only_errors_and_crashes_roll_back(signal: Signal) -> None:
    assert choose(signal) == (signal in (Signal.ERRORS, Signal.CRASHES), signal, False)


@pytest.mark.parametrize(
    ("events", "has_labels", "certain"),
    [
        (NO_EVENTS, True, False),
        (EventVerdict(confirmed=frozenset({1})), False, True),
        (EventVerdict(looks_dead=True), False, False),
        (EventVerdict(looks_dead=True), True, True),
    ],
)
def test_other_counts_of_classes_roll_back_only_with_a_second_sign(events, has_labels, certain):
    found = choose(Signal.RATES, events=events, has_labels=has_labels)
    assert found == (certain, Signal.CLASSES, True)


def test_a_proven_difference_on_the_same_inputs_rolls_back() -> None:
    moved = ModuleDifference(Signal.VALUES, "words", proven=True)
    assert choose(Signal.TIME, moved) == (True, Signal.CLASSES, True)
    assert choose(answered=moved._replace(defect=True)) == (True, Signal.CLASSES, False)
    assert choose(answered=moved._replace(signal=Signal.ERRORS))[1] is Signal.ERRORS
    assert choose(answered=moved._replace(proven=False)) is None


def test_events_that_the_world_may_have_changed_count_only_after_the_last_group() -> None:
    fewer = ModuleDifference(Signal.RATES, "words", proven=True)
    unsure = EventVerdict(difference=fewer, certain=False)
    assert choose(events=unsure) is None
    assert choose(events=unsure, finished=True) == (False, Signal.CLASSES, True)
    assert choose(events=EventVerdict(difference=fewer)) == (True, Signal.CLASSES, True)


def test_a_period_starts_only_from_counters_of_the_same_version() -> None:
    device = SimpleNamespace(mark=Counters(version=1, inferences=5))
    assert _start_counters(device, Counters(version=1)) == device.mark
    assert _start_counters(device, Counters(version=2)) is None
    assert _start_counters(device, None) is None


@pytest.mark.parametrize(
    ("suspects", "scarce", "soak", "last", "waits"),
    [
        (True, False, 0, True, True),
        (False, True, 60, False, True),
        (False, True, 60, True, False),
        (False, True, 0, False, False),
        (False, False, 60, False, False),
    ],
)
def test_scarce_data_holds_a_gate_only_where_waiting_protects(suspects, scarce, soak, last, waits):
    judge = evaluator(soak=soak)
    judge._suspects, judge._may_improve = suspects, scarce
    assert judge.why_wait(last=last) == ""
    judge.evidence = SimpleNamespace(why="a doubt")
    assert judge.why_wait(last=last) == "a doubt" * waits


@pytest.mark.parametrize(("worse", "judged"), [({}, False), ({Signal.CONFIDENCE: 0.1}, True)])
def test_labels_replace_confidence_unless_the_plan_limits_it(worse, judged: bool) -> None:
    judge = evaluator(worse=worse, change_answers=True)
    judge._expected = SimpleNamespace()
    limits = judge._active_signal_limits(Gates())
    assert (Signal.CONFIDENCE in limits, limits.keys() >= ANSWERS) == (judged, True)
