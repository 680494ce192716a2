"""LiteRT computes a residual block rightly, as a reference and in calibration."""

import numpy as np
import pytest

from tests.support.workers.compilers.tvm.tflite_models import Op, Tensor, build
from tinymlaas.models.graph import float_run, from_tflite
from tinymlaas.models.reference import TfliteReference

X = np.arange(-8, 8, dtype=np.float32).reshape(1, 16)


def residual_block() -> bytes:
    """b = 2x + 1, in place; the result is 3b + b, whose product reads b through a RESHAPE."""
    row, square = Tensor((1, 16)), Tensor((4, 4))
    constants = [
        *(Tensor((1, 16), data=np.full((1, 16), n, "f4")) for n in (2, 1)),
        Tensor((4, 4), data=np.full((4, 4), 3, "f4")),
        *(Tensor((2,), "int32", np.int32(each.shape)) for each in (square, row)),
    ]
    operators = [
        Op("MUL", [5, 0], [6], "MulOptions"),
        Op("ADD", [6, 1], [7], "AddOptions"),
        Op("RESHAPE", [7, 3], [8]),
        Op("MUL", [8, 2], [9], "MulOptions"),
        Op("RESHAPE", [9, 4], [10]),
        Op("ADD", [10, 7], [11], "AddOptions"),
    ]
    return build([*constants, row, row, row, square, square, row, row], operators, [5], [11])


@pytest.mark.parametrize("fast", [False, True])
def test_no_operator_overwrites_a_tensor_that_is_still_to_be_read(fast: bool) -> None:
    data, wanted = residual_block(), [4 * (2 * X + 1)]
    np.testing.assert_array_equal(TfliteReference(data, fast=fast).run([X]), wanted)
    (calibrated,) = float_run.run_samples(from_tflite.read(data), [[X]], fast=fast)
    np.testing.assert_array_equal(calibrated, wanted)
