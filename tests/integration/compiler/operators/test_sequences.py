"""The specialised kernels of sequence models, at sizes that reach all their loops, against TFLM."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import numpy as np
import pytest

from tests.integration.compiler.operators.simulate import CORES, simulate
from tests.unit.compiler.operators.options import UnidirectionalSequenceLSTMOptions
from tests.unit.compiler.operators.random_cases import values
from tests.unit.compiler.operators.running import Oracle, assert_equal, compiled
from tests.unit.compiler.operators.schema import Model, T

Random = np.random.Generator
_RUNS = 3


def zero(rng: Random) -> int:
    return int(rng.integers(-128, 128))


def lstm(model: Model, rng: Random, depth: int, size: int, power: int, batch: int = 1) -> None:
    """Gates get factors on both sides of 1, so that some sums saturate."""
    one, hidden = 2.0 ** rng.uniform(-8, -5), (2.0 ** rng.uniform(-8.5, -6.5), zero(rng))
    scales = 2.0 ** rng.uniform(-11, -4, 8) / np.repeat([depth, size], 4) ** 0.25
    numbers = [model.input(T((5, batch, depth), "int8", one, zero(rng)))]
    for k, scale in enumerate(scales):
        shape = (size, depth if k < 4 else size)
        numbers.append(model.add(T(shape, "int8", scale, 0, rng.integers(-127, 128, shape))))
    numbers += [-1] * 3
    for scale in np.float32(one) * scales[:4].astype("f"):
        numbers.append(model.add(T((size,), "int32", scale, 0, rng.integers(-9000, 9000, size))))
    numbers += [-1, -1, model.add(T((batch, size), "int8", *hidden, variable=True))]
    numbers += [model.add(T((batch, size), "int16", 2.0**power, 0, variable=True)), *[-1] * 4]
    options = UnidirectionalSequenceLSTMOptions(4, float(rng.choice([0, 1, 10])), 0.0, True)
    target = T((5, batch, size), "int8", *hidden)
    model.outputs.append(model.op("UNIDIRECTIONAL_SEQUENCE_LSTM", numbers, target, options))


def lstms(rng: Random) -> Model:
    model = Model()
    sizes = [(1, 1), (3, 11), (16, 32), (29, 18), (101, 5), (48, 37)]
    for (depth, size), power in zip(
        sizes, rng.permutation([-18, -15, -13, -12, -11, -8]), strict=True
    ):
        lstm(model, rng, depth, size, int(power), batch=1 + (size == 11))
    return model


NETWORKS = [lstms]
networks = pytest.mark.parametrize("network", NETWORKS, ids=lambda each: each.__name__)


def _case(network: Callable[[Random], Model], seed: int) -> tuple[bytes, list, list]:
    rng = np.random.default_rng(seed)
    model = network(rng)
    data = model.to_bytes()
    oracle = Oracle(data)
    samples = [[values(rng, model.tensors[n]) for n in model.inputs] for _ in range(_RUNS)]
    return data, samples, [oracle.run(sample, len(model.outputs)) for sample in samples]


@pytest.mark.wide("lstms-m4", "lstms-m55")
@pytest.mark.parametrize("core", ["m0+", "m4", "m55", "rv32"])
@networks
def test_cores_equal_tflm(network: Callable[[Random], Model], core: str, tmp_path: Path) -> None:
    data, samples, wanted = _case(network, sum(core.encode()))
    _, ran = simulate(data, CORES[core], tmp_path, samples)
    for got, expected in zip(ran.outputs, wanted, strict=True):
        assert_equal(got, expected)


@pytest.mark.wide("lstms-m4")
@pytest.mark.parametrize("core", ["m0+", "m4", "m55"])
@networks
def test_the_plain_c_beside_assembly_equals_tflm(
    network: Callable[[Random], Model], core: str, tmp_path: Path
) -> None:
    data, samples, wanted = _case(network, 1)
    module = compiled(data, tmp_path, target=CORES[core])
    for sample, expected in zip(samples, wanted, strict=True):
        assert_equal(module.run(sample), expected)
