"""Each signal's difference between updated devices and their control, on counts that are known."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import numpy as np
import pytest

from tinymlaas.contract.fleets.field import Counters, Signal
from tinymlaas.contract.models.evaluation import Meaning
from tinymlaas.devices.control_group import ControlGroupComparison, Regression, Snapshots

HOUR = 3600.0
Counts = dict[str, Any]


def device(then: Counts | None, now: Counts) -> Snapshots:
    """Unless stated, a device runs 1,000 inferences in an hour with each module."""
    usual = {"inferences": 1000, "meaning": Meaning.PROBABILITIES, "since": 1.0, "until": 1 + HOUR}
    return Snapshots(then and Counters(**usual | then), None, Counters(**usual | now))


def devices(field: str, then: Any, now: Any, count: int = 6) -> list[Snapshots]:
    return [device({field: then}, {field: now})] * count


def compare(
    signal: Signal,
    updated: Sequence[Snapshots],
    controls: Sequence[Snapshots] = (),
    limit: float = 0.1,
    min_failed: int = 1,
) -> Regression | None:
    found = ControlGroupComparison(updated, controls).differences({signal: limit}, min_failed)
    return next(found, None)


@pytest.mark.parametrize(("controls", "excess"), [(0, 0.08), (2, 0.08), (3, 0.05)])
def test_errors_count_as_far_as_they_rise_more_than_in_a_control_of_three(controls, excess) -> None:
    found = compare(Signal.ERRORS, devices("errors", 20, 100), devices("errors", 10, 40, controls))
    assert found.excess == pytest.approx(excess)
    assert found.words == "10.0% of inferences fail, compared with 2.0% before"
    assert found.is_significant(0.01)


def test_errors_that_the_control_has_too_are_no_difference() -> None:
    both = [device({"errors": 0}, {"errors": count}) for count in (90, 100, 110)]
    found = compare(Signal.ERRORS, both, both)
    assert (found.excess, found.is_suspicious) == (pytest.approx(0), False)


@pytest.mark.parametrize(
    ("errors", "min_failed", "counted"),
    [((2, 0), 1, False), ((3, 0), 1, True), ((9, 0), 2, False), ((2, 1), 2, True)],
)
def test_errors_count_from_three_on_enough_devices(errors, min_failed, counted) -> None:
    updated = [device({"errors": 0}, {"errors": each}) for each in errors]
    found = compare(Signal.ERRORS, updated, min_failed=min_failed)
    assert (found.excess > 0, found.p < 1) == (counted, counted)


@pytest.mark.parametrize(("others", "blamed"), [(3, True), (4, False)])
def test_one_failing_device_among_five_does_not_show_a_fault_of_the_module(others, blamed) -> None:
    updated = devices("errors", 0, 500, 1) + devices("errors", 0, 0, others)
    assert compare(Signal.ERRORS, updated).is_significant(0.05) == blamed


def test_a_first_module_is_blamed_for_all_of_its_errors() -> None:
    found = compare(Signal.ERRORS, [device(None, {"errors": 3})])
    assert (found.excess, found.p) == (pytest.approx(0.003), 0)


def test_only_the_counts_since_the_start_of_the_period_are_compared() -> None:
    start = Counters(inferences=1000, errors=500, until=HOUR)
    latest = Counters(inferences=1400, errors=540, until=2 * HOUR)
    found = compare(Signal.ERRORS, [Snapshots(Counters(inferences=1000), start, latest)])
    assert found.excess == pytest.approx(0.1)


def test_controls_that_have_counted_nothing_are_left_out() -> None:
    idle = Snapshots(*[Counters(inferences=1000)] * 3)
    assert ControlGroupComparison([], [idle, *devices("errors", 0, 0, 3)]).controls == 3
    assert ControlGroupComparison([], [idle, *devices("errors", 0, 0, 2)]).controls == 0


@pytest.mark.parametrize(
    ("then", "now", "crashing"),
    [
        ({"crashes": 2}, {"crashes": 4}, False),
        ({"crashes": 2}, {"crashes": 5}, True),
        ({"crashes": 2}, {"crashes": 8, "until": 1 + 2 * HOUR}, False),
        ({"crashes": 2}, {"crashes": 3, "until": 1 + HOUR / 2}, True),
        ({"crashes": 2, "since": 0}, {"crashes": 4, "until": 1 + HOUR / 2}, False),
        ({"crashes": 2, "since": 0}, {"crashes": 5}, True),
        ({"crashes": 2}, {"crashes": 5, "since": 0}, True),
    ],
)
def test_a_device_crashes_if_it_does_more_than_twice_as_often_as_before(then, now, crashing):
    assert compare(Signal.CRASHES, [device(then, now)]).excess == crashing


@pytest.mark.parametrize(
    ("then", "now", "resetting"),
    [
        ({"resets": 0}, {"resets": 4}, False),
        ({"resets": 0}, {"resets": 5}, True),
        ({"resets": 9}, {"resets": 42, "until": 1 + 2 * HOUR}, False),
        ({"resets": 9}, {"resets": 43, "until": 1 + 2 * HOUR}, True),
    ],
)
def test_a_device_resets_more_often_at_three_beyond_twice_its_rate(then, now, resetting) -> None:
    assert compare(Signal.RESETS, [device(then, now)]).excess == resetting


@pytest.mark.parametrize(
    ("then", "now"), [({"resets": 255}, {}), ({"since": 0}, {}), ({"resets": 0}, {"since": 0})]
)
def test_resets_are_not_compared_with_a_full_counter_or_an_unknown_time(then, now) -> None:
    assert compare(Signal.RESETS, [device(then, now | {"resets": 99})]) is None


@pytest.mark.parametrize("signal", [Signal.CRASHES, Signal.RESETS])
def test_the_share_of_devices_that_fail_in_the_control_is_subtracted(signal: Signal) -> None:
    field = signal.name.lower()
    controls = devices(field, 0, 9, 2) + devices(field, 0, 0, 6)
    found = compare(signal, devices(field, 0, 9, 8), controls)
    assert (found.excess, found.is_suspicious) == (0.75, True)
    assert not compare(signal, controls, controls).is_suspicious


@pytest.mark.parametrize(
    ("then", "now", "slower"), [(4000, 5000, 0.25), (100, 1099, 0), (5000, 2000, 0)]
)
def test_an_inference_is_slower_from_one_more_millisecond(then, now, slower) -> None:
    found = compare(Signal.TIME, devices("mean_us", then, now), devices("mean_us", 10, 90_000))
    assert (found.excess, found.p) == (slower, 0)


@pytest.mark.parametrize(
    ("then", "now", "compared"),
    [
        ({"inferences": 10}, {"inferences": 10}, True),
        ({"inferences": 9}, {}, False),
        ({}, {"inferences": 9}, False),
        ({"mean_us": 0}, {}, False),
        ({}, {"mean_us": 0}, False),
    ],
)
def test_times_need_a_clock_and_ten_inferences_of_each_module(then, now, compared) -> None:
    updated = device({"mean_us": 1000} | then, {"mean_us": 9000} | now)
    assert (compare(Signal.TIME, [updated]) is not None) == compared


@pytest.mark.parametrize(
    ("now", "controls", "excess"), [(500, 3, 0.3), (500, 0, 0.4), (190, 0, 0), (0, 3, -0.2)]
)
def test_saturation_is_compared_with_the_control_or_else_the_limit(now, controls, excess) -> None:
    control = devices("saturated", 0, 100, controls)
    found = compare(Signal.SATURATED, devices("saturated", 100, now), control)
    assert (found.excess, found.is_suspicious) == (pytest.approx(excess), excess > 0)


@pytest.mark.parametrize(("then", "now"), [(50, 50), (49, 50), (50, 49)])
def test_saturation_needs_fifty_inferences_of_each_module(then: int, now: int) -> None:
    found = compare(Signal.SATURATED, [device({"inferences": then}, {"inferences": now})])
    assert (found is not None) == (then == now)


def test_only_a_fall_of_confidence_counts() -> None:
    sure, unsure = (0, 0, 0, 0, 0, 0, 0, 1000), (0, 0, 0, 1000)
    found = compare(Signal.CONFIDENCE, devices("confidence", sure, unsure))
    assert (found.excess, found.words) == (
        0.5,
        "the mean confidence is 44%, compared with 94% before",
    )
    assert compare(Signal.CONFIDENCE, devices("confidence", unsure, sure)).excess == 0


@pytest.mark.parametrize("signal", [Signal.CLASSES, Signal.RATES, Signal.CONFIDENCE])
@pytest.mark.parametrize("side", [0, 1])
def test_histograms_of_a_model_of_values_mean_nothing(signal: Signal, side: int) -> None:
    both = [{"classes": each, "confidence": each} for each in ((0, 1000), (1000, 0))]
    assert compare(signal, [device(*both)]).excess > 0
    both[side]["meaning"] = Meaning.VALUES
    assert compare(signal, [device(*both)]) is None


def test_moved_classes_count_less_their_sampling_noise() -> None:
    noise = 2 * np.sqrt(0.25 * (1 / 1000 + 1 / 1000) / (2 * np.pi))
    updated = devices("classes", (600, 400), (400, 600))
    alone = compare(Signal.CLASSES, updated, limit=0.05)
    assert alone.excess == pytest.approx(0.2 - noise)
    assert compare(Signal.CLASSES, updated).excess == 0  # without a control the limit is doubled
    controls = devices("classes", (525, 475), (475, 525))
    assert compare(Signal.CLASSES, updated, controls).excess == pytest.approx(0.15)


def test_a_class_that_rises_at_some_sites_and_falls_at_others_has_changed() -> None:
    updated = devices("classes", (901, 99), (601, 399)) + devices("classes", (601, 399), (901, 99))
    for controls in ([], devices("classes", (901, 99), (901, 99))):
        found = compare(Signal.RATES, updated, controls, limit=0.4)
        assert found.excess == pytest.approx(0.75)
        assert "class 1 has changed by a factor of 4.0" in found.words
        assert found.is_significant(0.01)


def test_a_change_of_the_world_is_no_change_of_a_rate() -> None:
    both = devices("classes", (901, 99), (601, 399))
    assert compare(Signal.RATES, both, both).excess == 0


def test_the_sites_own_changes_of_a_rate_are_subtracted_in_squares() -> None:
    controls = [device({"classes": (901, 99)}, {"classes": (1000 - n, n)}) for n in (49, 199)] * 2
    found = compare(Signal.RATES, devices("classes", (901, 99), (601, 399)), controls, limit=0.5)
    assert found.excess == pytest.approx(1 - np.exp(-np.log(2) * np.sqrt(3)))


@pytest.mark.parametrize(
    ("count", "limit", "counts"), [(2, 0.6, False), (2, 0.4, True), (3, 0.6, True)]
)
def test_one_or_two_sites_must_change_a_rate_twice_as_much(count, limit, counts) -> None:
    updated = devices("classes", (901, 99), (601, 399), count)
    found = compare(Signal.RATES, updated, devices("classes", (901, 99), (901, 99)), limit)
    assert (found.excess > limit) == counts


@pytest.mark.parametrize(("events", "judged"), [(7, False), (8, True)])
def test_a_class_is_missed_only_where_eight_of_it_were_due(events: int, judged: bool) -> None:
    found = compare(Signal.RATES, devices("classes", (1024 - events, events), (1024, 0), 1))
    assert (found.excess > 0.5) == judged


@pytest.mark.parametrize(
    ("then", "now", "reason"),
    [
        ((50, 0), (49, 0), "its devices have run 49 of 50 inferences"),
        ((49, 0), (50, 0), "the former module ran only 49 inferences on the same devices"),
        ((50, 0), (50, 0), ""),
        ((980, 20), (550, 0), "class 1 is too rare to judge in 550 inferences"),
        ((980, 20), (600, 0), ""),
        ((980, 20), (100, 12), ""),
        ((989, 11), (100, 0), ""),
        ((988, 12), (100, 0), "class 1 is too rare to judge in 100 inferences"),
        ((600, 300, 100), (100, 0), ""),
        ((600, 290, 110), (100, 0), "class 2 is too rare to judge in 100 inferences"),
    ],
)
def test_a_verdict_waits_until_the_rarer_classes_are_due(then, now, reason) -> None:
    counts = ({"classes": each, "inferences": sum(each)} for each in (then, now))
    comparison = ControlGroupComparison([device(*counts)], [])
    assert comparison.insufficient_data_reason({Signal.RATES: 0.5}) == reason
    assert "rare" not in comparison.insufficient_data_reason({Signal.CLASSES: 0.5})


@pytest.mark.parametrize(
    ("p", "level", "significant"),
    [(0.01, 0.01, True), (0.011, 0.01, False), (None, 0.5, False), (0.0, 0.0, False)],
)
def test_significance_needs_a_test_and_a_level(p, level, significant) -> None:
    assert Regression(Signal.ERRORS, 1, p, "").is_significant(level) == significant


@pytest.mark.parametrize(
    ("new", "control", "confirmed"),
    [([3, 4, 5], [0, 1, 2], True), ([2, 4, 5], [0, 1, 2], False), (range(8, 20), range(10), True)],
)
def test_a_permutation_test_confirms_scores_that_overlap(new, control, confirmed) -> None:
    scores = np.array(new, float), np.array(control, float)
    assert Regression(Signal.RATES, 1, 0.0, "", scores).is_significant(0.01) == confirmed


@pytest.mark.parametrize(
    ("signal", "limit"), [(Signal.CRASHES, 0.02), (Signal.RESETS, 0.02), (Signal.ERRORS, 0.1)]
)
def test_suspicion_needs_more_of_crashes_and_resets(signal: Signal, limit: float) -> None:
    suspicious = [Regression(signal, 1, p, "").is_suspicious for p in (None, 0.9 * limit, limit)]
    assert suspicious == [True, True, False]


MOVED = device(*({"classes": n, "confidence": n} for n in ((100, 900), (900, 100))))
OF_ANSWERS = (Signal.CLASSES, Signal.RATES, Signal.CONFIDENCE)


@pytest.mark.parametrize(
    ("change", "compared"),
    [
        ({}, {*OF_ANSWERS}),
        ({"paired": True}, {Signal.CONFIDENCE}),
        ({"with_answers": False}, set()),
    ],
)
def test_counted_answers_are_left_out_where_better_evidence_exists(change, compared) -> None:
    updated = [MOVED._replace(**change)]
    assert {signal for signal in OF_ANSWERS if compare(signal, updated)} == compared


def test_of_devices_that_run_both_modules_only_unsettled_classes_are_counted() -> None:
    rare = device({"classes": (960, 20, 20)}, {"classes": (100, 0, 0), "inferences": 100})
    updated, limits = [rare._replace(paired=True)], {Signal.RATES: 0.5}
    assert ControlGroupComparison(updated, []).insufficient_data_reason(limits) == ""
    waiting = ControlGroupComparison(updated, [MOVED] * 3, unsettled={2})
    assert waiting.insufficient_data_reason(limits).startswith("class 2 is too rare")
    comparison = ControlGroupComparison([MOVED._replace(paired=True)], [], unsettled={1})
    assert "class 1 has changed" in next(comparison.differences(limits, 1)).words


def test_the_former_classes_of_other_devices_do_not_end_the_wait() -> None:
    new = device({"classes": (10, 0)}, {"classes": (1000, 0)})
    others = [MOVED._replace(with_answers=False), MOVED._replace(past=None)]
    comparison = ControlGroupComparison([new, *others], [MOVED] * 3)
    assert comparison.has_past
    assert "only 10 inferences" in comparison.insufficient_data_reason({Signal.CLASSES: 0.5})
    assert comparison.insufficient_data_reason({Signal.ERRORS: 0.5}) == ""


@pytest.mark.parametrize(
    ("then", "now", "single"), [(11, 11, True), (12, 0, False), (0, 12, False)]
)
def test_fewer_than_twelve_other_answers_leave_a_single_class(then, now, single) -> None:
    updated = [device({"classes": (then, 900)}, {"classes": (now, 1000)})]
    others = [MOVED._replace(with_answers=False), MOVED._replace(past=None)]
    assert ControlGroupComparison(updated + others, [MOVED] * 3).predicts_single_class() == single


def test_evidence_grows_with_updated_devices_their_inferences_and_their_resets() -> None:
    assert ControlGroupComparison(devices("resets", 0, 7, 2), [MOVED] * 3).size == 2 + 2000 + 14


@pytest.mark.parametrize("signal", [Signal.ERRORS, Signal.SATURATED])
def test_idle_devices_neither_dilute_a_difference_nor_make_a_control(signal: Signal) -> None:
    field, idle = signal.name.lower(), device({"resets": 0}, {"inferences": 0})
    updated = [*devices(field, 0, 500), idle]
    found = compare(signal, updated, [*devices(field, 0, 500, 2), idle])
    assert (found.excess, found.is_significant(0.01)) == (0.5, True)
    assert compare(signal, [idle]) is None


def test_the_chance_of_errors_is_judged_by_the_past_and_the_control_together() -> None:
    """Six errors in all fall into 1,000 of 8,000 inferences; the updated device has each one."""
    found = compare(Signal.ERRORS, devices("errors", 0, 6, 1), devices("errors", 0, 0, 3))
    assert found.p == pytest.approx((1 / 8) ** 6)


@pytest.mark.parametrize(("min_failed", "excess"), [(2, 1), (3, 0)])
def test_crashes_count_on_enough_devices(min_failed: int, excess: int) -> None:
    found = compare(Signal.CRASHES, devices("crashes", 0, 9, 2), min_failed=min_failed)
    assert found.excess == excess


def test_a_device_without_a_former_module_has_no_time_to_compare() -> None:
    assert compare(Signal.TIME, [device(None, {"mean_us": 9000})]) is None
