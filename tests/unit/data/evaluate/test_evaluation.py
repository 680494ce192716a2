"""The evaluation against scikit-learn's metrics, and its intervals against simulated truth."""

import numpy as np
import pytest
from sklearn import metrics as sklearn

from tests.unit.data.evaluate.evaluations import metric, of, softmax
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.models.evaluation import Evaluation, Meaning, MetricLimit, MetricName
from tinymlaas.data.evaluate import intervals, limits, text
from tinymlaas.data.evaluate.evaluation import evaluate
from tinymlaas.data.evaluate.meanings import Context, infer_meanings


@pytest.fixture
def rng():
    return np.random.default_rng(0)


def detections(rng):
    scores = np.where(rng.random((50, 1, 3, 200)) < 0.002, 0.8, 0.001)
    return np.concatenate([320 * rng.random((50, 1, 4, 200)), scores], axis=2)


OUTPUTS = {
    "softmax": (Meaning.PROBABILITIES, lambda r: softmax(r.normal(size=(99, 1, 5)))),
    "segmentation": (Meaning.PROBABILITIES, lambda r: softmax(r.normal(size=(9, 1, 3, 4, 4)), 2)),
    "logits": (Meaning.LOGITS, lambda r: r.normal(size=(99, 1, 10))),
    "class": (Meaning.CLASS, lambda r: r.integers(4, size=(99, 1))),
    "sigmoid": (Meaning.SCORE, lambda r: r.random((99, 1, 1))),
    "tags": (Meaning.SCORE, lambda r: r.random((99, 1, 6))),
    "weather": (Meaning.VALUES, lambda r: r.normal([1013, 15, 0.5], [9, 6, 0.1], (99, 3))),
    "one value": (Meaning.VALUES, lambda r: r.normal(size=(99, 1))),
    "detector": (Meaning.BOXES, detections),
    "transposed detector": (Meaning.BOXES, lambda r: detections(r).swapaxes(2, 3)),
}


@pytest.mark.parametrize("name", OUTPUTS)
def test_output_meaning_is_inferred_and_identical_outputs_show_no_damage(name, rng):
    meaning, draw = OUTPUTS[name]
    values = draw(rng)
    evaluation = of(values, values)
    assert evaluation.outputs[0].meaning is meaning
    assert limits.overall_loss(evaluation).loss.value == 0
    assert limits.check_default_limits(evaluation).broken == ()
    assert Evaluation.model_validate_json(evaluation.model_dump_json()) == evaluation


@pytest.mark.parametrize("name", OUTPUTS)
@pytest.mark.parametrize("constant", [0.0, np.nan])
def test_module_with_constant_output_counts_as_damaged(name, constant, rng):
    values = OUTPUTS[name][1](rng)
    evaluation = of(values, np.full(values.shape, constant))
    assert limits.check_default_limits(evaluation).broken
    assert Evaluation.model_validate_json(evaluation.model_dump_json()) == evaluation


def test_stated_output_meaning_wins_and_a_wrong_one_is_explained(rng):
    logits = rng.normal(size=(99, 4))
    stated = of(logits, logits, stated={"*": Meaning.VALUES})
    assert {each.name for each in stated.metrics} == {MetricName.ERROR}
    assert text.describe_assumed_meanings(stated) is None
    assert "'y' may be logits or values" in text.describe_assumed_meanings(of(logits, logits))
    with pytest.raises(UsageError, match="no output 'z'; it has 'y'"):
        infer_meanings([logits], Context(["y"], {"z": Meaning.VALUES}))
    with pytest.raises(UsageError, match="as many elements as the first input"):
        infer_meanings([logits], Context(["y"], {"y": Meaning.RECONSTRUCTION}))


def test_class_metrics_match_scikit_learn(rng):
    labels, names = rng.choice(3, 900, p=[0.7, 0.25, 0.05]), ["idle", "walk", "fall"]
    original = 2 * np.eye(3)[labels] + rng.normal(size=(900, 3))
    module = original + rng.normal(size=(900, 3))
    evaluation = of(original, module, labels=labels, classes=names)
    for side, scores in (("original", original), ("module", module)):
        accuracy = getattr(metric(evaluation, "accuracy"), side).value
        assert accuracy == pytest.approx(sklearn.accuracy_score(labels, scores.argmax(1)))
        for name in ("recall", "precision"):
            wanted = getattr(sklearn, f"{name}_score")(labels, scores.argmax(1), average=None)
            got = [getattr(metric(evaluation, name, part), side).value for part in names]
            assert got == pytest.approx(wanted)
    alone = of(None, module, labels=labels, classes=names)
    assert [each.module for each in alone.metrics] == [each.module for each in evaluation.metrics]
    assert limits.overall_loss(alone) is None


