"""MLPerf Tiny's int8 models, with samples and goals for their memory."""

from __future__ import annotations

import numpy as np
import pytest

from tests.support.models import mlperf

FOLDER = mlperf.FOLDER
MODELS = ("ad", "kws", "ic", "vww")
_RANDOM = 20
# arena bytes of direct CMSIS-NN calls without an interpreter: ours may not be larger
ARENA_GOALS = {"ad": 768, "kws": 16_000, "ic": 49_728, "vww": 64_512}
DATA_GOALS = {"ad": 270_880, "kws": 28_976, "ic": 81_432, "vww": 60_000}


def content(name: str) -> bytes:
    path = FOLDER / f"{name}_int8.tflite"
    if not path.is_file():
        pytest.skip(mlperf.MISSING)
    return path.read_bytes()


def samples(shape: tuple[int, ...]) -> list[np.ndarray]:
    """A ramp, both ends of the range, and random tensors."""
    rng = np.random.default_rng(3)
    ramp = (np.arange(np.prod(shape)) % 256 - 128).reshape(shape)
    ends = [np.full(shape, end) for end in (-128, 127)]
    random = [rng.integers(-128, 128, shape) for _ in range(_RANDOM)]
    return [sample.astype(np.int8) for sample in (ramp, *ends, *random)]
