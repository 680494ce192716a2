"""Tells a zipped folder from the file formats that are ZIP files too, by its members' names.

Nothing is unpacked, and no library sees the file, so this may run outside the sandbox.
The offsets are those of PKWARE's APPNOTE 6.3.9, sections 4.3.7, 4.3.12, 4.3.14 and 4.3.16.
"""

from __future__ import annotations

import re
import struct
from mmap import mmap

_LOCAL_HEADER = b"PK\x03\x04"
_DIRECTORY_ENTRY = b"PK\x01\x02"
_DIRECTORY_END = b"PK\x05\x06"
_ZIP64_END = b"PK\x06\x06"
_ENTRY_LENGTHS = struct.Struct("<28x3H12x")  # of name, extra field and comment
_MAX_END_BYTES = 22 + 0xFFFF  # the directory's end record, and the longest comment after it
_MAX_LISTED_MEMBERS = 10_000
_SAVED_MODEL_MEMBER = re.compile(rb"saved_model\.pb|variables/variables\.[\w-]+")
# A ZIP file with such a member is a PyTorch file, a spreadsheet or one of our modules.
_TELLING_MEMBER = re.compile(
    rb"[^/]+/(archive_format|byteorder|constants\.pkl|data/0)|serialized_exported_program\.json"
    rb"|\[Content_Types\]\.xml|mimetype|verify/golden\.json"
)


def is_zip(data: bytes | mmap) -> bool:
    """Return whether `data` begins like a ZIP file, which may be empty."""
    return data[:4] in (_LOCAL_HEADER, _DIRECTORY_END)


def is_zipped_folder(data: bytes | mmap, name: str = "") -> bool:
    """Return whether `data` is a ZIP file of a user's files, and not a format such as ``.npz``.

    The content does not decide two cases: a truncated file, and folders with only ``.npy`` files.
    These count as zipped folders if `name` ends in ``.zip``.
    """
    if not is_zip(data):
        return False
    members = _list_members(data)
    is_named_zip = name.lower().endswith(".zip")
    if not members:
        return is_named_zip
    if all(member.endswith(b".npy") for member in members):
        return is_named_zip and any(b"/" in member or b"\\" in member for member in members)
    is_keras = b"config.json" in members and any(x.startswith(b"model.weights.") for x in members)
    is_uncompressed = data[8:10] == b"\0\0"  # the first member's compression method
    is_saved_model = is_uncompressed and all(map(_SAVED_MODEL_MEMBER.fullmatch, members))
    is_other_format = any(map(_TELLING_MEMBER.fullmatch, members))
    return not (is_keras or is_saved_model or is_other_format or is_skops_file(data))


def is_skops_file(data: bytes | mmap) -> bool:
    """Return whether `data` looks like a file that ``skops.io.dump`` wrote."""
    members = _list_members(data) if is_zip(data) else []
    return [x for x in members if not x.endswith((b".npy", b".npz", b".bin"))] == [b"schema.json"]


def _list_members(data: bytes | mmap) -> list[bytes]:
    """Return the names of up to 10,000 members of a ZIP file; none if it has no directory."""
    end = data.rfind(_DIRECTORY_END, max(len(data) - _MAX_END_BYTES, 0))
    if end < 0:
        return []
    # The end record has the directory's offset at byte 16; ZIP64's has it at byte 48.
    offset = int.from_bytes(data[end + 16 : end + 20], "little")
    if offset == 0xFFFFFFFF:  # some programs use ZIP64 for small files too
        end = data.rfind(_ZIP64_END, max(end - _MAX_END_BYTES, 0))
        offset = int.from_bytes(data[end + 48 : end + 56], "little")
    names = list[bytes]()
    while offset + _ENTRY_LENGTHS.size <= end and len(names) < _MAX_LISTED_MEMBERS:
        if data[offset : offset + 4] != _DIRECTORY_ENTRY:
            break
        lengths = _ENTRY_LENGTHS.unpack_from(data, offset)
        offset += _ENTRY_LENGTHS.size
        names.append(data[offset : offset + lengths[0]])
        offset += sum(lengths)
    return names
