"""Transpositions that cancel are removed, and the results stay those of the reference."""

from __future__ import annotations

import numpy as np
import pytest

from tests.fuzz.graphs import tflite_moves
from tests.fuzz.graphs.cases import RIGHT, Case, verdict
from tests.fuzz.graphs.tflite_graph import TfliteGrower
from tests.support.retrained_models import with_broadcasts
from tinymlaas.compiler.layers import MoveLayer
from tinymlaas.compiler.pipeline import to_graph, to_program
from tinymlaas.compiler.switches import Switches
from tinymlaas.contract.models.model import ModelFormat

_WITHOUT = Switches(off=frozenset({"reshape-removal"}))


def _count_moved(model: bytes, switches: Switches, fmt: ModelFormat = ModelFormat.TFLITE) -> int:
    program = to_program(to_graph(model, fmt, switches), switches)
    return sum(step.layer.size for step in program.steps if isinstance(step.layer, MoveLayer))


def _start(seed: int = 0, *, quantised: bool = True) -> TfliteGrower:
    return TfliteGrower(np.random.default_rng(seed), quantised=quantised)


@pytest.mark.parametrize("quantised", [False, True], ids=["float", "int8"])
def test_a_block_of_bc_resnet_needs_no_transposition(quantised: bool) -> None:
    n = _start(quantised=quantised)
    y = n("RESHAPE", n("TRANSPOSE", n.input([1, 6, 5, 8]), [0, 3, 1, 2]), [1, 24, 2, 5])
    y = n("ADD", n("MUL", y, n.weights(24, 1, 1), table="Mul"), n.weights(24, 1, 1), table="Add")
    y = n("RESHAPE", y, [1, 8, 6, 5])
    row = n("TRANSPOSE", n("MEAN", y, [2], table="Reducer", keepDims=True), [0, 2, 3, 1])
    row = n(
        "CONV_2D", row, n.weights(8, 1, 1, 8), n.weights(8), table="Conv2D", strideH=1, strideW=1
    )
    y = n("ADD", n("TRANSPOSE", row, [0, 3, 1, 2]), y, table="Add")
    n.graph.outputs = [n("TRANSPOSE", y, [0, 2, 3, 1])]
    assert _count_moved(n.graph.file(), _WITHOUT) == 2 * 240 + 2 * 40
    assert _count_moved(n.graph.file(), Switches()) == 0
    assert verdict(Case(n.graph)).kind == RIGHT


def test_the_other_operand_of_a_sum_is_transposed_instead() -> None:
    n = _start()
    first = n("TRANSPOSE", n.input([1, 4, 6, 8]), [0, 2, 3, 1])
    total = n("ADD", first, n.input([1, 6, 8, 4]), table="Add")
    n.graph.outputs = [n("TRANSPOSE", total, [0, 3, 1, 2])]
    assert _count_moved(n.graph.file(), Switches()) == 192
    assert verdict(Case(n.graph)).kind == RIGHT


def test_a_transposition_is_not_moved_behind_two_readers() -> None:
    n = _start()
    y = n("TRANSPOSE", n.input([1, 9, 10]), [0, 2, 1])
    n.graph.outputs = [n("TANH", y), n("LOGISTIC", y)]
    assert _count_moved(n.graph.file(), Switches()) == 90


def test_a_broadcast_keeps_its_long_runs() -> None:
    n = _start()
    y = n("MUL", n("TRANSPOSE", n.input([1, 40, 3]), [0, 2, 1]), n.weights(3, 1), table="Mul")
    n.graph.outputs = [n("TRANSPOSE", y, [0, 2, 1])]
    assert _count_moved(n.graph.file(), Switches()) == 240


def test_an_updatable_module_keeps_its_transpositions() -> None:
    model = with_broadcasts(1)
    before = _count_moved(model, _WITHOUT, ModelFormat.ONNX)
    assert _count_moved(model, Switches(updatable=True), ModelFormat.ONNX) == before
    assert _count_moved(model, Switches(), ModelFormat.ONNX) < before / 4


@pytest.mark.parametrize("seeds", [range(10), pytest.param(range(10, 120), marks=pytest.mark.slow)])
def test_random_layers_between_transpositions_keep_their_results(seeds: range) -> None:
    rewritten = 0
    for seed in seeds:
        n = _start(seed, quantised=seed % 2 == 0)
        n.most_elements = 3000
        n.input([n.pick(1, 1, 2), n.between(2, 6), n.between(2, 9), n.pick(3, 8, 12)])
        n.grow([tflite_moves.transposed_and_back, tflite_moves.transpose], n.between(1, 3))
        model = n.graph.file()
        if _count_moved(model, Switches()) < _count_moved(model, _WITHOUT):
            found = verdict(Case(n.graph, options={"objective": n.pick("latency", "ram")}))
            assert (seed, found.kind) == (seed, RIGHT), found.why
            rewritten += 1
    assert rewritten > len(seeds) / 3
