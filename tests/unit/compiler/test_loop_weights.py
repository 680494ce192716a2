"""A loop reads few weights from flash: they are copied to RAM, or their products leave the loop."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

from tests.support.compiler.loop_models import Recurrence
from tests.support.compiler.onnx_networks import Net
from tests.support.compiler.operators.running import UNOPTIMISED, Module
from tests.support.compiler.operators.simulate import CORES
from tests.support.compiler.updatable.running import Updated, lowered
from tinymlaas.compiler.built_module import BuiltModule
from tinymlaas.compiler.layers.float32 import RecurrentF32Layer
from tinymlaas.compiler.layers.loop import LoopLayer
from tinymlaas.compiler.layers.macs import macs_of
from tinymlaas.compiler.switches import parse
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.reference import OnnxReference
from tinymlaas.workers.compilers.native.compile_model import build

_CELLS = (("LSTM", {}), ("GRU", {}), ("GRU", {"linear_before_reset": 1}))


def count_loop_macs(built: BuiltModule) -> int:
    return sum(macs_of(x.layer) for x in built.program.steps if isinstance(x.layer, LoopLayer))


@pytest.mark.parametrize(
    "seed", [*range(4), *(pytest.param(n, marks=pytest.mark.slow) for n in range(4, 32))]
)
def test_products_with_the_input_leave_a_random_loop(seed: int, tmp_path: Path) -> None:
    rng = np.random.default_rng(seed)
    turns, depth, units = rng.integers(30, 50, 3).tolist()
    dtype = ("int8", "float32")[seed % 2]
    loop = Recurrence(dtype, turns, 1 + seed % 3 // 2, depth, units, gate=seed % 5 < 2, seed=seed)
    cores = ("m4", "m55", "m7") if dtype == "int8" else ("m4", "m7")
    built = loop.build(cores[seed // 2 % len(cores)], weights=rng.choice(["flash", "ram"]))
    assert count_loop_macs(built) == loop.state_macs
    loop.check(Module(built, tmp_path, UNOPTIMISED))


@pytest.mark.parametrize(
    "seed", [*range(6), *(pytest.param(n, marks=pytest.mark.slow) for n in range(6, 36))]
)
def test_products_leave_a_float_lstm_or_gru_that_outgrows_the_cache(seed: int, tmp_path: Path):
    rng = np.random.default_rng(seed)
    steps, depth, units = rng.integers((8, 30, 30), (20, 60, 50)).tolist()
    kind, attributes = _CELLS[seed % 3]
    rows = units * (4 if kind == "LSTM" else 3)
    n = Net(steps, int(rng.integers(1, 3)), depth)
    operands = [n.weights(2, rows, depth), n.weights(2, rows, units), n.weights(2, 2 * rows)]
    if kind == "LSTM" and rng.random() < 0.5:
        operands += ["", "", "", n.weights(2, 3 * units)]  # peepholes
    file = n.model(
        n(kind, "x", *operands, hidden_size=units, direction="bidirectional", **attributes)
    )
    target = CORES[("m33", "m55", "m7")[seed // 3 % 3]]
    built = build(file, "m_run", target, parse({"flash-cache": "16k"}), fmt=ModelFormat.ONNX)
    layers = [x.layer for x in built.program.steps if isinstance(x.layer, RecurrentF32Layer)]
    assert [layer.takes_products for layer in layers] == [True, True]
    x = rng.normal(size=n.inputs["x"]).astype(np.float32)
    (got,) = Module(built, tmp_path, UNOPTIMISED).run([x])
    np.testing.assert_allclose(got, OnnxReference(file).run([x])[0], atol=1e-5)


def test_products_stay_in_the_loop_where_memory_counts() -> None:
    loop = Recurrence("int8", turns=100)
    roomy = loop.build()
    assert count_loop_macs(roomy) == loop.state_macs
    for options in (
        {"max_ram": 2 * roomy.arena_bytes},
        {"objective": "ram"},
        {"objective": "flash"},
    ):
        built = loop.build(**options)
        assert count_loop_macs(built) == loop.state_macs + loop.input_macs
        assert built.arena_bytes < roomy.arena_bytes


@pytest.mark.parametrize("dtype", ["int8", "float32"])
@pytest.mark.parametrize("objective", ["latency", "flash"])
def test_the_constants_of_a_loop_are_copied_to_ram(dtype, objective, tmp_path: Path) -> None:
    loop = Recurrence(dtype, turns=4)
    built = loop.build(weights="ram", objective=objective)
    assert sum(each.data.nbytes for each in built.module.constants_read_in_place()) < 64
    loop.check(Module(built, tmp_path, UNOPTIMISED))


def test_the_constants_of_a_loop_get_scarce_ram_before_larger_ones() -> None:
    loop = Recurrence("int8", turns=16, depth=128, units=32)
    usual = loop.build(max_ram=9000)
    limit = usual.arena_bytes + 128 * 32 + 1300
    built = loop.build(weights="ram", max_ram=limit)
    assert count_loop_macs(built) == loop.state_macs
    left = [each.data.nbytes for each in built.module.constants_read_in_place()]
    (large,) = (size for size in left if size >= 32 * 32)
    assert large >= 128 * 32


def test_an_updatable_loop_keeps_its_products_and_takes_new_weights(tmp_path: Path) -> None:
    first, second = (Recurrence("int8", seed=seed) for seed in (1, 2))
    module = Updated(lowered(first.file), lowered(second.file), tmp_path)
    assert count_loop_macs(module.built) == first.state_macs + first.input_macs
    second.check(module)
