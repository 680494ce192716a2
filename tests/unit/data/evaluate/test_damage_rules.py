"""The rules that decide damage, on metrics whose values and intervals are given."""

from __future__ import annotations

from typing import Any

import numpy as np
import pytest

from tests.unit.data.evaluate.evaluations import of
from tinymlaas.contract.levels import level_of
from tinymlaas.contract.models.evaluation import (
    Evaluation,
    Interval,
    Meaning,
    Metric,
    MetricLimit,
    MetricName,
    OutputMeaning,
    TaskName,
)
from tinymlaas.data.evaluate import limits
from tinymlaas.data.evaluate.truth import Truth, TruthKind

Span = tuple[float, float, float]
NO_LOSS = (0.0, 0.0, 0.0)


def interval(span: Span) -> Interval:
    return Interval(low=span[0], value=span[1], high=span[2])


def metric(name: str, loss: Span | None = NO_LOSS, *, truth: bool = True, **more: Any) -> Metric:
    """Return a metric of the output y; spans are low, value and high."""
    usual = {
        "output": "y",
        "samples": 1000,
        "module": interval((0.85, 0.9, 0.95)),
        "original": interval((0.9, 0.92, 0.95)) if truth else None,
        "loss": loss and interval(loss),
    }
    return Metric(name=MetricName(name), **usual | more)


def evaluation(*metrics: Metric, task: TaskName = TaskName.MULTI_CLASS, **more: Any) -> Evaluation:
    names = dict.fromkeys(each.output for each in metrics)
    outputs = (OutputMeaning(output=each, meaning=Meaning.LOGITS, task=task) for each in names)
    fields = {"samples": 1000, "labelled": True, "outputs": tuple(outputs), "metrics": ()}
    return Evaluation(**fields | more).with_metrics(metrics)


@pytest.mark.parametrize(
    ("metrics", "ruled_out"),
    [
        ([metric("accuracy", (0, 0.01, 0.02))], True),
        ([metric("accuracy", (0, 0.01, 0.021))], False),
        ([metric("accuracy"), metric("recall", (0, 0, 0.21), part="a")], False),
        ([metric("accuracy", truth=False)], False),
        ([metric("accuracy", None)], False),
        ([metric("accuracy"), metric("error", output="z", truth=False)], False),
    ],
)
def test_damage_is_ruled_out_only_by_the_truth_and_the_whole_interval(metrics, ruled_out) -> None:
    assert limits.rules_out_damage(evaluation(*metrics)) == ruled_out


@pytest.mark.parametrize(
    ("name", "part", "truth", "most"),
    [
        ("accuracy", None, True, 0.02),
        ("disagreement", None, False, 0.1),
        ("recall", "a", True, 0.2),
        ("precision", "a", True, 0.2),
        ("f1", None, True, 0.03),
        ("f1", "a", True, 0.15),
        ("f1", None, False, 0.1),
        ("map", None, False, 0.12),
    ],
)
def test_a_loss_is_damage_once_its_whole_interval_is_above_the_default(name, part, truth, most):
    for low, damaged in ((most, False), (most + 0.001, True)):
        found = evaluation(metric(name, (low, 1.5 * most, 1), part=part, truth=truth))
        assert bool(limits.check_default_limits(found).broken) == damaged


@pytest.mark.parametrize(
    ("loss", "samples", "damaged"), [(0.04, 1000, False), (0.05, 600, True), (0.05, 599, False)]
)
def test_twice_the_default_on_thirty_samples_is_damage_without_proof(loss, samples, damaged):
    found = evaluation(metric("accuracy", (0, loss, 1), samples=samples))
    assert bool(limits.check_default_limits(found).broken) == damaged


def noisy(noise: Span) -> Evaluation:
    facts = {"noise": interval(noise), "range": 1.0, "largest": 0.5}
    return evaluation(metric("error", truth=False, **facts))


@pytest.mark.parametrize(
    ("max_loss", "most"), [(None, 0.25), (0.01, 0.5), (0.1, 0.6)], ids=["default", "low", "high"]
)
def test_noise_in_a_value_is_damage_above_a_share_of_its_deviation(max_loss, most) -> None:
    for low, damaged in ((most, False), (most + 0.001, True)):
        found = noisy((low, 1.5 * most, 9))
        judged = (
            limits.check_part_losses(found, max_loss)
            if max_loss
            else limits.check_default_limits(found)
        )
        assert bool(judged.broken) == damaged


