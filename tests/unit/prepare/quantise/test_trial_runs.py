"""Trials that differ only behind the last weights share the run of the layers before."""

from __future__ import annotations

from types import SimpleNamespace

import numpy as np

from tinymlaas.models.graph import Graph, Tensor, constant, float_run
from tinymlaas.prepare.quantise.trial_runs import TrialRunner

SAMPLES = np.random.default_rng(0).normal(size=(5, 1, 1, 3)).astype(np.float32)


def make_graph(weight: float, offset: float) -> Graph:
    graph = Graph([Tensor((1, 3))])
    operands = graph.inputs[0], constant(weight * np.eye(3)), constant(np.zeros(3))
    x = graph.add("FULLY_CONNECTED", *operands, shape=(1, 3))
    for _ in range(4):
        x = graph.add("ADD", x, constant([[offset] * 3]), shape=(1, 3))
    graph.outputs = [x]
    return graph


def test_the_body_is_run_again_only_if_it_has_changed(monkeypatch):
    first_operators = []
    run_samples = float_run.run_samples

    def record_run(graph, samples):
        first_operators.append(graph.operators[0].name)
        return run_samples(graph, samples)

    monkeypatch.setattr(float_run, "run_samples", record_run)
    runner = TrialRunner(SimpleNamespace(samples=SAMPLES, playback=None))
    for weight, offset, body_runs in ((2, 1, 1), (2, 3, 1), (5, 3, 2)):
        outputs = runner.run(make_graph(weight, offset))
        np.testing.assert_allclose(outputs, weight * SAMPLES + 4 * offset, atol=1e-5)
        assert first_operators.count("FULLY_CONNECTED") == body_runs
