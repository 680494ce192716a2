"""The simulated cores on which kernels are tested."""

from __future__ import annotations

import pytest

from tests.support.compiler.int8_graphs import S3
from tests.support.compiler.operators.simulate import CORES
from tests.support.compiler.xtensa_tools import with_tools
from tests.support.models import mlperf

M4 = "mps2-an386"


def slow_but(quick, names):
    return [pytest.param(name, marks=() if name == quick else pytest.mark.slow) for name in names]


def shared(name: str) -> bytes:
    if not mlperf.FOLDER.is_dir():
        pytest.skip(mlperf.MISSING)
    return (mlperf.FOLDER / f"{name}.tflite").read_bytes()


TARGETS = CORES | {"s3": S3}
MAIN_CORES = ["m4", "m55", pytest.param("s3", marks=with_tools)]
