"""An SVDF layer of a given size."""

from __future__ import annotations

import numpy as np

from tests.support.compiler.operators.options import SVDFOptions
from tests.support.compiler.operators.schema import Model, T


def svdf(reach: float, dtype: str = "int8", zero_point: int = 0) -> Model:
    """An SVDF whose extreme inputs give a state of `reach` steps."""
    model, largest = Model(), 100 * (127 + 28) + 50 * (128 - 28)
    inputs = (
        model.input(T((1, 2), "int8", 0.5, -28)),
        model.add(T((2, 2), "int8", 0.25, 0, np.array([[3, 1], [100, -50]]))),
        model.add(T((2, 3), dtype, 0.001, 0, np.arange(6).reshape(2, 3) * 20)),
        model.add(T((2,), "int32", 0.001 * largest / 8 / reach, 0, np.zeros(2))),
        model.add(T((1, 6), dtype, largest / 8 / reach, zero_point, variable=True)),
    )
    model.outputs.append(model.op("SVDF", inputs, T((1, 2), "int8", 4.0, 0), SVDFOptions(1, 0)))
    return model
