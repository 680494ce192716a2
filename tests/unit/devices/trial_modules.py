"""Modules for a device's trial, and the counters that the agent keeps of them."""

from __future__ import annotations

import struct
from dataclasses import replace

from aiocoap import Code

from tests.support.devices.bench import Device
from tinymlaas.module.image import HEADER_BYTES, Image

COUNTERS = struct.Struct("<6I2BH16H8H")


def counters(device: Device) -> tuple[int, ...]:
    return COUNTERS.unpack_from(device.ask(Code.GET, "26241/0/24").payload)


def with_tensor(net: Image, index: int, *row: float) -> Image:
    at = net.tensors - HEADER_BYTES + 20 * index
    content = net.content[:at] + struct.pack("<IIIfi", *row) + net.content[at + 20 :]
    return replace(net, content=content)
