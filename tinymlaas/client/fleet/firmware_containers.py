"""Unpacks firmware container files: Intel HEX, S-records, UF2, zip and ELF.

Sources: Intel's Hexadecimal Object File Format Specification, revision A; srec_motorola(5) of
SRecord; microsoft.github.io/uf2; and the manifest.json of nRF Connect's dfu_application.zip.
"""

from __future__ import annotations

import binascii
import io
import json
import re
import struct
import zipfile
import zlib
from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from tinymlaas.contract.errors import UsageError, VerificationError
from tinymlaas.contract.text import decode_text, extract_ascii

# The most bytes and files that are unpacked from a zip file.
_MAX_BYTES = 64 << 20
_MAX_MEMBERS = 1000
_MAX_RECORDS = 2_000_000  # 32 MB in the usual records of 16 bytes
_METHODS = (zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED)  # zipfile unpacks the others without a limit
_DAMAGED_ZIP = (
    zipfile.BadZipFile,
    zlib.error,
    KeyError,
    ValueError,
    EOFError,
    OverflowError,
    RuntimeError,
)
_SIGNATURE_BYTES = 1024
_HEX_START = re.compile(rb"\s*:[0-9A-Fa-f]{10}")
_SREC_START = re.compile(rb"\s*S[0-3][0-9A-Fa-f]{8}")
_LINE = re.compile(rb"[^\s\x1a]+")  # DOS tools end a file with Ctrl-Z
# Intel's record types; 3 and 5 name an entry point
_DATA = 0
_END = 1
_SEGMENT = 2
_LINEAR = 4
_SREC_ADDRESS_BYTES = {b"S1": 2, b"S2": 3, b"S3": 4}
# A UF2 block of 512 bytes: magic, six words (flags, address, size and three that are not used
# here), payload and closing magic.
_UF2 = struct.Struct("<8s6I476sI")
_UF2_START = b"UF2\nWQ]\x9e"
_UF2_END = 0x0AB16F30
_NOT_MAIN_FLASH = 1
_BINARY = "make a binary with 'objcopy -O binary'"

Record = tuple[int, bytes]  # an address, and the bytes from there on


@dataclass(frozen=True)
class Container:
    """The unpacked content of a firmware container, such as an Intel HEX or zip file.

    `kind` names the format in messages. `parts` maps each zip member's name, or the start address
    of each contiguous block, to its bytes. `advice` tells the user how to get a plain binary.
    """

    kind: str
    parts: dict[str, bytes]
    advice: str


def unpack_container(data: bytes) -> Container | None:
    """Unpack a firmware container, recognised by its content; return None for any other file.

    Raises:
        VerificationError: the container is incomplete or damaged.
        UsageError: it exceeds a size limit, or uses an unsupported zip compression.
    """
    signature = extract_ascii(data[:_SIGNATURE_BYTES])
    if data.startswith(b"\x7fELF"):  # signing comes after linking, so none holds a signed image
        return Container("ELF file", {}, _BINARY)
    if data.startswith((b"PK\3\4", b"PK\5\6")):
        return Container("zip file", _read_zip_firmware_files(data), "unpack the binary")
    if data.startswith(_UF2_START):
        return _coalesce("UF2 file", _parse_uf2(data), "make a binary with 'uf2conv.py --convert'")
    if _HEX_START.match(signature):
        return _coalesce("Intel HEX file", _parse_intel_hex(_to_utf8(data)), _BINARY)
    if _SREC_START.match(signature):
        return _coalesce("S-record file", _parse_s_records(_to_utf8(data)), _BINARY)
    return None


def _to_utf8(data: bytes) -> bytes:
    return decode_text(data, any_bytes=True).encode()


def _coalesce(kind: str, records: Iterable[Record], advice: str) -> Container:
    """Join records that follow each other in memory. A gap is not filled: it begins a new part."""
    parts: dict[int, bytearray] = {}
    start = end = -1
    try:
        for address, data in sorted(record for record in records if record[1]):
            if address < end:
                raise ValueError(f"it has address {address:#x} twice")
            if address > end:
                start = address
                parts[address] = bytearray()
            parts[start] += data
            end = address + len(data)
    except ValueError as problem:
        raise VerificationError(
            f"the {kind} is damaged, as {problem}: build or copy it again"
        ) from None
    return Container(kind, {f"{origin:#x}": bytes(data) for origin, data in parts.items()}, advice)


