"""Checks a firmware file, and extracts its MCUboot image, before it is sent to devices.

The layout of MCUboot's images is that of its `boot/bootutil/include/bootutil/image.h`: a header,
the code, optional protected entries, and a *trailer* of entries with the hash and the signature.
"""

from __future__ import annotations

import hashlib
import struct

from tinymlaas.client.fleet import firmware_containers
from tinymlaas.contract.errors import UsageError, VerificationError

_MAGIC = struct.pack("<I", 0x96F3B83D)
# The sizes of header, protected entries and code; flags; major, minor, revision and build number.
_HEADER = struct.Struct("<8xHHIIBBHI4x")
_RECORD = struct.Struct("<HH")  # type and length: of the whole trailer, and of each of its entries
_TRAILER = 0x6907  # the magic number with which the trailer begins
_ENCRYPTED = 0x04 | 0x08  # the header's flags for AES-128 and AES-256
_HASHES = {0x10: "sha256", 0x11: "sha384", 0x12: "sha512"}  # by the type of a trailer's entry
_MODULE_MAGIC = slice(64, 68)  # where our own module images have "TMLI"
# The end of an image that is padded to its slot (`imgtool sign --pad`, with the usual alignment).
_BOOT_MAGIC = bytes.fromhex("77c295f360d2ef7f3552500f2cb67980")
_IMAGE_OK = -24  # the offset, from the end, of the flag that marks an image as confirmed
_AS_IS = "if your devices take this format itself, add --firmware-as-is"


def prepare(data: bytes, remarks: list[str], *, as_is: bool = False) -> bytes:
    """Return the bytes to send to devices for a firmware file; append user notes to `remarks`.

    An MCUboot image is extracted from a container such as a HEX or zip file, unless `as_is` is set.
    Nothing else is extracted, because only such an image has a length and a hash that confirm the
    result. A file that is not a container is returned unchanged.

    Raises:
        UsageError: the file is a container, and does not hold exactly one MCUboot image.
        VerificationError: the container or the image in it is incomplete or damaged.
    """
    container = None if as_is else firmware_containers.unpack_container(data)
    if container is not None:
        data = _extract_single_image(container)
        remarks.append(
            f"the image for MCUboot in the {container.kind} is sent: {len(data):,} bytes"
        )
    if data.startswith(_MAGIC) and data.endswith(_BOOT_MAGIC) and data[_IMAGE_OK:][0] == 1:
        remarks.append(
            "the image was signed with --confirm, so MCUboot will not go back to the former "
            "firmware if this one fails"
        )
    return data


def _extract_single_image(container: firmware_containers.Container) -> bytes:
    """Return the MCUboot image that is a container's only part, or raise UsageError."""
    images = [data for data in container.parts.values() if data.startswith(_MAGIC)]
    if len(images) == len(container.parts) == 1:
        return _verify_and_strip_padding(images[0])
    if any(_MAGIC in data for data in container.parts.values()):
        names = ", ".join(name[-80:] for name in list(container.parts)[:4])
        raise UsageError(
            f"the {container.kind} holds more than a single image for MCUboot ({names}). Give the "
            f"signed binary of the one to update, such as zephyr.signed.bin; {_AS_IS}"
        )
    raise UsageError(
        f"the {container.kind} holds no image for MCUboot, and boot loaders take a binary. Give "
        f"the signed one, such as zephyr.signed.bin, or {container.advice}; {_AS_IS}"
    )


def _verify_and_strip_padding(data: bytes) -> bytes:
    """Verify an MCUboot image, and strip the padding of 0x00 or 0xFF bytes after its end.

    If anything else follows the image, such as the trailer at the end of a slot, all is kept.
    """
    version_of(data)  # called only because it raises if the image is damaged
    header, protected, size, *_ = _HEADER.unpack_from(data)
    end = header + size + protected
    end += _RECORD.unpack_from(data, end)[1]
    return data if data[end:].strip(b"\0\xff") else data[:end]


def version_of(data: bytes) -> str:
    """Return the version of an MCUboot firmware image, or "" for any other kind of file.

    It is also empty for 0.0.0, which is what Zephyr gives an application that has no version.

    Raises:
        UsageError: the file is empty, or is a module's image.
        VerificationError: it is an image for MCUboot that is incomplete or damaged.
    """
    if not data:
        raise UsageError("the firmware is empty. Build or copy it again")
    if data[_MODULE_MAGIC] == b"TMLI":
        raise UsageError("this is a module's image, not a firmware: give it without --firmware")
    if not data.startswith(_MAGIC):
        return ""
    try:
        header, protected, size, flags, *numbers, build = _HEADER.unpack_from(data)
        hashed_bytes = header + size + protected
        hashes = _read_trailer_hashes(data, hashed_bytes)
    except struct.error:
        raise VerificationError("the MCUboot image is incomplete: build or copy it again") from None
    for name, digest in () if flags & _ENCRYPTED else hashes:  # the hash is that of the plain text
        if hashlib.new(name, data[:hashed_bytes]).digest() != digest:
            raise VerificationError(
                "the MCUboot image was changed after it was signed. Sign it again"
            )
    if not any((*numbers, build)):
        return ""
    return ".".join(map(str, numbers)) + (f"+{build}" if build else "")


def _read_trailer_hashes(data: bytes, offset: int) -> list[tuple[str, bytes]]:
    """Return (algorithm, digest) for each hash in the trailer at `offset`. Raises struct.error."""
    magic, size = _RECORD.unpack_from(data, offset)
    if magic != _TRAILER or offset + size > len(data):
        raise struct.error
    hashes = []
    end = offset + size
    offset = offset + _RECORD.size
    while offset < end:
        kind, size = _RECORD.unpack_from(data, offset)
        offset += _RECORD.size + size
        if kind in _HASHES:
            hashes.append((_HASHES[kind], data[offset - size : offset]))
    return hashes