@pytest.mark.parametrize(
    ("name", "part", "max_loss", "most"),
    [
        ("recall", "a", 0.02, 0.1),
        ("recall", "a", 0.0, 0.05),
        ("auc", None, 0.02, 0.04),
        ("false-alarms", None, 0.02, 0.04),
    ],
)
def test_a_part_or_an_alarm_may_lose_a_multiple_of_max_loss(name, part, max_loss, most) -> None:
    for low, damaged in ((most - 0.001, False), (most + 0.001, True)):
        found = evaluation(metric(name, (low, 1.5 * most, 1), part=part))
        assert bool(limits.check_part_losses(found, max_loss).broken) == damaged


def test_the_mean_and_the_errors_of_values_are_left_to_the_overall_loss() -> None:
    lost = (0.5, 0.6, 0.7)
    found = evaluation(metric("accuracy", lost), metric("error", lost, part="0", truth=False))
    assert limits.check_part_losses(found, 0.01).broken == ()


@pytest.mark.parametrize(
    ("suspect", "level"),
    [
        (metric("accuracy", (0, 0.02, 0.1)), None),
        (metric("accuracy", (0, 0.04, 0.1), samples=50), "stops"),
        (metric("accuracy", (0, 0.04, 0.1), samples=25), "stops"),
        (metric("disagreement", (0, 0.125, 0.5), samples=8, truth=False), None),
        (metric("disagreement", (0, 0.125, 0.5), samples=16, truth=False), "stops"),
        (metric("recall", (0, 0.25, 1), part="a", samples=12), "stops"),
        (metric("recall", (0, 0.25, 1), part="a", samples=8), None),
        (metric("recall", (0, 0.2, 1), part="a"), None),
        (metric("precision", (0, 0.25, 1), part="a", samples=32), "stops"),
        (metric("precision", (0, 0.25, 1), part="a", samples=28), None),
        (metric("f1", (0.04, 0.08, 0.11), truth=False), "warns"),
        (metric("f1", (0.03, 0.08, 0.11), truth=False), None),
        (metric("f1", (0.04, 0.08, 0.1), truth=False), None),
    ],
)
def test_a_measured_loss_above_the_threshold_stops_unless_it_is_accepted(suspect, level) -> None:
    compared = evaluation(suspect)
    message = limits.describe_unproven_damage(compared)
    assert (message and level_of(message)) == level
    assert bool(limits.check_measured_losses(compared).broken) == (level == "stops")
    warnings = [message] if message else []
    for accept_loss in (False, True):
        findings = limits.check_by_default(
            compared, None, (), accept_loss=accept_loss, warnings=warnings
        )
        assert bool(findings.broken) == (level == "stops" and not accept_loss)
    accepted = limits.warnings_beside_verdict(warnings, allows_loss=True)
    assert [level_of(warning) for warning in accepted] == ["warns"] * len(warnings)


@pytest.mark.parametrize(("noise", "warned"), [(0.25, False), (0.26, True)])
def test_noise_that_is_measured_but_not_proven_counts(noise, warned) -> None:
    assert bool(limits.describe_unproven_damage(noisy((0, noise, 1)))) == warned


@pytest.mark.parametrize(
    ("name", "bound", "broken", "doubted"),
    [
        ("accuracy", 0.85, False, False),
        ("accuracy", 0.9, False, True),
        ("accuracy", 0.901, True, False),
        ("disagreement", 0.95, False, False),
        ("disagreement", 0.9, False, True),
        ("disagreement", 0.899, True, False),
    ],
)
def test_the_value_decides_a_users_limit_and_the_interval_doubts_it(name, bound, broken, doubted):
    limit = MetricLimit(name=MetricName(name), bound=bound)
    found = limits.check_user_limits(evaluation(metric(name)), [limit])
    assert (bool(found.broken), bool(found.doubts)) == (broken, doubted)


def test_the_overall_loss_is_that_of_the_worst_output_with_a_truth() -> None:
    worst = metric("accuracy", (0, 0.03, 0.04), output="z")
    others = metric("accuracy", (0, 0.01, 0.9)), metric("disagreement", (0, 0.5, 1), truth=False)
    assert limits.overall_loss(evaluation(*others, worst)) == worst


@pytest.mark.parametrize("wrong", [np.nan, np.inf, -np.inf])
def test_a_prediction_that_is_no_number_is_as_wrong_as_can_be(wrong: float) -> None:
    truth = np.linspace(-1, 1, 101)[:, None]
    module = np.where(np.arange(101)[:, None] == 50, wrong, truth)  # where the truth is 0
    found = of(truth, module, truth=Truth(TruthKind.VALUES, truth))
    (fit,) = (each for each in found.all_metrics if (each.name, each.part) == ("r2", None))
    assert fit.original.value == 1
    assert fit.module.value <= 0


