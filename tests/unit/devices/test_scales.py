"""A new module's scales: the agent converts by them, and others are a change of the interface."""

from __future__ import annotations

import struct
import subprocess
from collections.abc import Callable
from pathlib import Path

import numpy as np
import pytest
from aiocoap import Code

from tests.support.devices.bench import Device
from tests.support.devices.scaled_images import OTHER_INPUT, OTHER_ZERO, USUAL, scaled
from tinymlaas.contract.fleets.devices import DeviceFacts
from tinymlaas.contract.fleets.rollout_order import RolloutImage, RolloutOrder
from tinymlaas.contract.module.scales import describe_scale_change
from tinymlaas.devices.simulation import AGENT
from tinymlaas.module import image
from tinymlaas.module.image import Image

OTHER_OUTPUT = (USUAL[0], (0.5, 0))


def quantise(
    device: Device, *values: float, first: int = 0, readings: bool = False
) -> bytes | None:
    done = device.tell(b"Q" if readings else b"q", struct.pack(f"<I{len(values)}f", first, *values))
    return device.calls.pop()[1] if done else None


def dequantise(device: Device, count: int, first: int = 0) -> list[float] | None:
    done = device.tell(b"u", struct.pack("<II", first, count))
    return list(np.frombuffer(device.calls.pop()[1], "float32")) if done else None


@pytest.mark.parametrize(("dtype", "zero"), [("int8", -7), ("int16", 0)])
def test_agent_converts_numbers_like_numpy(
    device: Device, net: Image, dtype: str, zero: int
) -> None:
    scale, limits = np.float32(0.25), np.iinfo(dtype)
    device.adopt(scaled(net, 1, ((scale, zero),) * 2, dtype))
    edges = [0.125, -0.125, 0.375, 33.5, -30.25, 1e30, -1e30, np.inf, -np.inf, np.nan]
    for value in np.float32([*edges, *np.random.default_rng(0).normal(0, 30, 50)]):
        steps = np.nan_to_num(np.float64(value / scale), posinf=1e9, neginf=-1e9)
        wanted = np.clip(np.trunc(steps + np.copysign(0.5, steps)) + zero, limits.min, limits.max)
        assert np.frombuffer(quantise(device, value, first=1), dtype)[1] == wanted, value
        assert dequantise(device, 1, first=1) == [(wanted - zero) * scale]


_QUANTISE_ARGUMENTS = """
#include <stdio.h>
#include <stdlib.h>
#include "agent.h"
static struct tinymlaas_agent agent;
static _Alignas(16) uint8_t file[1 << 16], arena[256];
int main(int count, char **words) {
  struct tinymlaas_inference inference = {.agent = &agent, .arena = arena, .image = (void *)file};
  if (fread(file, 1, sizeof file, stdin) == 0) return 1;
  for (int i = 1; i < count; i++) {
    const float reading = strtof(words[i], 0);
    tinymlaas_quantise_readings(&inference, 0, &reading, 1);
    printf("%d ", (int8_t)arena[tinymlaas_tensors(inference.image)->offset]);
  }
}
"""


def test_agent_takes_nan_as_zero_under_fast_math(net: Image, tmp_path: Path) -> None:
    (tmp_path / "main.c").write_text(_QUANTISE_ARGUMENTS)
    subprocess.run(["gcc", "-Ofast", f"-I{AGENT}", "main.c"], cwd=tmp_path, check=True)
    file = scaled(net, 1, ((0.25, -7),) * 2, "int8")
    command = [tmp_path / "a.out", "nan", "-nan", "inf", "-inf", "1"]
    assert subprocess.check_output(command, input=file) == b"-7 -7 127 -128 -3 "


def test_agent_converts_readings_by_the_step_of_each_axis(device: Device, net: Image) -> None:
    device.adopt(scaled(net, 1, ((1, 0),) * 2, "int16", steps=(0.001, 0.25)))
    assert quantise(device, 1.5, -100, readings=True) == struct.pack("<2h", 1500, -400)
    assert quantise(device, 2, first=1, readings=True)[2:] == struct.pack("<h", 8)
    assert quantise(device, 2, 2, first=1, readings=True) is None
    assert quantise(device, 15, -100) == struct.pack("<2h", 15, -100)


@pytest.mark.parametrize(("scale", "wanted"), [(0.5, struct.pack("<2h", 6, 8)), (1, None)])
def test_without_steps_the_agent_converts_readings_only_by_a_real_scale(
    device: Device, net: Image, scale: float, wanted: bytes | None
) -> None:
    device.adopt(scaled(net, 1, ((scale, 0),) * 2, "int16"))
    assert quantise(device, 3, 4, readings=True) == wanted


