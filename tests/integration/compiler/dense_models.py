"""A dense network of a given size, for cores of 8 and 16 bits."""

from __future__ import annotations

import numpy as np

from tests.support.compiler.operators.options import FullyConnectedOptions
from tests.support.compiler.operators.schema import Model, T


def dense_model(channels: int, taps: int, weight_scale: float) -> bytes:
    """Return a TFLite file with one int8 dense layer, which has random weights and no bias."""
    model, rng, shape = Model(), np.random.default_rng(0), (channels, taps)
    weights = model.add(T(shape, scale=weight_scale, data=rng.integers(-127, 128, shape)))
    inputs = [model.input(T((1, taps), scale=0.1, zero=5)), weights, -1]
    options = FullyConnectedOptions(0, 0, False)
    model.outputs.append(model.op("FULLY_CONNECTED", inputs, T((1, channels), scale=0.1), options))
    return model.to_bytes()
