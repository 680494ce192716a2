"""Images for MCUboot, laid out as its `boot/bootutil/include/bootutil/image.h` says."""

from __future__ import annotations

import contextlib
import io
import json
import random
import struct
import subprocess
import zipfile
from pathlib import Path

import pytest

from tests.support.devices.firmware_files import mcuboot_image, uf2
from tinymlaas.client.fleet.firmware_file import prepare, version_of
from tinymlaas.contract.errors import Rejection


def test_firmware_version_is_read_from_the_image_if_present() -> None:
    assert version_of(mcuboot_image(1, 2, 300)) == "1.2.300"
    assert version_of(mcuboot_image(1, 2, 3, 4) + b"\xff" * 100) == "1.2.3+4"
    assert version_of(b"anything else") == version_of(mcuboot_image(0, 0, 0)) == ""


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
def test_unbootable_firmware_image_is_refused(data: bytes, reason: str) -> None:
    with pytest.raises(Rejection, match=reason):
        version_of(data)


IMAGE = mcuboot_image(2, 0, 0)


def by_objcopy(folder: Path, kind: str, data: bytes = IMAGE, address: int = 0x800FF00) -> bytes:
    """The usual address makes the image cross a boundary of 64 KiB."""
    (folder / "app.bin").write_bytes(data)
    command = ["objcopy", "-Ibinary", f"-O{kind}", f"--change-addresses={address}", "app.bin", "to"]
    subprocess.run(command, cwd=folder, check=True)
    return (folder / "to").read_bytes()


def zipped(files: dict[str, bytes], *, manifest: bool = True) -> bytes:
    """With a manifest it is like nRF Connect's dfu_application.zip."""
    made = io.BytesIO()
    with zipfile.ZipFile(made, "w", zipfile.ZIP_DEFLATED) as archive:
        for name, data in files.items():
            archive.writestr(name, data)
        if manifest:
            listed = [{"type": "application", "file": name} for name in files]
            archive.writestr("manifest.json", json.dumps({"format-version": 1, "files": listed}))
    return made.getvalue()


def containers(folder: Path, data: bytes) -> list[bytes]:
    texts = [
        by_objcopy(folder, kind, data, address)
        for kind in ("ihex", "srec")
        for address in (0, 0xFF00, 0x800FF00)
    ]
    return [*texts, uf2(data), zipped({"app.signed.bin": data})]


def test_firmware_image_is_extracted_from_its_container(tmp_path: Path) -> None:
    text = by_objcopy(tmp_path, "ihex")
    rewritten = [text.lower().replace(b"\r", b""), text + b"\x1a"]
    rewritten += [text.decode().encode(encoding) for encoding in ("utf-8-sig", "utf-16")]
    rewritten += [zipped({"a/app.bin": IMAGE, "README": b"read me"}, manifest=False)]
    for file in containers(tmp_path, IMAGE) + rewritten:
        remarks: list[str] = []
        assert prepare(file, remarks) == IMAGE
        assert len(remarks) == 1
        assert prepare(file, [], as_is=True) == file


def test_a_container_that_is_cut_off_or_changed_is_refused(tmp_path: Path) -> None:
    chance = random.Random(0)
    for file in containers(tmp_path, IMAGE):
        for end in (len(file) // 2, file.rfind(b"\n", 0, len(file) // 2) + 1, 1024):
            with pytest.raises(Rejection, match=r"damaged|incomplete"):
                prepare(file[: min(max(end, 40), len(file) - 30)], [])
        for _ in range(30):
            changed = bytearray(file)
            changed[chance.randrange(20, len(file))] ^= 1 << chance.randrange(8)
            with contextlib.suppress(Rejection):
                assert prepare(bytes(changed), [])[:-40] == IMAGE[:-40]


def test_unknown_firmware_content_is_refused_with_a_hint(tmp_path: Path) -> None:
    plain = bytes(range(256)) * 3
    for file in [*containers(tmp_path, plain), by_objcopy(tmp_path, "elf32-little")]:
        with pytest.raises(Rejection, match=r"no image for MCUboot.*signed\.bin.*--firmware-as-is"):
            prepare(file, [])
    merged = by_objcopy(tmp_path, "ihex", plain, 0) + by_objcopy(tmp_path, "ihex")
    for file in (merged, uf2(plain + IMAGE), zipped({"app.bin": IMAGE, "net.bin": IMAGE})):
        with pytest.raises(Rejection, match="more than a single image"):
            prepare(file, [])
    assert prepare(plain, remarks := []) == plain
    assert prepare(IMAGE, remarks) == IMAGE
    assert not remarks


def test_images_with_a_common_long_name_prefix_are_kept_distinct() -> None:
    folder = "build/" * 20
    file = zipped({f"{folder}app.bin": IMAGE, f"{folder}net.bin": mcuboot_image(9, 0, 0)})
    with pytest.raises(Rejection, match="more than a single image"):
        prepare(file, [])


def test_a_zip_file_with_an_impossible_offset_is_damaged() -> None:
    """The extra field 1 has the member's offset in 64 bits (PKWARE's APPNOTE, 4.5.3)."""
    made, member = io.BytesIO(), zipfile.ZipInfo("app.bin")
    member.extra = struct.pack("<HHQ", 1, 8, 1 << 63)
    with zipfile.ZipFile(made, "w") as archive:
        archive.writestr(member, IMAGE)
    file = bytearray(made.getvalue())
    struct.pack_into("<I", file, file.rindex(b"PK\1\2") + 42, 0xFFFFFFFF)
    with pytest.raises(Rejection, match="damaged"):
        prepare(bytes(file), [])


def test_an_image_that_cannot_be_reverted_is_remarked_on() -> None:
    """The trailer is that of MCUboot's design.md: image_ok in 8 bytes, then the magic."""
    magic = struct.pack("<4I", 0xF395C277, 0x7FEFD260, 0x0F505235, 0x8079B62C)
    for image_ok, count in ((b"\xff", 0), (b"\1", 1)):
        padded, remarks = IMAGE + b"\xff" * 100 + image_ok + b"\xff" * 7 + magic, []
        assert (prepare(padded, remarks), len(remarks)) == (padded, count)
