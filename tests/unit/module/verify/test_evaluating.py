"""A module's stored outputs are evaluated as scikit-learn would score their real values."""

from __future__ import annotations

from typing import Any

import numpy as np
import pytest
from sklearn import metrics

from tests.support.module.modules import manifest
from tests.support.samples.files import int8, spec
from tinymlaas.contract.models.evaluation import Evaluation, Meaning
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.data.samples import ModelTensors, Samples
from tinymlaas.models.quantising import quantised, to_real_values
from tinymlaas.module.verify.replay.evaluating import evaluate_outputs, get_accuracy_metric


def evaluated(
    given: TensorSpec, x: Any, made: TensorSpec, y: Any, labels: Any, names: Any = (), **more: Any
) -> Evaluation:
    ends = ModelTensors.of([given], [made], names)
    samples = Samples([[row] for row in x], labels)
    return evaluate_outputs(manifest(), ends, samples, [[row] for row in y], **more)


def figures(evaluation: Evaluation, name: str) -> dict[str | None, float]:
    return {each.part: each.module.value for each in evaluation.metrics if each.name == name}


@pytest.mark.parametrize(
    "output", [int8(3, low=-4, high=6), spec(3, dtype=DType.INT32)], ids=["quantised", "integers"]
)
def test_a_classifier_has_recall_and_precision_for_each_named_class(output: TensorSpec) -> None:
    rng = np.random.default_rng(0)
    labels, names = rng.integers(0, 3, 200), ("idle", "walk", "run")
    scores = quantised(rng.standard_normal((200, 3)) + 2 * np.eye(3)[labels], output)
    found = evaluated(spec(5), np.zeros((200, 5)), output, scores, labels, names)
    answers = scores.argmax(axis=1)
    assert figures(found, "accuracy") == {None: metrics.accuracy_score(labels, answers)}
    for name, score in (("recall", metrics.recall_score), ("precision", metrics.precision_score)):
        wanted = dict(zip(names, score(labels, answers, average=None), strict=True))
        assert figures(found, name) == pytest.approx(wanted)


def test_classes_that_are_numbers_keep_their_numbers() -> None:
    output, labels = spec(1, name="label", dtype=DType.INT64), np.array([1, 2, 2, 3])
    answers = np.array([[1], [2], [3], [3]])
    found = evaluated(spec(5), np.zeros((4, 5)), output, answers, labels, ("1", "2", "3"))
    assert figures(found, "recall") == {"1": 1.0, "2": 0.5, "3": 1.0}


def test_the_labels_of_an_autoencoder_give_an_auc_and_no_accuracy() -> None:
    rng = np.random.default_rng(1)
    tensor, labels = int8(8, low=-5, high=7), (rng.random(300) < 0.2).astype(np.int64)
    real = rng.standard_normal((300, 8))
    noise = rng.standard_normal((300, 8)) * (0.2 + 0.1 * labels[:, None])
    x, y = quantised(real, tensor), quantised(real + noise, tensor)
    found = evaluated(tensor, x, tensor, y, labels)
    scores = ((to_real_values(x, tensor) - to_real_values(y, tensor)) ** 2).mean(axis=1)
    assert get_accuracy_metric(found) is None
    assert figures(found, "auc")[None] == pytest.approx(metrics.roc_auc_score(labels, scores), 1e-3)
    stated = evaluated(tensor, x, tensor, y, labels, meanings={"*": Meaning.LOGITS})
    assert get_accuracy_metric(stated) is not None


def test_scores_that_resemble_the_input_are_a_classifiers_if_they_name_the_labels() -> None:
    x = np.random.default_rng(2).standard_normal((90, 4))
    found = evaluated(spec(4), x, spec(4), 0.9 * x, x.argmax(axis=1))
    assert figures(found, "accuracy") == {None: 1.0}
    kinds_of_fault = np.repeat([0, 1, 2], [70, 10, 10])
    assert get_accuracy_metric(evaluated(spec(4), x, spec(4), 0.9 * x, kinds_of_fault)) is None
