"""A quantised model is damaged if its calibration samples or its test samples show a large loss."""

from __future__ import annotations

from types import SimpleNamespace

import numpy as np
import pytest

from tinymlaas.contract.models.evaluation import Criteria
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.data.samples import Samples
from tinymlaas.prepare.quantise.evaluator import Evaluator
from tinymlaas.prepare.quantise.repair import EvaluatedModel, Judges, evaluate_model
from tinymlaas.prepare.quantise.source_model import ModelInterface

INPUT = TensorSpec(name="x", shape=(1, 4), dtype=DType.FLOAT32)
OUTPUT = TensorSpec(name="y", shape=(1, 3), dtype=DType.FLOAT32)


def run_float(sample: list[np.ndarray]) -> list[np.ndarray]:
    return [sample[0][:, :3]]


def run_quantised(sample: list[np.ndarray]) -> list[np.ndarray]:
    """Answer as the float model does, but with the next class if the last feature is 1."""
    return [np.roll(run_float(sample)[0], int(sample[0][0, 3]))]


def make_evaluator(is_wrong: bool, seed: int) -> Evaluator:
    scores = np.random.default_rng(seed).dirichlet([0.2] * 3, 400)
    rows = np.c_[scores, np.full(400, is_wrong)].astype(np.float32)
    samples = Samples([[row[None]] for row in rows], labels=scores.argmax(axis=1))
    model = SimpleNamespace(boundary=ModelInterface((INPUT,), (OUTPUT,)), run=run_float)
    return Evaluator.from_float_model(model, samples, Criteria())


def evaluate(wrong_on_calibration: bool, wrong_on_data: bool) -> EvaluatedModel:
    calibration = make_evaluator(wrong_on_calibration, seed=1)
    judges = Judges(calibration.play, calibration, make_evaluator(wrong_on_data, seed=2))
    return evaluate_model(b"", None, lambda play: (play(run_quantised), "numpy"), judges)


@pytest.mark.parametrize(
    ("on_calibration", "on_data", "only_on_data"),
    [(True, True, False), (True, False, False), (False, True, True)],
)
def test_loss_on_either_labelled_set_is_damage(
    on_calibration: bool, on_data: bool, only_on_data: bool
) -> None:
    found = evaluate(on_calibration, on_data)
    assert (found.damaged, found.only_on_data) == (True, only_on_data)


def test_only_an_undamaged_model_counts_as_a_repair() -> None:
    healthy = evaluate(wrong_on_calibration=False, wrong_on_data=False)
    damaged = evaluate(wrong_on_calibration=True, wrong_on_data=True)
    assert healthy.is_healthy
    assert healthy.improves_on(damaged)
    assert not damaged.improves_on(damaged)