def test_lost_rare_class_breaks_a_limit_that_the_mean_meets():
    labels = np.repeat([0, 1], [4970, 30])
    evaluation = of(np.eye(2)[labels], np.eye(2)[0 * labels], labels=labels, classes=["ok", "bad"])
    assert limits.overall_loss(evaluation).loss.value == pytest.approx(0.006)
    wanted = ("the recall of class 'bad' falls from 100% to 0% on 30 samples",)
    assert (
        limits.check_part_losses(evaluation, 0.01).broken
        == limits.check_default_limits(evaluation).broken
        == wanted
    )


@pytest.mark.parametrize(("rare", "doubted"), [(0, True), (3, True), (100, False)])
def test_too_few_samples_of_a_class_are_inconclusive(rare, doubted):
    labels = np.repeat([0, 1], [500, rare])
    judged = limits.check_part_losses(of(np.eye(2)[labels], np.eye(2)[labels], labels=labels), 0.01)
    assert judged.broken == ()
    assert any("cannot tell whether class '1'" in line for line in judged.doubts) == doubted
    assert any("it has no samples; add such" in line for line in judged.doubts) == (rare == 0)


def test_each_output_value_is_evaluated_in_its_own_unit(rng):
    original = rng.normal([1013, 15, 0.5], [9, 6, 0.1], (400, 3))
    module = np.c_[original[:, :2], np.zeros(400)]
    evaluation = of(original, module)
    worst = limits.overall_loss(evaluation)
    assert worst.part == "2"
    wanted = sklearn.root_mean_squared_error(original[:, 2], module[:, 2])
    assert worst.loss.value * worst.range == pytest.approx(wanted)
    assert metric(evaluation, "error").loss.value < 0.001
    assert limits.largest_error(evaluation) > 0.5


def test_a_ranked_list_of_objects_is_not_compared_row_by_row(rng):
    corners = 40.0 * np.arange(16)[:, None] + rng.uniform(0, 5, (50, 1, 16, 1)) + [0, 0, 30, 30]
    scores = np.broadcast_to(np.linspace(0.9, 0.89, 16)[:, None], (50, 1, 16, 1))
    original = np.concatenate([corners, scores, rng.integers(3, size=scores.shape)], axis=3)
    context = Context(["y"], {"y": Meaning.BOXES}, box_words="xyxy,numbered")
    swapped = evaluate([original], [original[:, :, ::-1]], context)
    figures = {(figure.name, figure.module.value) for figure in swapped.all_metrics}
    assert figures == {("map", 1), ("error", 0)}
    assert not limits.check_default_limits(swapped).broken
    moved = evaluate([original], [original + np.array([15, 0, 15, 0, 0, 0])], context)
    assert limits.check_default_limits(moved).broken


def make_pose_list(rng):
    """Return lists of 100 rows with three key points, of which two rows are objects."""
    corners = rng.uniform(0, 20, (50, 1, 100, 1)) + np.array([0, 0, 30, 30])
    corners[:, :, 1] += 60
    scores = np.full((50, 1, 100, 1), 0.01)
    scores[:, :, :2, 0] = 0.9, 0.89
    points = rng.uniform(0, 100, (50, 1, 100, 6))
    return np.concatenate([corners, scores, np.zeros_like(scores), points], axis=3)


def test_damaged_key_points_show_in_a_ranked_list(rng):
    original = make_pose_list(rng)
    context = Context(["y"], {"y": Meaning.BOXES}, box_words="xyxy,numbered")
    module = original[:, :, ::-1].copy()
    module[:, :, :-2, 6:] = 0  # rows without an object do not count
    assert not limits.check_default_limits(evaluate([original], [module], context)).broken
    module[:, :, -2:, 6:] += 20
    assert limits.check_default_limits(evaluate([original], [module], context)).broken


def test_an_object_that_takes_the_row_of_a_duplicate_is_not_lost(rng):
    original = make_pose_list(rng)
    original[:, :, 2] = original[:, :, 0]
    original[:, :, 2, 4] = 0.88
    module = original[:, :, [0, 2, 1, *range(3, 100)]]
    context = Context(["y"], {"y": Meaning.BOXES}, box_words="xyxy,numbered")
    assert limits.overall_loss(evaluate([original], [module], context)).module.value == 1


def test_lost_detections_show_although_most_scores_are_zero(rng):
    original = detections(rng)
    module = original.copy()
    module[:, :, 4:] = 0
    reasons = limits.check_default_limits(of(original, module)).broken
    assert any(reason.startswith("the error of the scores is 100%") for reason in reasons)
    assert any(reason.startswith("the mAP is 0%") for reason in reasons)


def test_an_autoencoder_is_judged_by_its_alarms(rng):
    labels, signal = np.repeat([0, 1], [2000, 200]), rng.normal(size=(2200, 20))
    original = signal + rng.normal(size=signal.shape) * np.where(labels, 0.016, 0.01)[:, None]
    module = original + rng.normal(0, 0.008, signal.shape)
    evaluation = of(original, module, labels=labels, signal=signal)
    before, after = (((each - signal) ** 2).mean(1) for each in (original, module))
    assert metric(evaluation, "auc").module.value == pytest.approx(
        sklearn.roc_auc_score(labels, after)
    )
    alarms = metric(evaluation, "false-alarms")
    assert alarms.module.value == np.mean(after[:2000] > np.quantile(before[:2000], 0.99))
    assert limits.overall_loss(evaluation).loss.value < 0.01
    assert "false alarms rises from 1% to" in limits.check_part_losses(evaluation, 0.01).broken[0]


