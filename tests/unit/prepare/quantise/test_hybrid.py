import numpy as np
import pytest

from tinymlaas.models.graph import Affine

STORED = np.array([[-2, 0], [3, 127]], np.int8)


def tensor(scales, zeros, dimension=0):
    return Affine(np.float32(scales), np.int64(zeros), dimension)


@pytest.mark.parametrize(
    ("given", "want"),
    [
        (tensor([0.5], [0]), [[-1, 0], [1.5, 63.5]]),
        (tensor([0.5], [2], 1), [[-2, -1], [0.5, 62.5]]),
        (tensor([1, 2], [0, 0]), [[-2, 0], [6, 254]]),
        (tensor([1, 2], [0, 0], 1), [[-2, 0], [3, 254]]),
    ],
    ids=["one scale", "zero point", "by row", "by column"],
)
def test_hybrid_weights_dequantise_to_scale_times_integer(given, want):
    values = given.dequantise(STORED)
    assert values.dtype == np.float32
    assert values.tolist() == want
