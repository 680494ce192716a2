"""Models in float64 compute what onnxruntime and LiteRT do, but without their rounding."""

from __future__ import annotations

import numpy as np
import pytest
from onnx import TensorProto, helper

from tests.fuzz.graphs import onnx_moves, tflite_moves
from tests.support.compiler.onnx_networks import NETWORKS, Net, samples
from tests.support.models.builders import onnx_model
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.summary import inspect
from tinymlaas.module.verify.reference.runners import ModelFiles, RuntimeFactory


def runners_of(model: bytes) -> RuntimeFactory:
    found = inspect(model, "model")
    return RuntimeFactory(ModelFiles(found.summary, found.model), [])


def assert_alike(runners: RuntimeFactory, sample) -> None:
    pairs = zip(
        runners.open_float64_runtime().run(sample), runners.open_standard().run(sample), strict=True
    )
    for exact, rounded in pairs:
        assert exact.dtype == rounded.dtype
        np.testing.assert_allclose(exact, rounded, rtol=1e-3, atol=1e-4)


@pytest.mark.parametrize("name", NETWORKS)
def test_float64_onnx_networks_match_onnxruntime(name):
    model = NETWORKS[name]()
    assert_alike(runners_of(model), [next(iter(samples(model, 1)))])


@pytest.mark.parametrize("moves", [onnx_moves, tflite_moves])
def test_float64_random_graphs_match_the_reference(moves):
    for seed in range(30):
        graph = moves.grown(np.random.default_rng(seed), quantised=False, mixed=False)
        assert_alike(runners_of(graph.file()), graph.samples()[0])


def test_a_spent_budget_is_a_refusal_at_whichever_call_it_ends(monkeypatch):
    n = Net(1, 4)
    runners = runners_of(n.model(n("Relu", "x")))
    sample = [np.ones((1, 4), np.float32)]
    runners.open_float64_runtime().run(sample)  # so that no import is interrupted below
    for budget in range(300):
        monkeypatch.setattr("tinymlaas.module.verify.reference.runners._MAX_FLOAT64_CALLS", budget)
        runtime = runners.open_float64_runtime()
        with pytest.raises(UnsupportedModel):
            list(map(runtime.run, [sample] * (budget + 1)))
        with pytest.raises(UnsupportedModel):
            runtime.run(sample)


def test_nothing_is_rounded_between_the_operators():
    n = Net(1, 1, 4)
    shifted = n("Conv", n("Add", "x", 1e8), np.ones((1, 1, 1)))
    runners = runners_of(
        n.model(n("Sub", n("Cast", shifted, to=1), n("Constant", value_float=1e8)))
    )
    x = np.float32([[[0.25, 1, -2, 3]]])
    np.testing.assert_array_equal(runners.open_float64_runtime().run([x])[0], x)
    assert not runners.open_standard().run([x])[0].any()


@pytest.mark.parametrize(
    ("operator", "groups"), [("GroupNormalization", 2), ("InstanceNormalization", 4)]
)
def test_groups_are_normalised_without_rounding(operator: str, groups: int):
    """In float32 the offset leaves the inputs only one digit."""
    given = {"num_groups": groups} if operator == "GroupNormalization" else {}
    nodes = [
        helper.make_node("Add", ["x", "offset"], ["a"]),
        helper.make_node(operator, ["a", "scale", "bias"], ["y"], **given),
    ]
    scale, bias = np.float32([1, 2, 3, 4]), np.float32([0, 1, 0, -1])
    ends = [{name: ((1, 4, 5), TensorProto.FLOAT)} for name in "xy"]
    model = onnx_model(nodes, *ends, {"offset": np.float32([1e6]), "scale": scale, "bias": bias})
    model.opset_import[0].version, model.ir_version = 21, 10
    x = np.random.default_rng(0).normal(size=(1, 4, 5)).astype("f4")
    standard = [(g - g.mean()) / np.sqrt(g.var() + 1e-5) for g in np.split(x[0], groups)]
    (found,) = runners_of(model.SerializeToString()).open_float64_runtime().run([x])
    expected = np.concatenate(standard) * scale[:, None] + bias[:, None]
    np.testing.assert_allclose(found[0], expected, atol=1e-5)
