"""Each task's metric equals that of scikit-learn or pycocotools, and the task is recognised."""

from itertools import product

import numpy as np
import pytest
from sklearn import metrics as sklearn
from sklearn.linear_model import LinearRegression, LogisticRegression

from tests.support.accuracy.task_kinds import RECIPES
from tests.support.outside_metrics import coco_map, peak_f1
from tests.unit.data.evaluate.evaluations import metric, of, softmax
from tinymlaas.contract.codes import Code
from tinymlaas.contract.models.evaluation import Evaluation, Meaning, MetricLimit, TaskName
from tinymlaas.contract.models.heads import Head
from tinymlaas.data.evaluate import limits, text
from tinymlaas.data.evaluate.classes import estimate_accuracy_loss
from tinymlaas.data.evaluate.dependence import Dependence
from tinymlaas.data.evaluate.evaluation import evaluate
from tinymlaas.data.evaluate.meanings import Context
from tinymlaas.data.evaluate.mistakes import warn_of_chance
from tinymlaas.data.evaluate.scales import warn_of_other_scale
from tinymlaas.data.evaluate.text import describe_gaps
from tinymlaas.data.evaluate.truth import Truth, TruthKind


@pytest.fixture
def rng():
    return np.random.default_rng(0)


def figures(evaluation, name, part=None):
    (found,) = (each for each in evaluation.task_metrics if (each.name, each.part) == (name, part))
    return found.original and found.original.value, found.module.value


def sigmoid(x):
    return 1 / (1 + np.exp(-x))


def boxes(rng, count=40):
    """Return true boxes, and rows with duplicates, misses and false detections."""
    shape = (count, 5)
    truth = np.dstack(
        [rng.integers(-1, 3, shape), rng.random((*shape, 2)), rng.uniform(0.1, 0.3, (*shape, 2))]
    )
    near = np.tile(truth[..., 1:], (1, 4, 1)) + rng.normal(0, 0.015, (count, 20, 4))
    marked = np.tile(truth[..., :1] == np.arange(3), (1, 4, 1))
    return truth, np.dstack([near, rng.random((count, 20, 3)) ** np.where(marked, 1, 25)])


@pytest.mark.parametrize("logits", [False, True])
def test_f1_of_labels_matches_scikit_learn(logits, rng):
    truth = rng.random((300, 4)) < 0.3
    both = 2 * truth - 1 + rng.normal(size=(2, 300, 4))
    found = of(*(both if logits else sigmoid(both)), truth=Truth(TruthKind.MARKS, truth))
    assert found.outputs[0].task is TaskName.MULTI_LABEL
    wanted = np.array([sklearn.f1_score(truth, each > 0, average=None) for each in both])
    assert figures(found, "f1") == pytest.approx(wanted.mean(axis=1))
    assert figures(found, "f1", "2") == pytest.approx(wanted[:, 2])


def test_r2_and_mae_match_scikit_learn(rng):
    truth = rng.normal([1013, 15], [9, 6], (200, 2))
    both = truth + rng.normal(0, [[[2]], [[4]]], (2, 200, 2))
    found = of(*both, truth=Truth(TruthKind.VALUES, truth))
    assert figures(found, "r2") == pytest.approx([sklearn.r2_score(truth, x) for x in both])
    errors = [sklearn.mean_absolute_error(truth[:, 1], x[:, 1]) for x in both]
    assert figures(found, "mae", "1") == pytest.approx(errors)
    assert limits.overall_loss(found).name == "r2"
    assert any("the R² falls from" in each for each in limits.check_default_limits(found).broken)