def test_limits_on_named_metrics_and_classes_are_checked(rng):
    labels = np.repeat([0, 1], [500, 20])
    answers = np.r_[labels[:-2], 0, 0]
    evaluation = of(np.eye(2)[labels], np.eye(2)[answers], labels=labels, classes=["ok", "bad"])

    def judged(name, part, bound):
        return limits.check_user_limits(
            evaluation, [MetricLimit(name=name, part=part, bound=bound)]
        )

    assert judged("recall", "bad", 0.5) == limits.Findings()
    assert "cannot tell" in judged("recall", "bad", 0.9).doubts[0]
    assert judged("recall", None, 0.95).broken == (
        "the recall of class 'bad' is 90%, and must be at least 95%",
    )
    assert (
        judged("recall", "1", 0.95) == judged("recall", "BAD", 0.95) == judged("recall", None, 0.95)
    )
    assert judged("recall", "0", 0.95) == limits.Findings()
    assert "the samples have 'ok', 'bad'" in judged("recall", "worn", 0.5).broken[0]
    assert "was not measured" in judged("auc", None, 0.5).broken[0]


def test_large_evaluation_keeps_the_worst_and_the_requested_classes(rng):
    labels = np.repeat(np.arange(1000), 12)
    answers = np.where(labels == 777, 3, labels)
    limit = MetricLimit(name="recall", part="500", bound=0.5)
    evaluation = evaluate([labels], [answers], Context(["y"], labels=labels), [limit])
    assert len(evaluation.model_dump_json()) < 40_000
    assert "class '777'" in limits.check_default_limits(evaluation).broken[0]
    assert limits.check_user_limits(evaluation, [limit]).broken == ()


@pytest.mark.parametrize(
    ("count", "lost", "won"), [(8, 0.3, 0), (30, 0.05, 0.01), (300, 0.01, 0.01), (3000, 0.1, 0.05)]
)
def test_confidence_interval_of_a_loss_covers_the_true_value(count, lost, won, rng):
    drawn = rng.multinomial(count, [lost, won, 1 - lost - won], 4000).astype(float)
    found = intervals.paired_drop_intervals(drawn[:, 0], drawn[:, 1], np.full(4000, float(count)))
    covered = np.mean([each.low <= lost - won <= each.high for each in found])
    assert covered > 0.93
    assert covered < 0.98 or count < 100, "only few samples may make it wider than needed"


def test_image_output_is_not_taken_for_logits_when_samples_have_labels(rng):
    images = rng.normal(size=(50, 1, 8, 8, 1))
    evaluation = of(images, images + 0.1, labels=rng.integers(2, size=50))
    assert evaluation.outputs[0].meaning is Meaning.VALUES
    assert limits.overall_loss(evaluation).name is MetricName.ERROR


def test_the_interval_of_an_error_allows_for_clipping_that_no_sample_shows(rng):
    def in_int8(values, calibration):
        low, step = calibration.min(), np.ptp(calibration) / 255
        return low + step * np.clip(np.round((values - low) / step), 0, 255)

    fresh, covered = rng.normal(size=50_000), []
    for calibration in rng.normal(size=(200, 300)):
        stated = metric(of(calibration, in_int8(calibration, calibration)), "error")
        truth = sklearn.root_mean_squared_error(fresh, in_int8(fresh, calibration)) / stated.range
        covered.append(stated.module.low <= truth <= stated.module.high)
    assert np.mean(covered) >= 0.95
    assert metric(of(fresh, fresh), "error").module.high == 0


def test_loss_of_a_small_output_value_is_detected(rng):
    original = np.c_[rng.uniform(0.2, 0.9, 400), rng.uniform(0, 0.003, 400)]
    (reason,) = limits.check_default_limits(of(original, original * [1, 0])).broken
    assert reason.startswith("the error of value 1")


@pytest.mark.parametrize("width", [1, 4])
def test_a_detector_that_stays_quiet_is_not_damaged(width, rng):
    original = np.exp(rng.normal(-9, 0.9, (400, width)))
    assert limits.check_default_limits(of(original, np.rint(256 * original) / 256)).broken == ()
    assert limits.check_default_limits(of(original, original + 0.6)).broken


def test_a_limit_on_the_disagreement_holds_with_labels_too():
    labels = np.arange(200) % 2
    answers = np.r_[1 - labels[:10], labels[10:]]
    limit = MetricLimit(name="disagreement", bound=0.03)
    evaluation = evaluate([labels], [answers], Context(["y"], labels=labels), [limit])
    wanted = ("the disagreement is 5%, and must be at most 3%",)
    assert limits.check_user_limits(evaluation, [limit]).broken == wanted
    assert limits.overall_loss(evaluation).name is MetricName.ACCURACY
