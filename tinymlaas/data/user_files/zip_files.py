"""Opens users' ZIP files within limits, checking what their directory declares.

Python's zipfile reads them (PKWARE APPNOTE 6.3.9). Some are unpacked to a folder, so links, and
paths that lead out of the archive, are always refused.
"""

from __future__ import annotations

import io
import re
import stat
import struct
import zipfile
import zlib
from collections import Counter
from dataclasses import dataclass

from tinymlaas.data.user_files.excerpts import ExcerptReader

_DIRECTORY_ENTRY = b"PK\x01\x02"  # the signature of an entry in the central directory
# Bits of a member's flags.
_ENCRYPTED = 1
UTF8_FLAG = 1 << 11
_UNICODE_PATH = 0x7075  # the id of an extra field
_METHODS = (zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED)


class BadZip(Exception):
    """A user's ZIP file is damaged, unsafe or too large. The message says why."""


class OversizedZip(BadZip):
    """A user's ZIP file is sound, but exceeds a limit."""


@dataclass(frozen=True)
class ZipLimits:
    """The limits within which a user's ZIP file is opened.

    Attributes:
        members: The most files and folders.
        unpacked_bytes: The largest total size of the unpacked members.
        ratio: The highest compression ratio of a member. Deflate reaches 1032 for zeros.
    """

    members: int = 256
    unpacked_bytes: int = 1 << 30
    ratio: int = 1040


def open_zip(data: bytes | ExcerptReader, limits: ZipLimits) -> zipfile.ZipFile:
    """Return the archive in `data`.

    A member may still turn out damaged when it is read, with any exception of zipfile or zlib. It
    is never longer than declared.

    Raises:
        BadZip: it is no ZIP file, exceeds `limits`, or has a member that appears twice, is
            encrypted, is neither stored nor deflated, is no plain file or folder, or has a path
            that leads out.
    """
    # Checked first, since zipfile makes an object for each entry, and any file has room for
    # millions.
    if data.count(_DIRECTORY_ENTRY) > limits.members:
        raise OversizedZip(f"it has more than {limits.members} members, the limit for a ZIP file")
    try:
        archive = zipfile.ZipFile(io.BytesIO(data) if isinstance(data, bytes) else data)
    except Exception as error:  # a forged file can cause almost any exception
        raise BadZip(str(error) or type(error).__name__) from None
    members = archive.infolist()
    for info in members:
        if fault := _find_member_problem(info, limits):
            raise BadZip(f"its member {printable(info.filename)} {fault}")
    for name, count in Counter(info.filename for info in members).items():
        if count > 1:
            raise BadZip(f"it has member {printable(name)} twice")
    if sum(info.file_size for info in members) > limits.unpacked_bytes:
        raise OversizedZip(f"it unpacks to more than {limits.unpacked_bytes >> 20:,} MiB")
    return archive


def printable(name: str) -> str:
    """Return the name of a ZIP member, shortened and escaped for a message."""
    return ascii(name[:80])


def read_unicode_path(info: zipfile.ZipInfo) -> str:
    """Return the path in a member's Unicode Path field (APPNOTE, 4.6.9); empty if it has none."""
    # The field begins with its version and a checksum, which is stale if the member was renamed.
    written = info.orig_filename.encode("utf-8" if info.flag_bits & UTF8_FLAG else "cp437")
    head = struct.pack("<BI", 1, zlib.crc32(written))
    start = 0
    while start + 4 <= len(info.extra):
        kind, size = struct.unpack_from("<HH", info.extra, start)
        start += 4
        if kind == _UNICODE_PATH and info.extra.startswith(head, start):
            return info.extra[start + len(head) : start + size].decode(errors="replace")
        start += size
    return ""


def _find_member_problem(info: zipfile.ZipInfo, limits: ZipLimits) -> str | None:
    """Return what is wrong with a member by its directory entry, if anything."""
    path = info.orig_filename
    for name in (path, read_unicode_path(info)):
        if re.match(r"([A-Za-z]:)?[/\\]", name) or ".." in re.split(r"[/\\]", name):
            return "has a path that leads out of the archive"
    # The upper 16 bits hold the Unix mode. Its file type is 0 if the archiver recorded none.
    kind = stat.S_IFMT(info.external_attr >> 16)
    if "\0" in path or kind not in (0, stat.S_IFREG, stat.S_IFDIR):
        return "is not a regular file"
    if info.flag_bits & _ENCRYPTED:
        return "is encrypted"
    if info.compress_type not in _METHODS:
        return "uses an unsupported compression method"
    if info.file_size > limits.ratio * max(info.compress_size, 1):
        return f"declares {info.file_size} bytes in {info.compress_size}"
    return None
