"""Well-formed operators, each of which a test then damages in one way."""

from __future__ import annotations

import numpy as np

from tests.support.compiler.operators.networks import KIND
from tests.support.compiler.operators.options import (
    Conv2DOptions,
    SVDFOptions,
    UnidirectionalSequenceLSTMOptions,
)
from tests.support.compiler.operators.schema import Model, T


def svdf(features: tuple[int, ...], times: tuple[int, ...], biases: int = 4) -> Model:
    model = Model()
    numbers = [
        model.input(T((1, 4), *KIND)),
        model.add(T(features, "int8", 0.1, 0, np.ones(features, np.int8))),
        model.add(T(times, "int16", 0.1, 0, np.ones(times, np.int16))),
        model.add(T((biases,), "int32", 0.1, 0, np.ones(biases, np.int32))),
        model.add(T((1, 8), "int16", 0.1, 0, variable=True)),
    ]
    model.outputs.append(model.op("SVDF", numbers, T((1, 4), *KIND), SVDFOptions(1, 0)))
    return model


def lstm(cell_scale: float, states: int = 3) -> Model:
    """Three units over three steps of four inputs; `states` are what the hidden state holds."""
    model = Model()
    rng = np.random.default_rng(3)
    numbers = [model.input(T((3, 1, 4), "int8", 0.02, 0))]
    for depth in (4,) * 4 + (3,) * 4:
        data = rng.integers(-127, 128, (3, depth)).astype(np.int8)
        numbers.append(model.add(T((3, depth), "int8", 0.01, 0, data)))
    numbers += [-1] * 3
    numbers += [model.add(T((3,), "int32", 2e-4, 0, np.full(3, 9000))) for _ in range(4)]
    numbers += [-1] * 2
    numbers.append(model.add(T((1, states), "int8", 1 / 128, 0, variable=True)))
    numbers.append(model.add(T((1, 3), "int16", cell_scale, 0, variable=True)))
    numbers += [-1] * 4
    options = UnidirectionalSequenceLSTMOptions(4, 0.0, 0.0, True)
    target = T((3, 1, 3), "int8", 1 / 128, 0)
    model.outputs.append(model.op("UNIDIRECTIONAL_SEQUENCE_LSTM", numbers, target, options))
    return model


def biased(bias: int, zero: int) -> Model:
    """One weight of 1 and a scale ratio of 1 - 2^-28: what is requantised is almost the bias."""
    model = Model()
    source = model.input(T((1, 1, 1, 1), "int8", 1 + 512 * 2.0**-23, 0))
    data = np.ones((1, 1, 1, 1), np.int8)
    weights = model.add(T((1, 1, 1, 1), "int8", 1 - 1024 * 2.0**-24, 0, data))
    biases = model.add(T((1,), "int32", 1.0, 0, np.array([bias], np.int32)))
    options = Conv2DOptions(0, 1, 1, 1, 1, 0)
    target = T((1, 1, 1, 1), "int8", 1.0, zero)
    model.outputs.append(model.op("CONV_2D", (source, weights, biases), target, options))
    return model
