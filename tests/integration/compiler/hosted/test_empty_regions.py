"""Winograd's method leaves no noise where a later step needs a zero, and verification sees it."""

from __future__ import annotations

import platform

import numpy as np
import pytest

from tests.fuzz.graphs import cases, empty_regions
from tests.fuzz.graphs.onnx_graph import OnnxGrower
from tests.fuzz.graphs.single_graphs import onnx
from tests.support.optional import optional
from tinymlaas.compiler import build as compiler_build
from tinymlaas.compiler.switches import parse
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.workers.compilers.native.compile_model import build

pytestmark = pytest.mark.skipif(
    platform.machine() != "x86_64", reason=optional("needs an x86-64 machine")
)
CHANNELS = 32


def start_picture(*, bias: float = 0.0, padding: int = 1) -> tuple[OnnxGrower, str]:
    """Return a graph of one 3×3 layer, and its result. `bias` is the deviation of its biases."""
    n = onnx(18)
    n.most_elements = 30_000
    pictures = empty_regions.draw_pictures(n.rng, 16, 24)
    x = n.given([*pictures, n.rng.random(pictures[0].shape, np.float32) * 50])
    weights = n.rng.normal(0, 1 / 12, (CHANNELS, 16, 3, 3))
    return n, n("Conv", x, weights, n.rng.normal(0, bias, CHANNELS), pads=[padding] * 4)


def normalise(n: OnnxGrower, y: str) -> str:
    return n("Div", y, n("Max", n("ReduceL2", y, [1]), 1e-12))


def standardise(n: OnnxGrower, y: str) -> str:
    pixels = n("Transpose", y, perm=[0, 2, 3, 1])
    return n("LayerNormalization", pixels, np.ones(CHANNELS), epsilon=1e-6)


def magnify(n: OnnxGrower, y: str) -> str:
    channels = n.shape(y)[1]
    weights = 1e5 * np.eye(channels).reshape(channels, channels, 1, 1)
    return n("Tanh", n("Conv", n("Relu", y), weights))


def choose_classes(n: OnnxGrower, y: str) -> str:
    return n("ArgMax", y, axis=1)


def classify(n: OnnxGrower, y: str) -> str:
    features = n("Flatten", n("GlobalAveragePool", n("Relu", y)))
    return n("Add", n("MatMul", features, n.rng.normal(size=(CHANNELS, 10))), n.rng.normal(size=10))


def detect(n: OnnxGrower, y: str) -> str:
    """Add a head with YOLO's arithmetic on sizes, and a selection of the best."""
    head = n("Conv", n("Mul", y, n("Sigmoid", y)), n.weights(6, CHANNELS, 1, 1), n.weights(6))
    sizes = n("Div", n("Mul", n("Pow", n("Sigmoid", head), 2.0), 640.0), 2.0)
    return n("TopK", n("Flatten", sizes), [5], results=2)[0]


def make_case(n: OnnxGrower, output: str) -> cases.Case:
    n.graph.outputs = [output]
    n.graph.channel_axis = 1
    return cases.Case(n.graph, "x86-64", {"objective": "latency"})


def compile_source(n: OnnxGrower, output: str) -> str:
    model = make_case(n, output).graph.file()
    return build(model, "m_run", cases.TARGETS["x86-64"], parse({}), fmt=ModelFormat.ONNX).source


def ignore_sensitivity(monkeypatch: pytest.MonkeyPatch) -> None:
    """Plant the fault: every suitable layer uses Winograd's method on images of usual values."""
    monkeypatch.setattr(compiler_build, "mark_sensitive_convolutions", lambda program: program)


@pytest.mark.parametrize(
    ("end", "bias", "padding"),
    [
        (normalise, 0, 1),
        (normalise, 1e-3, 1),
        (normalise, 1e-3, 4),
        (standardise, 0, 1),
        (choose_classes, 0, 1),
        (lambda n, y: n("Sign", y), 1e-9, 1),
        (lambda n, y: n("HardSigmoid", y, alpha=1e5, beta=0.0), 0, 1),
        (magnify, 0, 1),
    ],
    ids=[
        "no bias",
        "small bias",
        "windows of padding",
        "epsilon",
        "classes",
        "tiny bias",
        "slope",
        "weights",
    ],
)
def test_results_are_right_beside_empty_regions(end, bias, padding, monkeypatch):
    n, y = start_picture(bias=bias, padding=padding)
    case = make_case(n, end(n, y))
    verdict = cases.verdict(case)
    assert verdict.kind == cases.RIGHT, verdict.why
    ignore_sensitivity(monkeypatch)
    assert cases.verdict(case).kind == cases.WRONG


@pytest.mark.parametrize(
    "end",
    [
        lambda n, y: n("Softmax", y, axis=1),
        lambda n, y: n("ArgMax", classify(n, y), axis=1),
        lambda n, y: n("LogSoftmax", classify(n, y)),
        lambda n, y: normalise(n, classify(n, y)),
        detect,
    ],
    ids=["segmentation", "class", "logarithms", "embedding", "detector"],
)
def test_ordinary_networks_keep_winograds_method_unchanged(end, monkeypatch):
    n, y = start_picture()
    output = end(n, y)
    source = compile_source(n, output)
    assert "vec_winograd_inputs(&shape" in source
    ignore_sensitivity(monkeypatch)
    assert compile_source(n, output) == source


def test_layer_with_a_bias_keeps_winograds_method_before_a_normalisation():
    n, y = start_picture(bias=0.1)
    assert "vec_winograd_inputs(&shape" in compile_source(n, normalise(n, y))


@pytest.mark.parametrize("end", [normalise, standardise, choose_classes])
def test_verification_finds_noise_in_empty_regions(end, monkeypatch):
    n, y = start_picture()
    case = make_case(n, end(n, y))
    assert cases.verify_by_product(case) == cases.PASSED
    ignore_sensitivity(monkeypatch)
    assert "different results" in cases.verify_by_product(case)


@pytest.mark.slow
def test_random_graphs_with_empty_regions_are_right():
    rngs = map(np.random.default_rng, range(60))
    all_cases = (cases.Case(empty_regions.draw_graph(rng), "x86-64") for rng in rngs)
    assert {cases.verdict(case).kind for case in all_cases} == {cases.RIGHT}
