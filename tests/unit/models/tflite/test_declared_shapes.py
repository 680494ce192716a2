"""Files that say one thing twice are read as microcontrollers read them."""

from __future__ import annotations

import numpy as np

from tests.support.compiler.operators.options import DepthwiseConv2DOptions, TransposeConvOptions
from tests.support.compiler.operators.running import Oracle, assert_equal, compiled
from tests.support.compiler.operators.schema import Model, T
from tinymlaas.models.summary import inspect
from tinymlaas.models.tflite.model import read_tflite


def int8(rng: np.random.Generator, *shape: int) -> np.ndarray:
    return rng.integers(-127, 128, shape).astype(np.int8)


def check(data: bytes, tmp_path, shape: tuple[int, ...], *others: np.ndarray) -> None:
    """The static model computes what TFLM makes of the file as it is."""
    static = inspect(data, "m").model
    oracle, module, rng = Oracle(data), compiled(static, tmp_path), np.random.default_rng(5)
    saturated = [np.full(shape, value, np.int8) for value in (-128, 127, 0)]
    for values in (*saturated, *(int8(rng, *shape) for _ in range(5))):
        given = [*others, values]
        want = oracle.run(given, 1)
        assert_equal(module.run(given), want)
        assert_equal(Oracle(static).run(given, 1), want)


def test_bias_with_an_invalid_quantised_dimension_is_accepted(tmp_path) -> None:
    """So are all biases of TFLM's own person detection."""
    rng, scales = np.random.default_rng(1), np.linspace(0.01, 0.02, 4, dtype=np.float32)
    model = Model()
    x = model.input(T((1, 5, 5, 4), "int8", 0.02, 3))
    weights = model.add(T((1, 3, 3, 4), "int8", list(scales), 0, int8(rng, 1, 3, 3, 4), 3))
    values = rng.integers(-4000, 4000, 4)
    bias = model.add(T((4,), "int32", list(0.02 * scales), 0, values, axis=3))
    options = DepthwiseConv2DOptions(0, 1, 1, 1, 1, 1, 0)
    output = T((1, 5, 5, 4), "int8", 0.5, -4)
    model.outputs.append(model.op("DEPTHWISE_CONV_2D", (x, weights, bias), output, options))
    data = model.to_bytes()
    assert read_tflite(data).graphs[0].tensors[bias].quantization.dimension == 3
    check(data, tmp_path, (1, 5, 5, 4))


def test_transposed_convolution_ignores_its_shape_input_like_tflm(tmp_path) -> None:
    """TFLM reads the output tensor's shape, whatever that input holds."""
    rng, model = np.random.default_rng(1), Model()
    shape = model.input(T((4,), "int32"))
    x = model.input(T((1, 3, 3, 2), "int8", 0.02, 0))
    weights = model.add(T((5, 2, 2, 2), "int8", 0.01, 0, int8(rng, 5, 2, 2, 2)))
    options, output = TransposeConvOptions(0, 2, 2, 0), T((1, 6, 6, 5), "int8", 0.04, 0)
    model.outputs.append(model.op("TRANSPOSE_CONV", (shape, weights, x), output, options))
    check(model.to_bytes(), tmp_path, (1, 3, 3, 2), np.array([0, 3, 1, 2], np.int32))