@pytest.mark.parametrize(("shape", "axis"), [((9, 7), 1), ((9, 7), -1), ((50,), 1), ((50,), -1)])
def test_iou_matches_scikit_learn_and_leaves_out_void_pixels(shape, axis, rng):
    truth = rng.choice(3, (30, *shape), p=[0.8, 0.15, 0.05])
    ideal = np.moveaxis(3 * np.eye(3)[truth], -1, axis)
    both = ideal + rng.normal(size=(2, *ideal.shape))
    truth[rng.random(truth.shape) < 0.1] = 255
    found, kept = of(*both, truth=Truth(TruthKind.MASKS, truth)), truth != 255
    wanted = np.array(
        [sklearn.jaccard_score(truth[kept], x.argmax(axis)[kept], average=None) for x in both]
    )
    assert figures(found, "iou") == pytest.approx(wanted.mean(axis=1))
    assert figures(found, "iou", "2") == pytest.approx(wanted[:, 2])
    alone = of(*both, stated={"*": Meaning.LOGITS})
    agreed = sklearn.jaccard_score(*(x.argmax(axis).ravel() for x in both), average="macro")
    assert limits.overall_loss(alone).loss.value == pytest.approx(1 - agreed)


def test_iou_of_a_single_mask_matches_scikit_learn(rng):
    truth = rng.random((20, 10, 10)) < 0.2
    scores = sigmoid(3 * truth - 1.5 + rng.normal(size=truth.shape))
    found = of(None, scores[:, None, None], truth=Truth(TruthKind.MARKS, truth))
    assert figures(found, "iou")[1] == pytest.approx(
        sklearn.jaccard_score(truth.ravel(), scores.ravel() >= 0.5)
    )


def as_corners(rows):
    return np.dstack(
        [rows[..., :2] - rows[..., 2:4] / 2, rows[..., :2] + rows[..., 2:4] / 2, rows[..., 4:]]
    )


def with_objectness(rows):
    best = rows[..., 4:].max(axis=-1, keepdims=True)
    return np.dstack([rows[..., :4], best, rows[..., 4:] / best])


LAYOUTS = {
    "centres": lambda rows: rows,
    "channels first, in pixels": lambda rows: (rows * [64, 48, 64, 48, 1, 1, 1]).swapaxes(1, 2),
    "corners": as_corners,
    "corners with y first": lambda rows: as_corners(rows)[..., [1, 0, 3, 2, 4, 5, 6]],
    "objectness": with_objectness,
    "numbered": lambda x: np.dstack(
        [as_corners(x)[..., :4], x[..., 4:].max(-1), x[..., 4:].argmax(-1)]
    ),
}


@pytest.mark.parametrize("layout", LAYOUTS)
def test_map_matches_pycocotools(layout, rng):
    truth, rows = boxes(rng)
    given = LAYOUTS[layout](rows)[:, None]
    found = of(None, given, truth=Truth(TruthKind.BOXES, truth, (64, 48)), classes="abc")
    assert 0.2 < figures(found, "map")[1] == pytest.approx(coco_map(truth, rows))


def test_boxes_in_an_output_of_their_own_are_joined_with_their_scores(rng):
    truth, rows = boxes(rng)
    context = Context(["s", "b"], truth=Truth(TruthKind.BOXES, truth), labelled_output=1)
    found = evaluate(None, [rows[:, None, :, 4:], rows[:, None, :, :4]], context)
    assert figures(found, "map")[1] == pytest.approx(coco_map(truth, rows))


@pytest.mark.parametrize("kind", ["heat map", "grid"])
def test_f1_of_peaks_matches_scipy_and_scikit_learn(kind, rng):
    ideal, truth = RECIPES[kind](rng, False).draw(rng, 60)
    ideal[rng.random(60) < 0.3] = np.roll(ideal, 1, axis=0)[0]  # so that some objects are wrong
    maps = softmax(ideal, 1) if kind == "grid" else sigmoid(ideal)
    wanted = peak_f1(truth, maps[:, -2:], 0.5 if kind == "grid" else 0.3)
    found = of(None, maps[:, None], truth=Truth(TruthKind.BOXES, truth))
    assert 0.3 < figures(found, "f1")[1] == pytest.approx(wanted)


def test_cosine_of_embeddings_matches_scikit_learn(rng):
    original = rng.normal(size=(100, 16))
    original /= np.linalg.norm(original, axis=1, keepdims=True)
    module = original + rng.normal(0, 0.1, original.shape)
    wanted = sklearn.pairwise.paired_cosine_distances(original, module).mean()
    assert limits.overall_loss(of(original, module)).loss.value == pytest.approx(wanted)


