"""Models with loops, as Keras writes them."""

from __future__ import annotations

import numpy as np

from tests.support.compiler.operators.options import (
    AddOptions,
    ConcatenationOptions,
    FullyConnectedOptions,
    GatherOptions,
    WhileOptions,
)
from tests.support.compiler.operators.running import Module, assert_equal
from tests.support.compiler.operators.schema import Model, Op, T
from tests.support.compiler.operators.simulate import CORES
from tinymlaas.compiler.built_module import BuiltModule
from tinymlaas.compiler.switches import parse
from tinymlaas.models.reference import IntegerReference, TfliteReference
from tinymlaas.workers.compilers.native.compile_model import build

_COUNT = T((), "int32")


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


_TURNS = 5
_STATE, _ROWS = T((1, 3), "float32"), T((_TURNS, 1, 3), "float32")


def _constant(model: Model, data: object, dtype: str = "int32") -> int:
    array = np.asarray(data, dtype)
    return model.add(T(array.shape, dtype, data=array))


def looping(*, first_row: int = 0, end: int | None = _TURNS) -> Model:
    """h = tanh(W h + x[t] + c), and all h. Without an `end`, an input says how many turns."""
    whole, test, body = Model(), Model(), Model()
    kinds = (_COUNT, _COUNT, _ROWS, _STATE, _ROWS, _STATE)
    count, last, *_ = [test.input(each) for each in kinds]
    test.outputs.append(test.op("LESS", [count, last], T((), "bool")))

    count, last, rows, state, given, offset = [body.input(each) for each in kinds]
    following = body.op("ADD", [count, _constant(body, 1)], _COUNT, AddOptions())
    weights = _constant(body, np.random.default_rng(0).normal(0, 0.5, (3, 3)), "float32")
    x = body.op("FULLY_CONNECTED", [state, weights, -1], _STATE, FullyConnectedOptions())
    place = body.op("ADD", [count, _constant(body, first_row)], _COUNT, AddOptions())
    for term in (body.op("GATHER", [given, place], _STATE, GatherOptions()), offset):
        x = body.op("ADD", [x, term], _STATE, AddOptions())
    x = body.op("TANH", [x], _STATE)
    row = body.op("RESHAPE", [x, _constant(body, [1, 1, 3])], T((1, 1, 3), "float32"))
    at = body.op("RESHAPE", [count, _constant(body, [1])], T((1,), "int32"))
    three = T((3,), "int32")
    at = body.op("CONCATENATION", [at, _constant(body, [0, 0])], three, ConcatenationOptions())
    rows = body.op("DYNAMIC_UPDATE_SLICE", [rows, row, at], _ROWS)
    body.outputs += [following, last, rows, x, given, offset]

    inputs = [_constant(whole, 0), whole.input(_COUNT) if end is None else _constant(whole, end)]
    inputs += [_constant(whole, np.zeros(_ROWS.shape), "float32"), *map(whole.input, kinds[3:])]
    outputs = [whole.add(each) for each in kinds]
    whole.operators.append(Op("WHILE", tuple(inputs), tuple(outputs), WhileOptions(1, 2)))
    whole.outputs += [outputs[0], *outputs[2:4], outputs[5]]
    whole.others += [test, body]
    return whole
