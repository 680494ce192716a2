"""Random networks in which layouts, shared operands and fused steps meet, against onnxruntime."""

from __future__ import annotations

import numpy as np
import pytest

from tests.support.compiler.float_builds import WAYS, checked
from tests.support.compiler.onnx_networks import Net, quantised
from tests.support.graph.from_onnx.quantised_forms import FORMS, assert_every_layer_within_one_step
from tests.support.pairwise import choose_count
from tinymlaas.models.graph.from_onnx.reading import OnnxModel


def network(seed: int) -> bytes:
    rng = np.random.default_rng(seed)

    def pick(*items):
        return items[rng.integers(len(items))]

    n = Net(pick(1, 1, 2), pick(1, 3, 8), pick(1, 4, 7), pick(3, 5, 6))
    shapes = dict(n.inputs)

    def grown(x: str) -> str:
        shape, axis = shapes[x], pick(1, 2, 3)
        size = [min(pick(1, 2, 3), side) for side in shape[2:]]
        window = {
            "strides": [pick(1, 1, 2), pick(1, 1, 3)],
            "pads": [pick(*range(k)) for k in size * 2],
        }
        other, depth = pick(*(name for name in shapes if shapes[name] == shape)), shape[1]
        return pick(
            lambda: n.conv(x, pick(1, 5, 8, 9), depth, *size, **window),
            lambda: n.conv(x, depth * pick(1, 2), 1, *size, group=depth, **window),
            lambda: n("Add", other, n.conv(x, depth, depth, *size, auto_pad="SAME_UPPER")),
            lambda: n(pick("MaxPool", "AveragePool"), x, kernel_shape=size, **window),
            lambda: n(pick("Relu", "Relu", "Tanh", "Identity"), x),
            lambda: n(pick("Add", "Sub", "Mul"), x, pick(other, n.weights(*shape[axis:]), 0.5)),
            lambda: n("Transpose", x, perm=[0, *rng.permutation([1, 2, 3])]),
            lambda: n("Reshape", x, [shape[0], *rng.permutation(shape[1:])]),
            lambda: n("Concat", x, other, axis=axis),
            lambda: n("Slice", x, [shape[axis] // 2], [99], [axis]),
            lambda: n("Pad", x, [0, pick(0, 0, 1), 1, 0, 0, 0, 0, 2]),
            lambda: n("Mul", x, n("ReduceMean", other, axes=pick([axis], [2, 3]))),
            lambda: n("MatMul", x, n.weights(shape[3], pick(2, 8))),
            lambda: n.normalised(x, depth),
        )()

    for _ in range(12):
        last = grown(pick(*[list(shapes)[-1]] * 6, *list(shapes)[-3:]))
        shapes[last] = OnnxModel(n.model(last)).rewriter.shape(last)
    scores = n.dense(n("Flatten", last), 3, int(np.prod(shapes[last][1:])))
    return n.model(scores, pick(*list(shapes)[1:]))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(choose_count(12, long=36)))
def test_random_network_matches_onnxruntime_in_float_and_quantised(seed, tmp_path):
    model = network(seed)
    checked(model, tmp_path, *list(WAYS.values())[seed % 3])
    assert_every_layer_within_one_step(quantised(model, **list(FORMS.values())[seed % 4]), tmp_path)
