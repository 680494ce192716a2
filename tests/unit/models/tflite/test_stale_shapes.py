"""TFLM computes of the static model what LiteRT computes of a file with stale shapes."""

import numpy as np
import pytest

from tests.support.compiler.operators.running import Oracle
from tests.support.workers.compilers.tvm import harness
from tests.support.workers.compilers.tvm.tflite_models import Op, Tensor, build
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.file_check import check_format
from tinymlaas.models.summary import fix_shapes


def ints(*values: object) -> Tensor:
    return Tensor(np.shape(values), "int32", np.int32(values))


def int8(*shape: int) -> Tensor:
    return Tensor(shape, "int8", scale=0.1, zero_point=-20)


def dilated(given, inner, result, paddings, crops) -> bytes:
    """Return what stands around a dilated convolution. As in Keras' files, each batch is 1."""
    tensors = [int8(1, *given), ints(*[2] * len(crops)), ints(*paddings), int8(1, *inner)]
    tensors += [int8(1, *inner), ints(*crops), int8(1, *result)]
    operators = [
        Op("SPACE_TO_BATCH_ND", [0, 1, 2], [3]),
        Op("ADD", [3, 3], [4], "AddOptions"),
        Op("BATCH_TO_SPACE_ND", [4, 1, 5], [6]),
    ]
    return build(tensors, operators, [0], [6])


def over_time() -> bytes:
    """Return a layer for each step of a sequence, whose steps are reshaped into the batch."""
    tensors = [Tensor((1, 3, 4)), ints(-1, 4), Tensor((1, 4)), Tensor((1, 4)), ints(-1, 3, 4)]
    operators = [Op("RESHAPE", [0, 1], [2]), Op("ABS", [2], [3]), Op("RESHAPE", [3, 4], [5])]
    return build([*tensors, Tensor((1, 3, 4))], operators, [0], [5])


MODELS = {
    "causal": dilated((6, 2), (3, 2), (6, 2), [[0, 0]], [[0, 0]]),
    "padded": dilated((5, 2), (4, 2), (7, 2), [[2, 1]], [[0, 1]]),
    "image": dilated((5, 6, 2), (4, 4, 2), (7, 7, 2), [[2, 1], [1, 1]], [[0, 1], [1, 0]]),
    "over time": over_time(),
}


@pytest.mark.parametrize("name", MODELS)
def test_both_interpreters_agree_with_litert_on_the_file(name: str) -> None:
    static = fix_shapes(MODELS[name], ModelFormat.TFLITE, {}).model
    assert check_format(static, name) is ModelFormat.TFLITE
    assert fix_shapes(static, ModelFormat.TFLITE, {}).model == static
    inputs, wanted = harness.reference(MODELS[name], np.random.default_rng(0))
    np.testing.assert_array_equal(Oracle(static).run(inputs, 1), wanted)
    np.testing.assert_array_equal(harness.reference(static, np.random.default_rng(0))[1], wanted)