def _decode_record_line(line: bytes, skipped: int, number: int, overhead: int, total: int) -> bytes:
    """Decode one line of an Intel HEX or S-record file, and check its length and checksum.

    The hex digits begin after `skipped` characters. The record's length must be its first byte plus
    `overhead`, and its bytes must sum to `total` modulo 256. `number` counts records from 1.

    Raises:
        ValueError: the record is malformed.
        UsageError: the file has too many records.
    """
    if number > _MAX_RECORDS:
        raise UsageError(f"the firmware file has more than {_MAX_RECORDS:,} records: {_BINARY}")
    try:
        record = binascii.unhexlify(line[skipped:])
    except binascii.Error:
        record = b""
    if not record or len(record) != record[0] + overhead or sum(record) % 256 != total:
        raise ValueError(f"record {number:,} is cut off or has a wrong checksum")
    return record


def _parse_intel_hex(text: bytes) -> Iterator[Record]:
    """Yield the address and bytes of each data record of an Intel HEX file.

    A record has a length byte, two bytes of address, a type, the data and a checksum. Segment and
    linear records set the base of the addresses after them, and an end record resets it to 0.
    """
    base = 0
    ended = False
    for number, line in enumerate(_LINE.finditer(text), 1):
        record = _decode_record_line(line[0], 1, number, overhead=5, total=0)
        kind = record[3]
        data = record[4:-1]
        ended = kind == _END  # files that were joined have one in the middle
        if kind == _DATA:
            yield base + int.from_bytes(record[1:3]), data
        elif kind in (_SEGMENT, _LINEAR, _END):
            base = int.from_bytes(data) << (4 if kind == _SEGMENT else 16)
    if not ended:
        raise ValueError("its last record is missing")


def _parse_s_records(text: bytes) -> Iterator[Record]:
    """Yield the address and bytes of each data record of an S-record file.

    The termination record is optional, so a file that lacks its last lines is not detected here.
    The later check of the MCUboot image finds that.
    """
    for number, line in enumerate(_LINE.finditer(text), 1):
        record = _decode_record_line(line[0], 2, number, overhead=1, total=0xFF)
        if width := _SREC_ADDRESS_BYTES.get(line[0][:2]):
            yield int.from_bytes(record[1 : 1 + width]), record[1 + width : -1]


def _parse_uf2(data: bytes) -> Iterator[Record]:
    if len(data) % _UF2.size:
        raise ValueError("its last block is cut off")
    for number, block in enumerate(_UF2.iter_unpack(data), 1):
        start, flags, address, size, _, _, _, payload, end = block
        if (start, end) != (_UF2_START, _UF2_END) or size > len(payload):
            raise ValueError(f"block {number:,} is no UF2 block")
        if not flags & _NOT_MAIN_FLASH:
            yield address, payload[:size]


def _read_zip_firmware_files(data: bytes) -> dict[str, bytes]:
    """Return the files that a zip's nRF Connect manifest lists, or else its .bin and .img files."""
    try:
        with zipfile.ZipFile(io.BytesIO(data)) as archive:
            members = archive.infolist()
            if len(members) > _MAX_MEMBERS or sum(m.file_size for m in members) > _MAX_BYTES:
                raise UsageError(
                    f"the zip file holds more than {_MAX_MEMBERS:,} files or {_MAX_BYTES >> 20} "
                    "MiB: unpack the signed binary, or add --firmware-as-is"
                )

            def read(name: str) -> bytes:
                if archive.getinfo(name).compress_type not in _METHODS:
                    raise UsageError(
                        "the zip file's compression is not supported: unpack the signed binary"
                    )
                with archive.open(name) as member:  # no more than it has declared
                    return member.read(archive.getinfo(name).file_size + 1)

            names = archive.namelist()
            manifest_files = (
                _files_in_manifest(read("manifest.json")) if "manifest.json" in names else []
            )
            binaries = [
                name
                for name in names
                if name.lower().endswith((".bin", ".img")) and not name.startswith("__MACOSX/")
            ]
            return {ascii(name): read(name) for name in dict.fromkeys(manifest_files or binaries)}
    except _DAMAGED_ZIP:
        raise VerificationError(
            "the zip file is incomplete, damaged or encrypted: build or copy it again"
        ) from None


def _files_in_manifest(manifest: bytes) -> list[str]:
    try:
        return [str(file_record["file"]) for file_record in json.loads(manifest)["files"]]
    except (ValueError, TypeError, KeyError, RecursionError):  # another tool's manifest
        return []
