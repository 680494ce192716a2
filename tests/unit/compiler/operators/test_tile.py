"""TILE, which Keras' UpSampling2D becomes and TFLM lacks, compared with NumPy."""

from pathlib import Path

import numpy as np
import pytest

from tests.support.compiler.operators.running import compiled
from tests.support.compiler.operators.schema import Model, T


@pytest.mark.parametrize("dtype", ["int8", "int16", "float32"])
@pytest.mark.parametrize(
    ("shape", "times"), [((3,), (4,)), ((2, 3, 4), (1, 2, 1)), ((1, 4, 1, 3, 2), (2, 1, 2, 3, 1))]
)
def test_tile_repeats_along_every_axis(
    shape: tuple[int, ...], times: tuple[int, ...], dtype: str, tmp_path: Path
) -> None:
    given = np.random.default_rng(1).integers(-128, 128, shape).astype(dtype)
    want = np.tile(given, times)
    scale, model = None if dtype == "float32" else 0.5, Model()
    x = model.input(T(shape, dtype, scale))
    multiples = model.add(T((len(times),), "int32", data=np.array(times, np.int32)))
    model.outputs.append(model.op("TILE", (x, multiples), T(want.shape, dtype, scale)))
    (got,) = compiled(model.to_bytes(), tmp_path).run([given])
    np.testing.assert_array_equal(got, want)