def test_interval_of_a_loss_in_iou_covers_the_true_loss(rng):
    def loss(count):
        truth = (rng.random((count, 12)) < rng.random((count, 1))).astype(int)
        original = 2 * np.eye(2)[truth] + rng.normal(size=(count, 12, 2))
        module = original + rng.normal(size=original.shape) * rng.random((count, 1, 1))
        return limits.overall_loss(of(original, module, truth=Truth(TruthKind.MASKS, truth))).loss

    true = loss(20_000).value
    assert np.mean([each.low <= true <= each.high for each in map(loss, [400] * 60)]) >= 0.9


def test_task_metrics_can_be_limited_and_stay_out_of_the_released_list(rng):
    truth, rows = boxes(rng)
    found = of(rows[:, None], np.nan * rows[:, None], truth=Truth(TruthKind.BOXES, truth))
    assert {each.name for each in found.metrics} == {"error"}
    assert Evaluation.model_validate_json(found.model_dump_json()) == found
    (reason,) = limits.check_user_limits(found, [MetricLimit(name="map", bound=0.1)]).broken
    assert reason == "the mAP is 0%, and must be at least 10%"


def test_steps_of_a_forecast_are_not_checked_as_classes(rng):
    steps = rng.normal(size=(500, 1)) + rng.normal(0, 0.01, (500, 6))
    found = of(steps, np.round(steps * 40) / 40)
    assert limits.check_default_limits(found) == limits.Findings()
    assert (
        "to settle it, use --meaning logits or --meaning values"
        in text.describe_assumed_meanings(found)
    )


def test_one_number_is_split_where_the_header_splits_it(rng):
    values = rng.normal(size=(300, 1))
    labels = (values[:, 0] > 0).astype(int)
    for head, split in ((Head.LOGIT, 0), (Head.SIGNED, 0), (None, 0), (Head.OTHER, 0.5)):
        found = of(None, values, labels=labels, classes="ab", head=head)
        assert metric(found, "accuracy").module.value == np.mean((values[:, 0] > split) == labels)


def test_score_trained_towards_0_and_1_gets_advice_if_it_is_taken_for_a_logit(rng):
    labels = np.arange(300) % 2
    found = of(None, rng.normal(labels, 0.1), labels=labels, classes="ab", head=Head.LOGIT)
    assert Code.DOUBTFUL_LOGIT.matches(*warn_of_chance(found))


@pytest.mark.parametrize("share", [0.5, 0.2])
@pytest.mark.parametrize("count", [40, 400])
@pytest.mark.parametrize("distance", [1.5, 4])
def test_labels_never_settle_a_linear_output_at_the_wrong_split(share, count, distance):
    fits = {
        "logits": lambda x, y: LogisticRegression().fit(x, y).decision_function(x),
        "score": lambda x, y: LinearRegression().fit(x, y).predict(x),
    }
    settled = []
    for seed, (meaning, fit) in product(range(5), fits.items()):
        labels = (np.arange(count) < share * count).astype(int)
        x = np.random.default_rng(seed).normal(distance * labels[:, None], 1, (count, 2))
        values = fit(x, labels)[:, None]
        (output,) = of(None, values, labels=labels, classes="ab", head=Head.SIGNED).outputs
        assert output.meaning == meaning
        settled.append(output.split_by_labels)
    # Few samples of classes that overlap may leave it open.
    assert all(settled) if distance > 2 else any(settled)


@pytest.mark.parametrize(
    ("centres", "counts"), [((20, 80), (50, 50)), ((0, 3), (50, 50)), ((-5, 5), (99, 1))]
)
def test_labels_leave_a_split_open_that_is_elsewhere_or_rests_on_one_sample(centres, counts, rng):
    labels = np.repeat((0, 1), counts)
    values = rng.normal(np.repeat(centres, counts), 0.15)[:, None]
    (output,) = of(None, values, labels=labels, classes="ab", head=Head.SIGNED).outputs
    assert not output.split_by_labels


