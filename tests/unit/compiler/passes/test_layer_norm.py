"""A layer normalisation becomes one layer, which keeps TFLM's bits or onnxruntime's floats."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

from tests.fuzz.graphs import tflite_moves
from tests.fuzz.graphs.tflite_graph import TfliteGrower
from tests.support.compiler.kernels import firmware
from tests.support.compiler.onnx_networks import Net
from tests.support.compiler.operators.running import UNOPTIMISED, Module
from tinymlaas.compiler.layers.normalisation import (
    KerasLayerNormLayer,
    LayerNormF32Layer,
    LayerNormLayer,
)
from tinymlaas.compiler.switches import Switches
from tinymlaas.contract.device import CapabilityClass, Core, FloatAbi, Fpu
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.graph import constant, from_tflite
from tinymlaas.models.graph.centring import centre_normalisations
from tinymlaas.models.graph.float_run import run_samples
from tinymlaas.models.reference import OnnxReference, open_exact_reference
from tinymlaas.workers.compilers.native.compile_model import build

_M4F = CapabilityClass(core=Core.CORTEX_M4, dsp=True, fpu=Fpu.SINGLE, float_abi=FloatAbi.HARD)


def _list_kernels(model, name, target, switches=None, fmt=ModelFormat.TFLITE):
    built = build(model, name, target, switches or Switches(), fmt=fmt)
    return [(step.layer, code) for _, step, code in built.module.live_steps()]


def _grow(seed: int, size: int, move=tflite_moves.standardise, *, quantised=True) -> TfliteGrower:
    n = TfliteGrower(np.random.default_rng(seed), quantised=quantised)
    n.float_ends = False
    n.most_elements = 3000
    x = n.input([1, n.pick(1, 3, 7, 20), size])
    n.graph.outputs = [move(n, x)]
    return n


def _draw_int8_cases(
    board: str, count: int, move=tflite_moves.standardise, kind=LayerNormLayer
) -> list[firmware.Case]:
    sizes = (12, 16, 20, 32, 48, 76) if board == "m55" else (3, 8, 13, 16, 30, 48)
    cases = []
    for seed in range(count):
        graph = _grow(seed, sizes[seed % len(sizes)], move).graph
        kernels = _list_kernels(graph.file(), f"k{seed}", firmware.BOARDS[board].target)
        if [type(layer) for layer, _ in kernels] != [kind]:
            continue
        tflm = open_exact_reference(graph.file())
        (given,) = graph.samples()[(0, 4, 5)[seed % 3]]
        (expected,) = tflm.run([given])
        cases.append(firmware.Case(kernels[0][1], (given,), expected, seed % 2 == 0))
    assert len(cases) > 0.7 * count
    return cases


@pytest.mark.parametrize(
    ("board", "runner", "optimise", "count"),
    [
        ("m4", "m4", "-O2", 6),
        ("m55", "m55", "-O2", 6),
        pytest.param("m4", "m4", "-O0", 36, marks=pytest.mark.slow),
        pytest.param("m55", "m55", "-O0", 36, marks=pytest.mark.slow),
        pytest.param("m55", "host", "-O0", 6, marks=pytest.mark.slow),
        pytest.param("rv32", "rv32", "-Os", 6, marks=pytest.mark.slow),
    ],
)
def test_int8_keeps_the_bits_of_tflm(board, runner, optimise, count, tmp_path: Path) -> None:
    cases = _draw_int8_cases(board, count)
    answers = firmware.run(cases, firmware.BOARDS[runner], tmp_path, optimise)
    pairs = zip(cases, answers, strict=True)
    assert [case.kernel.function for case, ran in pairs if ran.wrong or ran.guards] == []


@pytest.mark.parametrize(
    ("board", "optimise", "count"),
    [
        ("m4", "-O2", 8),
        pytest.param("m4", "-O0", 60, marks=pytest.mark.slow),
        pytest.param("rv32", "-Os", 24, marks=pytest.mark.slow),
    ],
)
def test_int8_from_keras_keeps_the_bits_of_tflm(board, optimise, count, tmp_path: Path) -> None:
    cases = _draw_int8_cases(board, count, tflite_moves.keras_layer_norm, KerasLayerNormLayer)
    answers = firmware.run(cases, firmware.BOARDS[board], tmp_path, optimise)
    pairs = zip(cases, answers, strict=True)
    assert [case.kernel.function for case, ran in pairs if ran.wrong or ran.guards] == []


@pytest.mark.parametrize("seed", range(12))
def test_floats_from_keras_are_centred_first(seed: int) -> None:
    grown = _grow(seed, 13, tflite_moves.keras_layer_norm, quantised=False).graph
    graph = centre_normalisations(from_tflite.read(grown.file()))
    graph = graph.subgraph(graph.outputs)
    names = [operator.name for operator in graph.operators]
    assert names[:7] == ["MEAN", "SUB", "MUL", "MEAN", "ADD", "RSQRT", "MUL"]
    sample = grown.samples()[0]
    (centred,) = run_samples(graph, [sample])
    np.testing.assert_allclose(centred, grown.reference()(sample), atol=1e-5)


def test_mean_of_another_tensor_is_not_taken_for_a_normalisation() -> None:
    graph = from_tflite.read(
        _grow(0, 13, tflite_moves.keras_layer_norm, quantised=False).graph.file()
    )
    graph.operators[0].inputs[0] = constant(np.ones(graph.inputs[0].shape))
    assert centre_normalisations(graph) is graph


@pytest.mark.parametrize("switches", [Switches(updatable=True), Switches("flash")])
def test_updatable_and_small_modules_keep_their_steps(switches: Switches) -> None:
    assert len(_list_kernels(_grow(0, 16).graph.file(), "k", _M4F, switches)) >= 6


def test_steps_stay_if_another_reads_their_mean() -> None:
    graph = _grow(0, 16).graph
    graph.outputs.append(graph.nodes[0].outputs[0])
    assert len(_list_kernels(graph.file(), "k", _M4F)) >= 6


def _write_floats(form: str, shape: tuple[int, ...]) -> bytes:
    n = Net(*shape)
    if form == "operator":
        return n.model(n("LayerNormalization", "x", n.weights(shape[-1]), n.weights(shape[-1])))
    if form == "two axes":
        return n.model(n("LayerNormalization", "x", n.weights(*shape[-2:]), axis=-2))
    centred = n("Sub", "x", n("ReduceMean", "x", axes=[-1]))  # as PyTorch writes it before opset 17
    variance = n("ReduceMean", n("Pow", centred, 2.0), axes=[-1])
    y = n("Div", centred, n("Sqrt", n("Add", variance, 1e-3)))
    return n.model(n("Add", y, n.weights(shape[-1])))


@pytest.mark.parametrize("form", ["operator", "two axes", "expanded"])
@pytest.mark.parametrize("shape", [(1, 1, 9), (2, 5, 70)])
def test_floats_equal_those_of_onnxruntime(form, shape, tmp_path: Path) -> None:
    model = _write_floats(form, shape)
    built = build(model, "m_run", _M4F, Switches(), fmt=ModelFormat.ONNX)
    assert [type(step.layer) for _, step, _ in built.module.live_steps()] == [LayerNormF32Layer]
    module = Module(built, tmp_path, UNOPTIMISED)
    noise = np.random.default_rng(0).normal(size=shape).astype("f4")
    for x in (noise, noise / 1000, np.full_like(noise, 3)):
        np.testing.assert_allclose(module.run([x])[0], OnnxReference(model).run([x])[0], atol=2e-5)
    # onnxruntime's own variance loses its digits here, and a shift must change nothing.
    whole = np.rint(8 * noise)
    np.testing.assert_allclose(module.run([whole + 1e5])[0], module.run([whole])[0], atol=3e-3)