def test_a_warning_names_the_worst_mean_before_any_class() -> None:
    means = metric("accuracy", (0, 0.03, 1)), metric("disagreement", (0, 0.3, 1), truth=False)
    part = metric("recall", (0, 0.9, 1), part="a")
    alone = limits.describe_unproven_damage(evaluation(means[1]))
    assert limits.describe_unproven_damage(evaluation(*means, part)) == alone
    assert limits.describe_unproven_damage(evaluation(means[1], labelled=False)) != alone


def test_among_many_classes_one_must_lose_more_samples_to_be_suspect() -> None:
    part = metric("recall", (0, 0.25, 1), part="a", samples=12)
    assert limits.describe_unproven_damage(evaluation(part, omitted=40)) is None


def test_accepting_the_loss_lifts_the_default_limits_but_not_the_users() -> None:
    lost = evaluation(metric("accuracy", (0.1, 0.2, 0.3)))
    met, missed = ([MetricLimit(name=MetricName.ACCURACY, bound=n)] for n in (0.5, 0.99))
    (reason,) = limits.check_by_default(lost, lost, met).broken
    assert reason.startswith("quantising has damaged the model")
    assert limits.check_by_default(lost, lost, met, accept_loss=True).broken == ()
    assert limits.check_by_default(None, lost, met).broken == ()
    assert len(limits.check_by_default(lost, lost, missed, accept_loss=True).broken) == 1
    assert "not measured" in limits.check_by_default(None, None, met).broken[0]


def test_a_limit_on_false_alarms_is_judged_at_the_headers_threshold_if_there_is_one() -> None:
    limit = [MetricLimit(name=MetricName.FALSE_ALARMS, bound=0.1)]
    fitted = metric("false-alarms", threshold=1.0)
    shipped = metric("false-alarms", None, module=interval((0, 0.01, 0.02)), threshold=2.0)
    assert limits.check_user_limits(evaluation(fitted, shipped), limit).broken == ()
    assert "must be at most" in limits.check_user_limits(evaluation(fitted), limit).broken[0]


def test_a_class_is_found_by_its_name_before_another_by_its_number() -> None:
    named = metric("recall", part="1", number=0)
    numbered = metric("recall", part="2", number=1, module=interval((0, 0.1, 0.2)))
    limit = MetricLimit(name=MetricName.RECALL, part="1", bound=0.5)
    assert limits.check_user_limits(evaluation(named, numbered), [limit]).broken == ()


def test_only_the_metric_of_an_outputs_task_is_a_main_one() -> None:
    own, others = metric("f1"), (metric("f1", part="a"), metric("iou"))
    assert limits.main_metrics(evaluation(own, *others, task=TaskName.MULTI_LABEL)) == [own]


@pytest.mark.parametrize(
    ("samples", "loss", "doubted"),
    [
        (19, (0, 0, 0.36), True),
        (20, (0, 0, 0.36), False),
        (19, (0, 0, 0.34), False),
        (100, (0, 0.21, 0.36), True),
        (100, (0, 0.2, 0.36), False),
        (100, (0.21, 0.3, 0.36), False),
    ],
)
def test_a_wide_interval_is_a_doubt_for_a_class_that_is_rare_or_looks_lost(samples, loss, doubted):
    others = (metric("recall", part=name, samples=100) for name in "bc")
    found = evaluation(metric("recall", loss, part="a", samples=samples), *others)
    assert bool(limits.check_default_limits(found).doubts) == doubted


def test_without_a_truth_the_overall_loss_includes_the_errors_of_an_unclear_output() -> None:
    own, error = (metric(n, (0, v, 1), truth=False) for n, v in (("f1", 0.01), ("error", 0.2)))
    found = evaluation(own, error, task=TaskName.MULTI_LABEL)
    unclear = (found.outputs[0].model_copy(update={"unclear": True}),)
    assert limits.overall_loss(found) == own
    assert limits.overall_loss(found.model_copy(update={"outputs": unclear})) == error


def test_the_worst_loss_comes_first_and_a_metric_without_an_original_has_none() -> None:
    parts = [metric("recall", (low, 0.6, 1 - low / 2), part=str(low)) for low in (0.3, 0.5)]
    found = evaluation(*parts, metric("accuracy", None, truth=False))
    first, second = limits.check_default_limits(found).broken
    assert ("0.5" in first, "0.3" in second) == (True, True)
    assert limits.describe_unproven_damage(evaluation(found.metrics[2])) is None
