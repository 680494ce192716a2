"""Writes firmware files in the formats of MCUboot and UF2."""

from __future__ import annotations

import hashlib
import struct


def mcuboot_image(major: int, minor: int, revision: int, build: int = 0) -> bytes:
    body = bytes(range(256)) * 12
    head = bytes.fromhex("3db8f396 00000000 0002 0000") + len(body).to_bytes(4, "little") + bytes(4)
    head += bytes([major, minor]) + revision.to_bytes(2, "little") + build.to_bytes(4, "little")
    hashed = head.ljust(0x200, b"\0") + body
    return hashed + bytes.fromhex("0769 2800 1000 2000") + hashlib.sha256(hashed).digest()


def uf2(data: bytes) -> bytes:
    """As microsoft.github.io/uf2 lays it out; the last block is filled up."""
    count, made = -(-len(data) // 256), b""
    for number in range(count):
        head = (0x0A324655, 0x9E5D5157, 0x2000, 0xC000 + 256 * number, 256, number, count, 7)
        payload = data[256 * number :][:256].ljust(476, b"\0")
        made += struct.pack("<8I", *head) + payload + struct.pack("<I", 0x0AB16F30)
    return made
