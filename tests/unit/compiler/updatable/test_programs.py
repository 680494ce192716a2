"""New weights work in streams, states, loops, strips, steps and front ends."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

import tinymlaas
from tests.fuzz.graphs import updatable as sweep
from tests.fuzz.graphs.tflite_graph import TfliteGrower
from tests.support.compiler import camera_front_ends, signal_front_ends
from tests.support.compiler.loop_models import looping
from tests.support.compiler.memory.strip_checks import TARGETS, cascades
from tests.support.compiler.operators.running import Oracle, assert_equal
from tests.support.compiler.stream.networks import tflite_network
from tests.support.compiler.stream.running import ending, recording
from tests.support.compiler.updatable.running import Updated, lowered, updatable
from tests.support.pairwise import choose_count, list_seeds
from tests.support.updatable import Training
from tests.support.workers.compilers.tvm import harness
from tinymlaas.compiler.layers.steps import Program, Value
from tinymlaas.compiler.passes.front_end import prepend_feature_extraction
from tinymlaas.contract.front_ends.image_front_end import ImageFrontEnd
from tinymlaas.contract.tensors import Quantization
from tinymlaas.models.features.extraction import Extractor
from tinymlaas.models.features.image import ImageExtractor
from tinymlaas.models.summary import inspect
from tinymlaas.module.verify.reference.front_ends import make_signals


@pytest.mark.parametrize(
    "numbers",
    [range(24), pytest.param(range(24, choose_count(56, long=600)), marks=pytest.mark.slow)],
    ids=["few", "more"],
)
def test_random_architectures_take_any_other_weights(numbers: range) -> None:
    verdicts = {number: sweep.judge(number) for number in numbers}
    assert not {n: v for n, v in verdicts.items() if v not in (sweep.RIGHT, sweep.LEFT_OUT)}
    assert [*verdicts.values()].count(sweep.RIGHT) > 0.8 * len(numbers)


@pytest.mark.parametrize("seed", list_seeds(quick=2, usual=4, long=12))
def test_a_stream_starts_from_the_idle_input_of_its_new_weights(seed: int, tmp_path: Path) -> None:
    first, second = (tflite_network(Training(seed, n), quantised=True) for n in (0, 1))
    axis, hop = second.axis, second.hop
    module = Updated(*(lowered(each.file, hop=hop) for each in (first, second)), tmp_path)
    (spec,), oracle = inspect(second.file, "model").summary.inputs, Oracle(second.file)
    length = spec.shape[axis]
    signal = recording(spec, axis, 40 * hop, np.random.default_rng(0))
    for end in range(length + hop, signal.shape[axis] + 1, hop):
        wanted = oracle.run([ending(signal, axis, end, length)], 1)
        assert_equal(module.run([ending(signal, axis, end, hop)]), wanted)


def _cell(training: int, *, same_scale: bool) -> TfliteGrower:
    n = TfliteGrower(Training(3, training), quantised=True)
    n.float_ends = False
    x, h = n.input([1, 6]), n.input([1, 8])
    if same_scale:
        n.graph.steps[h] = (1 / 128, 0)
    parts = [n("FULLY_CONNECTED", each, n.weights(8, n.shape(each)[1]), "") for each in (x, h)]
    new = n("TANH", n("ADD", *parts, table="Add"))
    n.graph.outputs = [new, n("FULLY_CONNECTED", new, n.weights(3, 8), "", table="FullyConnected")]
    return n


def test_a_state_may_get_another_scale_than_its_output(tmp_path: Path) -> None:
    first, second = _cell(0, same_scale=True).graph, _cell(1, same_scale=False).graph
    module = Updated(*(lowered(g.file(), state={"1": "0"}) for g in (first, second)), tmp_path)
    oracle, (scale, zero) = Oracle(second.file()), second.steps[second.inputs[1]]
    state = np.full((1, 8), zero, np.int8)
    for step in np.random.default_rng(0).integers(-128, 128, (50, 1, 6), np.int8):
        state, wanted = oracle.run([step, state], 2)
        state = (np.rint(state / 128 / float(scale)) + zero).clip(-128, 127).astype(np.int8)
        assert_equal(module.run([step]), [wanted])


def _tall_network(architecture: int, training: int) -> TfliteGrower:
    n = TfliteGrower(Training(architecture, training), quantised=True)
    n.most_elements, n.magnitudes, n.float_ends = 40_000, n.magnitudes[:2], False

    def conv(x: str, count: int, size: int, stride: int = 1, **how) -> str:
        operands = n.weights(count, size, size, n.shape(x)[3]), n.weights(count)
        return n("CONV_2D", x, *operands, table="Conv2D", strideH=stride, strideW=stride, **how)

    x = conv(n.input([1, n.pick(37, 48), 9, 1]), 16, 3, fusedActivationFunction=n.pick(0, 1))
    x = n("ADD", x, conv(n("TANH", conv(x, 8, 1)), 16, 3), table="Add")
    x = n("PAD", x, [[0, 0], [1, 1], [0, 0], [0, 0]])
    sizes = {"filterHeight": 3, "filterWidth": 1, "strideH": 1, "strideW": 1}
    x = conv(n("MAX_POOL_2D", x, table="Pool2D", padding=1, **sizes), 16, 3, 2)
    n.graph.outputs = [n("MEAN", x, [1, 2], table="Reducer", keepDims=False)]
    return n


@pytest.mark.parametrize("seed", list_seeds(quick=2, usual=len(TARGETS), long=10))
def test_strips_are_padded_with_the_new_zero_points(seed: int, tmp_path: Path) -> None:
    switches = updatable(objective="ram", steps=("none", "layers")[seed % 2])
    first, second = (_tall_network(seed, training).graph for training in (0, 1))
    programs = (lowered(graph.file(), switches) for graph in (first, second))
    module = Updated(*programs, tmp_path, switches, TARGETS[seed % len(TARGETS)])
    assert max(len(cascade.steps) for cascade in cascades(module.built)) > 3
    for graph in (second, first):  # two sets of weights take turns in one arena
        for sample in graph.samples():
            assert_equal(module.run(sample), Oracle(graph.file()).run(sample, 1))
        module.constants = None


def test_the_body_of_a_loop_takes_new_weights(tmp_path: Path) -> None:
    first, second = looping(), looping()
    tensors = second.others[1].tensors
    (at,) = (n for n, tensor in enumerate(tensors) if tensor.shape == (3, 3))
    tensors[at] = replace(tensors[at], data=tensors[at].data.T * 2)
    module = Updated(lowered(first.to_bytes()), lowered(second.to_bytes()), tmp_path)
    inputs, wanted = harness.reference(second.to_bytes(), np.random.default_rng(0))
    for got, expected in zip(module.run(inputs), wanted, strict=True):
        np.testing.assert_allclose(got, expected, atol=1e-6)


def _refit(end):
    """Return a front end with other scaling, for a network with another quantisation."""
    keys = {"mean": [99.0], "deviation": [70.0]}
    if not isinstance(end, ImageFrontEnd):
        found = end.features.definition
        keys = {"scale": 0.7 * found.scale, "offset": 0.25, "clip": [-50, 900]}
        if found.kind != "motion":
            keys |= {"mean": np.linspace(-1, 1, found.width).tolist(), "std": 1.5}
    features = tinymlaas.read_features(end.features.model_dump() | keys)
    steps = end.feeds.quantization
    if steps is not None:
        steps = Quantization(scale=steps.scale * 1.3, zero_point=steps.zero_point // 2)
    feeds = end.feeds.model_copy(update={"quantization": steps, "name": "renamed"})
    return end.model_copy(update={"features": features, "feeds": feeds})


def _side_by_side(ends: list) -> Program:
    values = {n: Value("x", end.feeds.shape, end.feeds.dtype) for n, end in enumerate(ends)}
    program = Program(values, (), tuple(values), tuple(values))
    for end in ends:
        program = prepend_feature_extraction(program, end)
        program = replace(program, inputs=(*program.inputs[1:], program.inputs[0]))
    return program


@pytest.mark.parametrize("fpu", [True, False])
@pytest.mark.parametrize(
    "make",
    [signal_front_ends.kinds, pytest.param(signal_front_ends.variants, marks=pytest.mark.slow)],
)
def test_front_ends_take_new_scaling(make, fpu: bool, tmp_path: Path) -> None:
    first = make(fpu=fpu)
    second = [_refit(end) for end in first]
    module = Updated(_side_by_side(first), _side_by_side(second), tmp_path)
    extractors = [Extractor(end) for end in second]
    for sample in zip(*(make_signals(e, np.random.RandomState(0), 3) for e in second), strict=True):
        wanted = [each([signal])[0] for each, signal in zip(extractors, sample, strict=True)]
        assert_equal(module.run(sample), wanted)


def test_cameras_take_new_scaling(tmp_path: Path) -> None:
    first = camera_front_ends.front_ends(12)
    second, rng = [_refit(end) for end in first], np.random.default_rng(0)
    module = Updated(_side_by_side(first), _side_by_side(second), tmp_path)
    frames = [rng.integers(0, 256, end.input.shape, np.uint8) for end in second]
    wanted = [ImageExtractor(end)([frame])[0] for end, frame in zip(second, frames, strict=True)]
    assert_equal(module.run(frames), wanted)
