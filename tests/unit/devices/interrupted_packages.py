"""Packages that are large enough to be interrupted, and what a device holds of them."""

from __future__ import annotations

import random
import struct
import zlib

from aiocoap import Code

from tests.support.devices import images
from tests.support.devices.bench import SIGNER, Device
from tinymlaas.module.image import Image

MODULE, FIRMWARE = 0, 1
BLOCK = 512


def large(net: Image, version: int = 1) -> bytes:
    content = net.content + random.Random(version).randbytes(8000)
    return images.signed(net, SIGNER, version, content=content)


def held(device: Device, package: bytes, which: int = MODULE) -> int:
    """Return how much the device says that it holds, which must be the start of `package`."""
    found = device.ask(Code.GET, "26241/0/31").payload
    count, crc = struct.unpack_from("<II", found, 8 * which)
    assert crc == zlib.crc32(package[:count])
    return count


def rest(package: bytes, count: int) -> bytes:
    return b"TMLR" + struct.pack("<I", count) + package[count:]


def begin(device: Device, package: bytes, blocks: int, path: str = "9/0/2", kind: int = 42) -> None:
    for number in range(blocks):
        part = package[number * BLOCK : (number + 1) * BLOCK]
        answer = device.ask(Code.PUT, path, part, block1=(number, True, 5), content_format=kind)
        assert answer.code == Code.CONTINUE


def runs(device: Device) -> int:
    for resource in ("4", "10"):
        assert device.ask(Code.POST, f"9/0/{resource}").code == Code.CHANGED
    return device.settle()
