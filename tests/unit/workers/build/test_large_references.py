"""The reference of a large model: which inputs it gets, and how many runtimes it holds."""

from __future__ import annotations

import weakref

import numpy as np
import pytest
from onnx import TensorProto
from onnx.helper import make_node as node

from tests.support.models.builders import onnx_model
from tinymlaas.models.summary import inspect
from tinymlaas.module.verify.reference import budget, jobs
from tinymlaas.module.verify.reference.runners import ModelFiles

FLOAT = TensorProto.FLOAT


def make_files(nodes: list, weights: np.ndarray) -> ModelFiles:
    model = onnx_model(nodes, {"x": ((1, 8), FLOAT)}, {"y": ((1, 8), FLOAT)}, {"w": weights})
    inspected = inspect(model.SerializeToString(), "model")
    return ModelFiles(inspected.summary, inspected.model)


def make_float_files() -> ModelFiles:
    return make_files([node("MatMul", ["x", "w"], ["y"])], np.eye(8, dtype=np.float32))


def test_a_dynamically_quantised_model_is_not_one_of_plain_floats() -> None:
    nodes = [
        node("DynamicQuantizeLinear", ["x"], ["steps", "scale", "zero"]),
        node("MatMulInteger", ["steps", "w", "zero"], ["sums"]),
        node("Cast", ["sums"], ["reals"], to=FLOAT),
        node("Mul", ["reals", "scale"], ["y"]),
    ]
    assert not budget.is_plain_float(make_files(nodes, np.eye(8, dtype=np.int8)).summary)
    assert budget.is_plain_float(make_float_files().summary)


def test_the_runtime_of_the_search_is_freed_before_the_next_one_opens(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    runtimes = weakref.WeakSet()
    open_fastest = jobs._ReferenceRunner.open_fastest

    def record_runtime(runner, keep=()):
        runtimes.add(runtime := open_fastest(runner, keep))
        return runtime

    run_checked = jobs._ReferenceRunner.run_checked
    open_counts = []

    def count_runtimes(runner, samples):
        open_counts.append(len(runtimes))
        return run_checked(runner, samples)

    monkeypatch.setattr(jobs._ReferenceRunner, "open_fastest", record_runtime)
    monkeypatch.setattr(jobs._ReferenceRunner, "run_checked", count_runtimes)
    jobs.generate_vectors(make_float_files(), jobs.Effort.BOTH)
    assert open_counts == [0]
