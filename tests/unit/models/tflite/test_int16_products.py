"""Attention as LiteRT's converter and ai-edge-quantizer write it with 16-bit activations."""

import numpy as np

from tests.support.compiler.operators.options import FullyConnectedOptions
from tests.support.compiler.operators.schema import Model, T
from tinymlaas.models.reference import open_exact_reference
from tinymlaas.models.summary import inspect


def test_a_dense_layer_with_computed_int16_weights_becomes_the_same_product():
    model = Model()
    values = model.input(T((1, 1, 5, 4), "int16", 1e-4))
    weights = model.input(T((3, 4), "int16", 2**-15))
    options = FullyConnectedOptions(keep_num_dims=True)
    result = T((1, 1, 5, 3), "int16", 4e-4)
    model.outputs.append(model.op("FULLY_CONNECTED", (values, weights, -1), result, options))
    inspected = inspect(model.to_bytes(), "m")
    assert [use.name for use in inspected.summary.operators] == ["BATCH_MATMUL"]
    rng = np.random.default_rng(0)
    left, right = (rng.integers(-32767, 32767, x.shape, "int16") for x in inspected.summary.inputs)
    (product,) = open_exact_reference(inspected.model).run([left, right])
    assert np.abs(product - left.astype(float) @ right.T * 2**-17).max() <= 1
