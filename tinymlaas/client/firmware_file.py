"""Looks at a firmware's file before it is sent to a fleet.

The layout of MCUboot's images is that of its `boot/bootutil/include/bootutil/image.h`.
"""

from __future__ import annotations

import hashlib
import struct

from tinymlaas.contract.errors import UsageError, VerificationError

_MAGIC = struct.pack("<I", 0x96F3B83D)
_HEADER = struct.Struct("<8xHHIIBBHI4x")
_RECORD = struct.Struct("<HH")  # of the trailer as a whole, and of each of its entries
_TRAILER, _ENCRYPTED = 0x6907, 0x04 | 0x08
_HASHES = {0x10: "sha256", 0x11: "sha384", 0x12: "sha512"}
_MODULE_MAGIC = slice(64, 68)


def version_of(data: bytes) -> str:
    """Return the version of an image for MCUboot; empty for any other file, which is opaque.

    Raises:
        UsageError: the file is empty, or is a module's image.
        VerificationError: it is an image for MCUboot that is incomplete or damaged.
    """
    if not data:
        raise UsageError("the firmware is empty")
    if data[_MODULE_MAGIC] == b"TMLI":
        raise UsageError("this is a module's image, not a firmware: give it without --firmware")
    if not data.startswith(_MAGIC):
        return ""
    try:
        header, protected, size, flags, *numbers, build = _HEADER.unpack_from(data)
        hashed = header + size + protected
        hashes = _hashes(data, hashed)
    except struct.error:
        raise VerificationError("the MCUboot image is incomplete: build or copy it again") from None
    for name, digest in () if flags & _ENCRYPTED else hashes:  # the hash is that of the plain text
        if hashlib.new(name, data[:hashed]).digest() != digest:
            raise VerificationError("the MCUboot image was changed after it was signed")
    return ".".join(map(str, numbers)) + f"+{build}" * bool(build)


def _hashes(data: bytes, at: int) -> list[tuple[str, bytes]]:
    magic, size = _RECORD.unpack_from(data, at)
    if magic != _TRAILER or at + size > len(data):
        raise struct.error
    found, end, at = [], at + size, at + _RECORD.size
    while at < end:
        kind, size = _RECORD.unpack_from(data, at)
        at += _RECORD.size + size
        if kind in _HASHES:
            found.append((_HASHES[kind], data[at - size : at]))
    return found
