"""A loop reads few weights from flash: they are copied to RAM, or their products leave the loop."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

from tests.integration.compiler.operators.simulate import CORES
from tests.unit.compiler.onnx_networks import Net
from tests.unit.compiler.operators.options import (
    AddOptions,
    FullyConnectedOptions,
    GatherOptions,
    WhileOptions,
)
from tests.unit.compiler.operators.running import UNOPTIMISED, Module, assert_equal
from tests.unit.compiler.operators.schema import Model, Op, T
from tests.unit.compiler.updatable.running import Updated, lowered
from tinymlaas.compiler.built_module import BuiltModule
from tinymlaas.compiler.layers.float32 import RecurrentF32Layer
from tinymlaas.compiler.layers.loop import LoopLayer
from tinymlaas.compiler.layers.macs import macs_of
from tinymlaas.compiler.switches import parse
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.reference import IntegerReference, OnnxReference, TfliteReference
from tinymlaas.workers.compilers.native.compile_model import build

_COUNT = T((), "int32")
_CELLS = (("LSTM", {}), ("GRU", {}), ("GRU", {"linear_before_reset": 1}))


class Recurrence:
    """h = tanh(relu(W x[t]) + U h), and as a second output the last W x[t].

    With `gate`, the loop itself also reads x[t], which is then added to a third state.
    """

    def __init__(self, dtype, turns=24, batch=1, depth=32, units=40, *, gate=False, seed=0):
        self.rng = np.random.default_rng(seed)
        self.dtype = dtype
        self.input_macs = turns * batch * depth * units
        self.state_macs = turns * batch * units * units
        state = self._tensor(batch, units, scale=1 / 128)
        product = self._tensor(batch, units)
        row = self._tensor(batch, depth)
        kinds = (_COUNT, state, product, row, self._tensor(turns, batch, depth))
        whole, test, body = Model(), Model(), Model()
        count, *_ = [test.input(each) for each in kinds]
        test.outputs.append(test.op("LESS", [count, self._count(test, turns)], T((), "bool")))
        count, hidden, _, total, sequence = [body.input(each) for each in kinds]
        following = body.op("ADD", [count, self._count(body, 1)], _COUNT, AddOptions())
        x = body.op("GATHER", [sequence, count], row, GatherOptions())
        terms = [self._dense(body, x, product, 1), self._dense(body, hidden, product, 0)]
        hidden = body.op("TANH", [body.op("ADD", terms, product, AddOptions())], state)
        total = body.op("ADD", [total, x if gate else total], row, AddOptions())
        body.outputs += [following, hidden, terms[0], total, sequence]
        inputs = (self._count(whole, 0), *map(whole.input, kinds[1:]))
        outputs = [whole.add(each) for each in kinds]
        whole.operators.append(Op("WHILE", inputs, tuple(outputs), WhileOptions(1, 2)))
        whole.outputs += outputs[1:4]
        whole.others += [test, body]
        self.file = whole.to_bytes()
        self._shapes = [each.shape for each in kinds[1:]]

    def _tensor(self, *shape: int, scale: float = 0.02) -> T:
        return T(shape, self.dtype, None if self.dtype == "float32" else scale)

    def _count(self, model: Model, value: int) -> int:
        return model.add(T((), "int32", data=np.array(value)))

    def _dense(self, model: Model, x: int, result: T, activation: int) -> int:
        shape = (result.shape[1], model.tensors[x].shape[1])
        steps = self.rng.integers(-127, 128, shape)
        weights = T(shape, "int8", 0.002, 0, steps)
        if self.dtype == "float32":
            weights = T(shape, "float32", data=steps * self.rng.uniform(0.001, 0.002, shape))
        options = FullyConnectedOptions(activation)
        return model.op("FULLY_CONNECTED", [x, model.add(weights), -1], result, options)

    def build(self, core: str = "m4", **options: object) -> BuiltModule:
        switches = parse({name.replace("_", "-"): str(value) for name, value in options.items()})
        return build(self.file, "m_run", CORES[core], switches)

    def check(self, module: Module) -> None:
        for _ in range(2):
            if self.dtype == "int8":
                inputs = [self.rng.integers(-99, 99, x).astype(np.int8) for x in self._shapes]
                assert_equal(module.run(inputs), IntegerReference(self.file).run(inputs))
                continue
            inputs = [self.rng.normal(size=x).astype(np.float32) for x in self._shapes]
            wanted = TfliteReference(self.file).run(inputs)
            for got, want in zip(module.run(inputs), wanted, strict=True):
                np.testing.assert_allclose(got, want, rtol=1e-4, atol=1e-4)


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
