"""Images for MCUboot, laid out as its `boot/bootutil/include/bootutil/image.h` says."""

from __future__ import annotations

import hashlib

import pytest

from tinymlaas.client.firmware_file import version_of
from tinymlaas.contract.errors import Rejection


def mcuboot_image(major: int, minor: int, revision: int, build: int = 0) -> bytes:
    body = bytes(range(256)) * 12
    head = bytes.fromhex("3db8f396 00000000 0002 0000") + len(body).to_bytes(4, "little") + bytes(4)
    head += bytes([major, minor]) + revision.to_bytes(2, "little") + build.to_bytes(4, "little")
    hashed = head.ljust(0x200, b"\0") + body
    return hashed + bytes.fromhex("0769 2800 1000 2000") + hashlib.sha256(hashed).digest()


def test_the_version_is_read_where_there_is_one() -> None:
    assert version_of(mcuboot_image(1, 2, 300)) == "1.2.300"
    assert version_of(mcuboot_image(1, 2, 3, 4) + b"\xff" * 100) == "1.2.3+4"
    assert version_of(b"anything else") == ""


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"", "empty"),
        (bytes(64) + b"TMLI", "a module's image"),
        (mcuboot_image(1, 0, 0)[:20], "incomplete"),
        (mcuboot_image(1, 0, 0)[:-1], "incomplete"),
        (mcuboot_image(1, 0, 0).replace(b"\x07\x08", b"\x07\x09", 1), "was changed"),
    ],
    ids=range(5),
)
def test_what_no_device_could_start_is_refused(data: bytes, reason: str) -> None:
    with pytest.raises(Rejection, match=reason):
        version_of(data)
