"""A model that outputs its own anomaly score is not judged at 0.5, which means nothing for it."""

import numpy as np
import pytest
from sklearn.metrics import roc_auc_score

from tinymlaas.contract.models.evaluation import Meaning
from tinymlaas.data.evaluate.evaluation import evaluate
from tinymlaas.data.evaluate.limits import check_default_limits
from tinymlaas.data.evaluate.meanings import Context

LABELS = (np.arange(1000) % 10 == 0).astype(int)
SCORES = np.random.default_rng(0).gamma(8, 0.125, (1000, 1)) * (1 + 2 * LABELS[:, None])


@pytest.mark.parametrize("unit", [0.01, 1.0, 100.0])
def test_clipped_anomaly_scores_count_as_damage(unit: float) -> None:
    scores, context = unit * SCORES, Context(["y"], labels=LABELS)
    clipped = np.minimum(scores, scores[LABELS == 0].max())
    evaluation = evaluate([scores], [clipped], context)
    assert "the error is" in check_default_limits(evaluation).broken[0]
    found = {each.name.value: each.module.value for each in evaluation.metrics}
    assert found["auc"] == pytest.approx(roc_auc_score(LABELS, clipped))
    assert found["recall"] == np.mean(clipped[LABELS == 1] > np.quantile(scores[LABELS == 0], 0.99))
    assert not check_default_limits(evaluate([scores], [scores * 1.001], context)).broken


def test_a_module_whose_score_is_constant_still_has_an_accuracy() -> None:
    evaluation = evaluate(None, [np.zeros((1000, 1))], Context(["y"], labels=LABELS))
    assert (evaluation.metrics[0].name.value, evaluation.metrics[0].module.value) == (
        "accuracy",
        0.9,
    )


def test_a_classifier_whose_score_overshoots_1_keeps_its_accuracy() -> None:
    noise = np.random.default_rng(1).normal(0, 0.2, (1000, 1))
    scores = np.maximum(LABELS[:, None] + noise, 0)
    for want in (None, [scores]):
        metrics = evaluate(want, [scores], Context(["y"], labels=LABELS)).metrics
        found = {each.name.value: each.module.value for each in metrics}
        assert found["accuracy"] == np.mean((scores[:, 0] >= 0.5) == LABELS)
    unparted = evaluate(None, [SCORES], Context(["y"], labels=LABELS)).metrics
    assert "accuracy" not in [each.name.value for each in unparted]


@pytest.mark.parametrize("lowest", [0.2, 0.45, 0.6])
def test_a_trained_detectors_false_alarms_are_counted_at_its_own_threshold(lowest: float) -> None:
    scores = np.random.default_rng(2).uniform(lowest, 0.7, (1000, 1)) + 0.3 * LABELS[:, None]
    names = ("normal", "anomaly")
    context = Context(["y"], stated={"y": Meaning.SCORE}, labels=LABELS, classes=names)
    metrics = evaluate(None, [scores], context).all_metrics
    false_alarms = next(metric for metric in metrics if metric.name == "false-alarms")
    assert false_alarms.module.value == np.mean(scores[LABELS == 0] > 0.5)
