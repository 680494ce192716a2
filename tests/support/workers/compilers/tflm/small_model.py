"""A small model for the tests of TFLM's adapter."""

import numpy as np

from tests.support.compiler.operators.schema import Model, T

SHAPE = (2, 3, 4)


def model():
    """Reshape (2, 3, 4) to (1, 24), int8: what an interpreter that copies computes too."""
    made = Model()
    source = made.input(T(SHAPE, "int8", 0.5, 3))
    target = made.add(T((2,), "int32", data=np.array([1, 24], np.int32)))
    made.outputs.append(made.op("RESHAPE", (source, target), T((1, 24), "int8", 0.5, 3)))
    return made.to_bytes()
