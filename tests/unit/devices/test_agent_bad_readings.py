"""A bad reading is not held against a module, even one that does not test its inputs."""

from __future__ import annotations

import ctypes
import math
import struct
from dataclasses import replace

import pytest

from tests.support.devices import images
from tests.support.devices.bench import SIGNER
from tests.support.devices.updater_device import UpdaterDevice
from tinymlaas.contract.module.compiler import ArenaTensor
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.module import image

ERRORS = 3
# It answers with the sum of the cubes of all earlier readings, so a bad one shows only later.
_SUM_OF_CUBES = """
    float *floats = (float *)arena, *sum = floats + 9;
    if (arena[32]) *sum = arena[32] = 0;
    floats[4] = *sum;
    *sum += floats[0] * floats[0] * floats[0];
    return 0;
"""


@pytest.fixture(scope="module")
def cubes(tmp_path_factory: pytest.TempPathFactory) -> image.Image:
    made = images.make(tmp_path_factory.mktemp("cubes") / "a", statement=_SUM_OF_CUBES)
    spec = TensorSpec(name="x", shape=(1,), dtype=DType.FLOAT32)
    tensors = image.encode_tensor_table([ArenaTensor(spec=spec, offset=at) for at in (0, 16)])
    test = image.encode_selftest_table(1, 0.0, [bytes(4)])
    return replace(made, content=made.content[: made.tensors - image.HEADER_BYTES] + tensors + test)


@pytest.fixture
def on_trial(updater: ctypes.CDLL, cubes: image.Image) -> UpdaterDevice:
    device = UpdaterDevice(updater)
    device.install(images.signed(cubes, SIGNER, 1))
    feed(device, *[0] * 12)
    device.install(images.signed(cubes, SIGNER, 2))
    return device


def feed(device: UpdaterDevice, *readings: float) -> list[float | None]:
    outputs = [device.infer_all(struct.pack("f", each)) for each in readings]
    device.tick()
    return [struct.unpack("f", each)[0] if each else None for each in outputs]


@pytest.mark.parametrize("bad", [math.nan, -math.inf, 1e20])
def test_bad_readings_cost_one_inference_each(on_trial: UpdaterDevice, bad: float) -> None:
    assert feed(on_trial, *[2, bad, 1] * 4) == [0, 8, None] * 4
    state = on_trial.report().state
    assert (state.version, state.fault, state.comparison.failed) == (2, 0, 0)


def test_overflow_from_ordinary_readings_still_counts(on_trial: UpdaterDevice) -> None:
    feed(on_trial, math.nan, 1, 1e14, 1, 2, 3)
    state = on_trial.report().state
    assert (state.version, state.fault) == (1, ERRORS)
