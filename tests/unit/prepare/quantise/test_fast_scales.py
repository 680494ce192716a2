"""When a model with faster scales may take the place of the one with the usual scales."""

from __future__ import annotations

from collections.abc import Collection
from types import SimpleNamespace

import numpy as np
import pytest

from tinymlaas.contract.models.evaluation import Criteria, MetricLimit, MetricName
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.data.samples import Samples
from tinymlaas.prepare.quantise.evaluator import Evaluator
from tinymlaas.prepare.quantise.fast_scales import is_good_enough
from tinymlaas.prepare.quantise.repair import EvaluatedModel, Judges, evaluate_model
from tinymlaas.prepare.quantise.source_model import ModelInterface

INPUT = TensorSpec(name="x", shape=(1, 4), dtype=DType.FLOAT32)
OUTPUT = TensorSpec(name="y", shape=(1, 3), dtype=DType.FLOAT32)
LABELS = np.repeat([0, 1, 2], [20, 190, 190])
ACCEPT_LOSS = Criteria(accept_loss=True)


def make_evaluator(criteria: Criteria, first_number: int = 0) -> Evaluator:
    """Return an evaluator of samples that hold their right scores, and then their number."""
    order = np.random.default_rng(0).permutation(len(LABELS))  # or they seem to be one recording
    labels = LABELS[order]
    rows = np.c_[0.1 + 0.7 * np.eye(3)[labels], first_number + order].astype(np.float32)
    model = SimpleNamespace(
        boundary=ModelInterface((INPUT,), (OUTPUT,)), run=lambda sample: [sample[0][:, :3]]
    )
    samples = Samples([[row[None]] for row in rows], labels=labels)
    return Evaluator.from_float_model(model, samples, criteria)


def evaluate(wrong_numbers: Collection[int], judges: Judges) -> EvaluatedModel:
    def run(sample: list[np.ndarray]) -> list[np.ndarray]:
        return [np.roll(sample[0][:, :3], int(int(sample[0][0, 3]) in wrong_numbers))]

    return evaluate_model(b"", None, lambda play: (play(run), "numpy"), judges)


def wins(
    fast_errors: Collection[int],
    usual_errors: Collection[int],
    criteria: Criteria,
    data: Evaluator | None = None,
) -> bool:
    calibration = make_evaluator(criteria)
    judges = Judges(calibration.play, calibration, data)
    fast, baseline = (evaluate(errors, judges) for errors in (fast_errors, usual_errors))
    return is_good_enough(fast, baseline, calibration)


@pytest.mark.parametrize("criteria", [Criteria(), ACCEPT_LOSS])
@pytest.mark.parametrize(
    ("fast_errors", "usual_errors", "expected"),
    [
        ((30,), (), True),
        (range(30, 90), (), False),
        (range(30, 92), range(30, 90), True),
        (range(30, 150), range(30, 90), False),
    ],
)
def test_only_a_measurably_greater_loss_counts(fast_errors, usual_errors, criteria, expected):
    assert wins(fast_errors, usual_errors, criteria) == expected


@pytest.mark.parametrize("criteria", [Criteria(), ACCEPT_LOSS])
def test_an_equal_mean_does_not_hide_a_lost_class(criteria) -> None:
    assert not wins([*range(20), *range(30, 70)], range(30, 90), criteria)


def test_an_accepted_loss_is_compared_on_the_calibration_samples_too() -> None:
    data = make_evaluator(ACCEPT_LOSS, first_number=1000)
    assert not wins(range(30, 150), (), ACCEPT_LOSS, data)


def test_meeting_one_limit_does_not_excuse_missing_another() -> None:
    limits = tuple(MetricLimit(name=MetricName.RECALL, part=part, bound=1) for part in "12")
    assert wins((31,), (30,), Criteria(limits=limits))
    assert not wins((300,), (30,), Criteria(limits=limits))
