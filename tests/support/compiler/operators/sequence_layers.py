"""An LSTM of a given size."""

from __future__ import annotations

import numpy as np

from tests.support.compiler.operators.options import UnidirectionalSequenceLSTMOptions
from tests.support.compiler.operators.schema import Model, T

Random = np.random.Generator


def zero(rng: Random) -> int:
    return int(rng.integers(-128, 128))


def lstm(
    model: Model, rng: Random, depth: int, size: int, power: int, *, batch: int = 1, steps: int = 5
) -> None:
    """Gates get factors on both sides of 1, so that some sums saturate."""
    one, hidden = 2.0 ** rng.uniform(-8, -5), (2.0 ** rng.uniform(-8.5, -6.5), zero(rng))
    scales = 2.0 ** rng.uniform(-11, -4, 8) / np.repeat([depth, size], 4) ** 0.25
    numbers = [model.input(T((steps, batch, depth), "int8", one, zero(rng)))]
    for k, scale in enumerate(scales):
        shape = (size, depth if k < 4 else size)
        numbers.append(model.add(T(shape, "int8", scale, 0, rng.integers(-127, 128, shape))))
    numbers += [-1] * 3
    for scale in np.float32(one) * scales[:4].astype("f"):
        numbers.append(model.add(T((size,), "int32", scale, 0, rng.integers(-9000, 9000, size))))
    numbers += [-1, -1, model.add(T((batch, size), "int8", *hidden, variable=True))]
    numbers += [model.add(T((batch, size), "int16", 2.0**power, 0, variable=True)), *[-1] * 4]
    options = UnidirectionalSequenceLSTMOptions(4, float(rng.choice([0, 1, 10])), 0.0, True)
    target = T((steps, batch, size), "int8", *hidden)
    model.outputs.append(model.op("UNIDIRECTIONAL_SEQUENCE_LSTM", numbers, target, options))


def float_lstm(model: Model, rng: Random, x: int, size: int) -> int:
    """Add an LSTM of floats over the tensor `x` [batch, steps, depth], and return its output."""
    batch, steps, depth = model.tensors[x].shape
    shapes = [(size, depth)] * 4 + [(size, size)] * 4 + [None] * 3 + [(size,)] * 4 + [None] * 2
    numbers = [
        model.add(T(shape, "float32", data=rng.normal(0, 1, shape).astype("f"))) if shape else -1
        for shape in shapes
    ]
    numbers += [model.add(T((batch, size), "float32", variable=True)) for _ in range(2)] + [-1] * 4
    options = UnidirectionalSequenceLSTMOptions(4, 0.8)
    target = T((batch, steps, size), "float32")
    return model.op("UNIDIRECTIONAL_SEQUENCE_LSTM", [x, *numbers], target, options)