@pytest.mark.parametrize(("shift", "warned"), [(0, False), (1, True)])
def test_results_at_chance_level_point_to_the_labels(shift, warned, rng):
    labels, values = np.arange(40) % 4, rng.normal(size=40)
    truth = Truth(TruthKind.VALUES, values * 100**shift + 50 * shift)
    for found in (
        of(None, np.eye(4)[labels], labels=(labels + shift) % 4),
        of(None, values, truth=truth),
    ):
        assert [Code.AT_CHANCE.matches(each) for each in warn_of_chance(found)] == [True] * warned
    assert not [*warn_of_chance(of(np.eye(4)[labels], np.eye(4)[0 * labels], labels=labels))]


def test_samples_on_another_scale_are_noticed_and_loud_anomalies_are_not(rng):
    pixels = rng.random((100, 1, 16))
    (warning,) = warn_of_other_scale(255 * pixels, pixels)
    assert Code.OTHER_SCALE.matches(warning)
    assert not [*warn_of_other_scale(pixels, np.r_[pixels[:40], 50 * pixels[40:]])]


def test_small_balanced_run_without_a_loss_has_no_doubts():
    labels = np.arange(40) % 10
    found = of(np.eye(10)[labels], np.eye(10)[labels], labels=labels)
    assert limits.check_default_limits(found) == limits.Findings()


def test_one_logit_without_labels_is_judged_by_its_probability(rng):
    logits = rng.choice([-8, 8], (300, 1)) + rng.normal(size=(300, 1))

    def is_damaged(module):
        found = of(logits, module, classes="ab", head=Head.SIGNED)
        return bool(limits.check_default_limits(found).broken)

    assert not is_damaged(logits / 2)
    assert is_damaged(np.where(np.arange(300)[:, None] % 20, logits, -logits))


def test_estimated_loss_of_accuracy_matches_labels_that_follow_the_probabilities(rng):
    logits = 3 * rng.normal(size=(20_000, 4))
    labels = (logits + rng.gumbel(size=logits.shape)).argmax(axis=1)
    noisy = logits + rng.normal(size=logits.shape)
    before, after = (sklearn.accuracy_score(labels, x.argmax(axis=1)) for x in (logits, noisy))
    found = estimate_accuracy_loss(softmax(logits, 1), noisy, Dependence())
    assert 0.03 < found.value == pytest.approx(before - after, abs=0.006)


def test_boxes_that_cost_five_points_of_map_are_damage_without_truth(rng):
    _, truth = RECIPES["boxes"](rng, False).draw(rng, 300)
    found = truth[..., 1:] + rng.normal(0, 0.015, truth[..., 1:].shape)
    scores = (truth[..., :1] == np.arange(2)) * rng.uniform(0.5, 1, (300, 2, 1))
    rows = np.pad(np.dstack([found, scores]), ((0, 0), (0, 6), (0, 0)))
    for noise, damaged in ((0.002, False), (0.01, True)):
        moved = rows + np.pad(rng.normal(0, noise, found.shape), ((0, 0), (0, 6), (0, 2)))
        loss = coco_map(truth, rows) - coco_map(truth, moved)
        assert loss > 0.04 if damaged else loss < 0.01
        alone = of(rows[:, None], moved[:, None], stated={"*": Meaning.BOXES})
        assert bool(limits.check_default_limits(alone).broken) == damaged
        known = of(rows[:, None], moved[:, None], truth=Truth(TruthKind.BOXES, truth))
        assert limits.rules_out_damage(known) != damaged
        assert not limits.rules_out_damage(alone)


@pytest.mark.parametrize(
    ("class_count", "gap"),
    [(2, ""), (4, "'2', '3'"), (50, "'2', '3', '4', '5', '6' and more")],
)
def test_a_figure_names_the_classes_that_the_test_lacks(class_count, gap):
    labels = np.arange(20) % 2
    scores = np.eye(class_count)[labels]
    line = gap and f"; the test has no sample of {gap}"
    assert describe_gaps(of(None, scores, labels=labels)) == line
    assert describe_gaps(of(scores, scores)) == ""
