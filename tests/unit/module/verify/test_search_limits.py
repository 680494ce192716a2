"""The search for test inputs works where its fast reference does not, and within its memory."""

from __future__ import annotations

import numpy as np
from onnx import TensorProto
from onnx.helper import make_node as node

from tests.support.cli.stateful_models import tally
from tests.support.models.builders import onnx_model
from tinymlaas.models.summary import inspect
from tinymlaas.module.verify.reference import budget, jobs
from tinymlaas.module.verify.reference.runners import ModelFiles


def files_of(model: bytes) -> ModelFiles:
    found = inspect(model, "model")
    return ModelFiles(found.summary, found.model)


def test_a_variable_without_an_initial_value_is_run_for_long_and_on_samples() -> None:
    """LiteRT opens such a model, and then refuses each input."""
    files = files_of(tally())
    (generated,) = jobs.generate_vectors(files, jobs.Effort.BOTH).inputs
    assert len(generated) == budget.GOLDEN_SAMPLES + budget.MAX_EXTRA_INPUTS
    given = jobs.vectors_for_samples(files, [[np.int8([[1, 2, 3]])]] * 3, jobs.Effort.BOTH)
    assert given.answers.outputs[0].tolist() == [[[1, 2, 3]], [[2, 4, 6]], [[3, 6, 9]]]


def test_the_steps_of_a_search_over_large_images_fit_into_memory() -> None:
    """The model is so cheap that its operations alone would allow 400 steps of 2.4 MB."""
    nodes = [node("GlobalAveragePool", ["x"], ["a"]), node("Softmax", ["a"], ["y"], axis=1)]
    ends = {"x": ((1, 3, 320, 320), TensorProto.FLOAT)}, {"y": ((1, 3, 1, 1), TensorProto.FLOAT)}
    summary = files_of(onnx_model(nodes, *ends, {}).SerializeToString()).summary
    assert 50 << 20 < budget.step_count(summary) * 8 * summary.inputs[0].size <= 128 << 20


def test_a_check_that_falls_back_on_a_few_inputs_says_so() -> None:
    files = files_of(tally())
    assert not jobs.generate_vectors(files, jobs.Effort.ONE_REFERENCE).remark
    found = jobs.generate_vectors(files, jobs.Effort.PLAIN)
    assert len(found.inputs[0]) == budget.GOLDEN_SAMPLES
    assert "only a few ordinary ones" in found.remark
