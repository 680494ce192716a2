"""The search makes rare classes win, a user's rare samples are kept, and the rest is named."""

from __future__ import annotations

from unittest.mock import Mock

import numpy as np
import pytest
from onnx import TensorProto
from onnx.helper import make_node as node

from tests.support.faults.planted_faults import without_sandbox
from tests.support.models.builders import onnx_model
from tinymlaas.contract.codes import Code
from tinymlaas.contract.module.coverage import Coverage, SampleCheck, UnseenClass
from tinymlaas.data.samples import ModelTensors
from tinymlaas.data.user_files.excerpts import UserFile
from tinymlaas.models.summary import inspect
from tinymlaas.module.verify.reference import budget, jobs
from tinymlaas.module.verify.reference.decisions import find_decision_output, find_unseen_classes
from tinymlaas.module.verify.reference.runners import ModelFiles
from tinymlaas.workers.build.evaluation import sample_check, sample_selection

FLOAT = TensorProto.FLOAT


def classifier(last: str, biases: list[float]) -> ModelFiles:
    """Its last class needs a pattern of signs in 64 inputs, the more of it the lower its bias."""
    weights = np.zeros((64, len(biases)), "f4")
    weights[:, -1] = np.random.default_rng(0).choice([-1, 1], 64)
    nodes = [
        node("Tanh", ["x"], ["a"]),
        node("Gemm", ["a", "w", "b"], ["c"]),
        node(last, ["c"], ["y"]),
    ]
    ends = {"x": ((1, 64), FLOAT)}, {"y": ((1, len(biases)), FLOAT)}
    model = onnx_model(nodes, *ends, {"w": weights, "b": np.float32(biases)})
    found = inspect(model.SerializeToString(), "model")
    return ModelFiles(found.summary, found.model)


@pytest.mark.parametrize(
    ("last", "biases", "unseen"),
    [
        ("Sigmoid", [-32], []),
        ("Sigmoid", [-70], [1]),
        ("Sigmoid", [70], [0]),
        ("Softmax", [0, -32], []),
        ("Softmax", [-9, 0, -70], [0, 2]),
        ("Relu", [0, -70], None),
    ],
)
def test_only_classes_that_cannot_win_stay_unseen(
    last: str, biases: list[float], unseen: list[int] | None
) -> None:
    """A bias of -32 is four standard deviations or more of a random input's sum."""
    files = classifier(last, biases)
    outputs = jobs.generate_vectors(files, jobs.Effort.BOTH).answers.outputs
    assert find_decision_output(files.summary, outputs) == (None if unseen is None else 0)
    if unseen is not None:
        assert find_unseen_classes(outputs[0], files.summary.outputs[0]) == unseen


@pytest.mark.parametrize(("shape", "is_sought"), [((1, 96), True), ((1, 6, 16), False)])
def test_classes_are_sought_in_a_row_of_scores_but_not_in_boxes(
    shape: tuple[int, ...], is_sought: bool
) -> None:
    """Both models compute the same 96 numbers, of which most can never be the largest."""
    nodes = [
        node("Tanh", ["x"], ["a"]),
        node("Gemm", ["a", "w", "b"], ["c"]),
        node("Sigmoid", ["c"], ["d"]),
        node("Reshape", ["d", "shape"], ["y"]),
    ]
    weights = np.random.default_rng(0).normal(0, 0.1, (8, 96)).astype("f4")
    constants = {"w": weights, "b": -np.arange(96, dtype="f4"), "shape": np.int64(shape)}
    model = onnx_model(nodes, {"x": ((1, 8), FLOAT)}, {"y": (shape, FLOAT)}, constants)
    found = inspect(model.SerializeToString(), "model")
    vectors = jobs.generate_vectors(ModelFiles(found.summary, found.model), jobs.Effort.BOTH)
    assert (vectors.searched > budget.step_count(found.summary)) == is_sought


def test_unseen_classes_are_named_until_samples_reach_them() -> None:
    unseen = UnseenClass(number=2, name="cat"), UnseenClass(number=5)
    coverage = Coverage(inputs=20, references=("one",), unseen_classes=unseen).weighed()
    assert coverage.weak
    assert "classes 2 ('cat'), 5 never won on 20 inputs" in coverage.notes[0]
    some = coverage.with_samples(SampleCheck(samples=10, won=(0, 5)))
    assert "class 2 ('cat') never won on 30 inputs" in some.notes[0]
    assert "give samples of it with --data" in some.notes[0]
    assert coverage.with_samples(SampleCheck(samples=10, won=(2, 5))).notes == ()


@pytest.mark.parametrize("most", [10, 250])
def test_the_one_sample_of_a_rare_class_is_selected(most: int) -> None:
    files = classifier("Sigmoid", [-32])
    samples = [[np.full((1, 64), n / 1000, "f4")] for n in range(10 * most)]
    samples[37] = [np.float32(9 * np.random.default_rng(0).choice([-1, 1], 64))[None]]
    with without_sandbox():
        chosen = sample_selection.select_samples(files, samples, most)
    numbers = [next(n for n, each in enumerate(samples) if each is one) for one in chosen]
    assert (len(numbers), 37 in numbers, numbers) == (most, True, sorted(numbers))


@pytest.mark.parametrize(
    ("most", "given", "has_note"), [(10, 30, True), (10, 10, False), (1000, 1001, False)]
)
def test_a_note_says_why_fewer_samples_are_compared_than_usual(
    most: int, given: int, has_note: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    files, remarks = classifier("Sigmoid", [-32]), list[str]()
    samples = [[np.full((1, 64), n / 1000, "f4")] for n in range(given)]
    monkeypatch.setattr(sample_check, "count_user_samples", lambda _: most)
    monkeypatch.setattr(
        sample_check, "get_io_tensors", lambda _: ModelTensors(files.summary.inputs)
    )
    monkeypatch.setattr(sample_check, "read_samples", lambda *_: Mock(samples=samples))
    file, job = UserFile.of(b"", "x.npy"), Mock(task=Mock(summary=files.summary))
    with without_sandbox():
        assert len(sample_check._pick_samples(file, Mock(), job, files, remarks)) == most
    assert remarks == [Code.FEWER_SAMPLES_COMPARED(source="x.npy", samples=most)] * has_note