def test_rollout_names_other_steps_of_the_axes(net: Image) -> None:
    def scales(scale: float, *steps: float) -> str:
        return image.scales(image.decode(scaled(net, 1, ((scale, 0), (1, 0)), "int16", steps)))

    new = scales(1, 0.001, 0.25)
    for running in (scales(1, 0.002, 0.25), scales(0.25), scales(1, 1)):
        assert "have the steps 0.001,0.25, but" in describe_scale_change(running, new, followed=3)
    for running in (new, scales(1), ""):
        assert describe_scale_change(running, new, followed=0) == ""


def test_agent_passes_floats_unchanged(device: Device, net: Image) -> None:
    device.adopt(scaled(net, 1, ((0, 0),) * 2, "float32"))
    assert quantise(device, 1e-3) == struct.pack("<f", 1e-3)
    assert dequantise(device, 1) == [np.float32(1e-3)]


def test_out_of_range_tensor_elements_are_refused(device: Device, net: Image) -> None:
    device.adopt(scaled(net, 1))
    assert quantise(device, *[0] * 5) is quantise(device, 0, first=4) is None
    assert quantise(device, 0, 0, first=0xFFFFFFFF) is dequantise(device, 2) is None
    assert device.read("26241/0/30") == "0"
    assert quantise(device, -1, 0, 0.2, 99) == bytes([0, 3, 5, 255])
    assert device.read("26241/0/30") == "1"


@pytest.mark.parametrize(
    ("scales", "firmware", "taken"),
    [
        (USUAL, "", True),
        (OTHER_INPUT, "", False),
        (OTHER_ZERO, "", False),
        (OTHER_OUTPUT, "", False),
        (OTHER_INPUT, "declares its interface", False),
        (OTHER_INPUT, "quantises", True),
        (OTHER_OUTPUT, "quantises", False),
        (OTHER_OUTPUT, "dequantises", True),
        (OTHER_INPUT, "reads scales", True),
        (OTHER_INPUT, "takes any interface", True),
        (OTHER_INPUT, "is told to", True),
    ],
)
def test_agent_installs_new_scales_only_if_the_firmware_supports_them(
    device_with: Callable[..., Device], net: Image, scales: tuple, firmware: str, taken: bool
) -> None:
    ports = {
        "declares its interface": {"interface": "uint8[4]->uint8[1]"},
        "takes any interface": {"interface": "*"},
        "reads scales": {"reads_scales": 1},
    }
    device = device_with(**ports.get(firmware, {}))
    device.adopt(scaled(net, 1))
    if firmware == "quantises":
        quantise(device, 0)
    if firmware == "dequantises":
        dequantise(device, 1)
    assert device.push(scaled(net, 2, scales)) == Code.CHANGED
    answer = device.ask(Code.POST, "9/0/4", b"1" if firmware == "is told to" else b"")
    assert (answer.code.is_successful(), device.standing()[2]) == (taken, 0 if taken else 5)


@pytest.mark.parametrize(
    ("scales", "device", "plan", "named"),
    [
        (USUAL, {}, {}, ""),
        (
            OTHER_INPUT,
            {},
            {},
            "input 0 has scale 0.025 and zero point 3, but the device runs a module with 0.1",
        ),
        (OTHER_ZERO, {"built_for": "uint8[4]->uint8[1]"}, {}, "tinymlaas_quantise"),
        (OTHER_OUTPUT, {"scaled_tensors": 1}, {}, "tinymlaas_dequantise"),
        (OTHER_OUTPUT, {"scaled_tensors": 2}, {}, ""),
        (OTHER_INPUT, {"built_for": "*"}, {}, ""),
        (OTHER_INPUT, {"module_scales": ""}, {}, ""),
        (OTHER_INPUT, {}, {"change_scales": True}, ""),
        (OTHER_INPUT, {}, {"change_interface": True}, ""),
    ],
)
def test_rollout_names_the_scale_that_a_firmware_does_not_support(
    net: Image, scales: tuple, device: dict, plan: dict, named: str
) -> None:
    running, new = (image.decode(scaled(net, 1, each)) for each in (USUAL, scales))
    interface = image.format_interface(new)
    reported = {"module_interface": interface, "module_scales": image.scales(running), **device}
    facts = DeviceFacts(name="d", core="host", slot_bytes=9, arena_bytes=9, **reported)
    target = new.target.model_dump(include={"core", "fpu", "mve", "dsp"})
    sizes = {"bytes": 1, "arena_bytes": 1, "digest": "0" * 64}
    made = RolloutImage(**target, **sizes, interface=interface, scales=image.scales(new))
    order = RolloutOrder(rollout_id="a-1", model="a", version=2, images=(made,), **plan)
    assert named in order.obstacle(facts)
    assert bool(order.obstacle(facts)) == bool(named)
