"""A PAD merges into the pool after it wherever the results stay the same."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

from tests.support.compiler.onnx_networks import Net
from tests.support.compiler.operators.networks import KIND, both, conv, int32, kinds, weights_of
from tests.support.compiler.operators.options import Pool2DOptions
from tests.support.compiler.operators.schema import Model, T
from tests.support.compiler.stream.running import Module
from tinymlaas.compiler.layers import MoveLayer
from tinymlaas.models.onnx.ort import ort

VALID, LINEAR, RELU = 1, 0, 1


def stem(
    pool: str, activation: int, window: tuple[int, int], sides: int = 1, fill: int | None = None
) -> Model:
    """A convolution, a PAD of `sides` pixels all round, and a pool of stride 2."""
    model = Model()
    x = model.input(T((1, 9, 10, 3), *KIND))
    x = conv(model, x, weights_of((5, 3, 3, 3)), (1, 9, 10, 5), act=activation)
    steps = ("int8", model.tensors[x].scale, model.tensors[x].zero)
    height, width = 9 + 2 * sides, 10 + 2 * sides
    operands = [x, int32(model, [[0, 0], [sides] * 2, [sides] * 2, [0, 0]])]
    if fill is not None:
        operands.append(model.add(T((1,), *steps, data=np.array([fill], np.int8))))
    x = model.op("PAD" if fill is None else "PADV2", operands, T((1, height, width, 5), *steps))
    shape = (1, (height - window[0]) // 2 + 1, (width - window[1]) // 2 + 1, 5)
    options = Pool2DOptions(VALID, 2, 2, window[1], window[0], LINEAR)
    model.outputs.append(model.op(pool, (x,), T(shape, *steps), options))
    return model


@pytest.mark.parametrize(
    ("activation", "sides", "fill", "merged"),
    [
        (RELU, 1, None, True),
        (RELU, 2, None, True),
        (LINEAR, 1, -128, True),
        (LINEAR, 1, None, False),  # zero is larger than a window of negative values
        (RELU, 1, 40, False),
        (RELU, 3, None, False),  # the first window has no pixel
    ],
)
def test_padding_merges_into_max_pool_if_it_is_never_the_maximum(
    activation: int, sides: int, fill: int | None, merged: bool, tmp_path: Path
) -> None:
    model = stem("MAX_POOL_2D", activation, (3, 3), sides, fill)
    with_, _ = both(model, tmp_path, "pad-fusion")
    assert (MoveLayer not in kinds(with_)) is merged


@pytest.mark.parametrize(("window", "fill"), [((3, 3), None), ((2, 3), None), ((5, 5), 17)])
def test_an_average_counts_the_merged_padding(
    window: tuple[int, int], fill: int | None, tmp_path: Path
) -> None:
    model = stem("AVERAGE_POOL_2D", LINEAR, window, fill=fill)
    with_, _ = both(model, tmp_path, "pad-fusion")
    assert MoveLayer not in kinds(with_)


@pytest.mark.parametrize(("activation", "in_strips"), [("Relu", True), ("Tanh", False)])
def test_strips_pass_through_a_padded_float_pool_after_a_relu(
    activation: str, in_strips: bool, tmp_path: Path
) -> None:
    n = Net(1, 1, 32, 32)
    x = n("Pad", n(activation, n.conv("x", 16, 1, 3, 3, pads=[1] * 4)), [0, 0, 1, 1] * 2)
    x = n("MaxPool", x, kernel_shape=[3, 3], strides=[2, 2])
    file = n.model(n.conv(x, 1, 16, 1, 1))
    module = Module(file, tmp_path, {"objective": "ram"})
    image = np.random.default_rng(0).normal(size=(1, 1, 32, 32)).astype("f4")
    # onnxruntime's optimiser merges a Pad of zeros into a MaxPool even where they would win.
    options = ort.SessionOptions()
    options.graph_optimization_level = ort.GraphOptimizationLevel.ORT_DISABLE_ALL
    (wanted,) = ort.InferenceSession(file, options).run(None, {"x": image})
    np.testing.assert_allclose(module.run([image])[0], wanted, 0, 1e-5)
    assert (module.compiled.arena.size < 32 * 32 * 16 * 4 / 2) is in_strips
