"""The agent counts outputs by their meaning, and keeps its counters over resets."""

from __future__ import annotations

import struct
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
from aiocoap import Code

from tests.support.devices import images
from tests.support.devices.bench import FLASH_BYTES, SIGNER, Device
from tests.unit.devices.trial_modules import counters, with_tensor
from tinymlaas.module import image, image_meaning
from tinymlaas.module.image import HEADER_BYTES, Image

Maker = Callable[..., Device]
INPUT, OUTPUT = 256, 64  # offsets in the arena


@pytest.fixture(scope="module")
def idle(tmp_path_factory: pytest.TempPathFactory) -> Image:
    """A module that does nothing, so that the bench can write its output."""
    return images.make(tmp_path_factory.mktemp("idle") / "net", statement="return 0;")


def signed(idle: Image, dtype: str, count: int, meaning: str, version: int = 1) -> bytes:
    kind = [each.value for each in image.DTYPES].index(dtype)
    size = count * np.dtype(dtype).itemsize
    made = with_tensor(with_tensor(idle, 1, OUTPUT, size, kind, 0.0, 0), 0, INPUT, 4, 0, 0.0, 0)
    test = image.encode_selftest_table(1, 0, [bytes(size)])
    made = replace(made, content=made.content[: made.selftest - HEADER_BYTES] + test)
    made = image_meaning.with_meaning(made, *image_meaning.parse_meaning(meaning))
    return images.signed(made, SIGNER, version, arena_bytes=512)


def gives(device: Device, output: np.ndarray) -> bool:
    """Run an inference with this output; return whether it succeeded."""
    return bool(device.tell(b"O", struct.pack("<I", OUTPUT) + output.tobytes()))


def series_and_meaning(device: Device) -> tuple[int, int]:
    return struct.unpack("<2I", device.ask(Code.GET, "26241/0/24").payload[76:])


@pytest.mark.parametrize("offset", [-300, 0, 8])
def test_the_confidence_of_logits_is_their_softmax(
    device: Device, idle: Image, offset: int
) -> None:
    device.adopt(signed(idle, "float32", 5, "logits"))
    device.start()
    logits = np.random.default_rng(3).normal(size=(80, 5)) * np.c_[1:81] / 10
    top = (np.exp(logits) / np.exp(logits).sum(1, keepdims=True)).max(1)
    clear = (abs(top * 8 - np.rint(top * 8)) > 0.03) | (top > 0.99)  # of the edges of the bins
    for row in logits[clear]:
        assert gives(device, (row + offset).astype("float32"))
    expected = np.bincount(np.minimum(top[clear] * 8, 7).astype(int), minlength=8)
    assert counters(device)[25:] == tuple(expected)
    assert counters(device)[9:14] == tuple(np.bincount(logits[clear].argmax(1), minlength=5))
    assert series_and_meaning(device)[1] == 2


@pytest.mark.parametrize("dtype", ["uint8", "float32", "int64"])
def test_a_class_is_counted_by_its_number(device: Device, idle: Image, dtype: str) -> None:
    device.adopt(signed(idle, dtype, 1, "class"))
    device.start()
    for label in (0, 3, 3, 18):
        gives(device, np.array([label], dtype))
    assert counters(device)[9:13] == (1, 0, 1, 2)


@pytest.mark.parametrize("dtype", ["float32", "float16"])
def test_an_output_that_is_not_finite_is_an_error(device: Device, idle: Image, dtype: str) -> None:
    device.adopt(signed(idle, dtype, 3, "values"))
    device.start()
    for last in (np.nan, np.inf, -np.inf):
        assert not gives(device, np.array([0, 1, last], dtype))
    assert counters(device)[1:4] == (3, 3, 0)
    # With an input that is not finite either, the sensor is to blame.
    assert not device.tell(b"I", struct.pack("<f", np.nan))
    assert counters(device)[1:4] == (4, 3, 1)
    assert gives(device, np.array([0, 1, np.finfo(dtype).max], dtype))


def test_three_non_finite_outputs_end_a_module_trial(device: Device, idle: Image) -> None:
    device.adopt(signed(idle, "float32", 3, "logits"))
    device.install(signed(idle, "float32", 3, "logits", version=2))
    device.settle()
    for _ in range(3):
        gives(device, np.full(3, np.nan, "float32"))
    device.after(1)
    assert device.standing() == (1, 0, 3, 2)


def test_retained_counters_survive_resets_without_a_write_to_flash(
    device_with: Maker, net: Image
) -> None:
    device = device_with(retained=1)
    device.adopt(images.signed(net, SIGNER, 1))
    before, series = counters(device), series_and_meaning(device)
    for seed in range(2, 6):
        device.port["seed"] = seed
        device.start()
        device.after(0)  # it has recorded the reset, as it does for the first 255
        flash = device.flash.read_bytes()[:FLASH_BYTES]
        device.run(3)
        assert device.flash.read_bytes()[:FLASH_BYTES] == flash
    after = counters(device)
    assert (after[1] - before[1], sum(after[9:25]) - sum(before[9:25]), after[6]) == (12, 12, 4)
    assert series_and_meaning(device) == series
    device.adopt(images.signed(net, SIGNER, 2))
    device.start()
    assert counters(device)[:2] == (2, before[1])


def damage_retained(file: Path) -> None:
    data = bytearray(file.read_bytes())
    data[FLASH_BYTES + FLASH_BYTES // 8 + 5] ^= 1  # in the number of inferences
    file.write_bytes(data)


@pytest.mark.parametrize("retained", [0, 1])
def test_counters_that_were_lost_begin_a_new_series(
    device_with: Maker, net: Image, retained: int
) -> None:
    device = device_with(retained=retained)
    device.adopt(images.signed(net, SIGNER, 1))
    series = series_and_meaning(device)
    device.stop()
    damage_retained(device.flash)
    device.port["seed"] = 2
    device.start()
    assert (counters(device)[:2], counters(device)[6]) == ((1, 0), 1)
    assert series_and_meaning(device) != series
