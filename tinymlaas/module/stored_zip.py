"""Writes and reads canonical ZIP files: members uncompressed and sorted, without time or owner.

Any unzip reads it (PKWARE APPNOTE 6.3.9, sections 4.3 and 4.4). Our own reader accepts nothing but
the bytes `write` would give for the same members, which rules out an appended second file, names
that differ between directory and headers, and hidden bytes. Nothing is compressed, so the content
is never larger than the archive.
"""

from __future__ import annotations

import io
import zipfile
from collections.abc import Mapping

from pydantic import TypeAdapter, ValidationError

from tinymlaas.contract.errors import Failure, VerificationError, one_line
from tinymlaas.contract.module.compiler import RelativePath

# A module has its weights twice: beside its sources, and in its library.
MAX_ARCHIVE_BYTES = 1 << 30
MAX_MEMBERS = 4096

_MEMBER_OVERHEAD_BYTES = 30 + 46  # a local header and a directory entry, each without the name
_END_RECORD_BYTES = 22
_DIRECTORY_ENTRY = b"PK\x01\x02"
_MAX_DIRECTORY_ENTRIES = 4 * MAX_MEMBERS  # a member may be an archive too
_UNIX = 3
_MODE = 0o100644 << 16  # a regular file, rw-r--r--

_PATH = TypeAdapter(RelativePath)


def write(members: Mapping[str, bytes]) -> bytes:
    """Return the archive of `members` (path → content), the same bytes for the same members.

    Raises:
        Failure: a path or size that the format does not allow.
    """
    fault = _find_name_problem(list(members)) or _find_size_problem(members)
    if fault:
        raise Failure(f"cannot pack the archive: {fault}. Use a smaller model")
    return b"".join(_pack(members).pieces.values())


def read(data: bytes) -> dict[str, bytes]:
    """Return the members of an archive made by `write`, in their order.

    Raises:
        VerificationError: `data` is anything else; the reason says what.
    """
    if len(data) > MAX_ARCHIVE_BYTES:
        raise VerificationError(
            f"the archive is larger than {MAX_ARCHIVE_BYTES} bytes. "
            "Fetch or compile the module again"
        )
    # zipfile makes an object for each entry, and an archive has room for millions.
    if data.count(_DIRECTORY_ENTRY) > _MAX_DIRECTORY_ENTRIES:
        raise VerificationError(
            f"the archive has more than {MAX_MEMBERS} members. Fetch or compile the module again"
        )
    try:
        members = _unpack(data)
    except Exception as error:  # a forged file can cause almost any exception in zipfile
        reason = one_line(str(error))[:200] or "it is truncated"
        raise VerificationError(
            f"the archive is damaged: {reason}. Fetch or compile the module again"
        ) from None
    if not _pack(members).equals(data):
        raise VerificationError(
            "the archive is damaged: it is not packed as tinymlaas packs it. "
            "Fetch or compile the module again"
        )
    return members


class _PieceFile:
    """A file for `zipfile` that keeps each written piece by its position, without copying it.

    That suffices, since `zipfile` goes back only to replace a whole header.
    """

    def __init__(self) -> None:
        self.pieces: dict[int, bytes] = {}
        self._position = 0

    def write(self, piece: bytes) -> int:
        if piece:
            self.pieces[self._position] = piece
        self._position += len(piece)
        return len(piece)

    def seek(self, position: int) -> int:
        self._position = position
        return position

    def tell(self) -> int:
        return self._position

    def flush(self) -> None:
        pass

    def close(self) -> None:
        pass

    def equals(self, data: bytes) -> bool:
        """Return whether the file's content is `data`."""
        has_same_size = sum(map(len, self.pieces.values())) == len(data)
        return has_same_size and all(
            data.startswith(piece, position) for position, piece in self.pieces.items()
        )


def _pack(members: Mapping[str, bytes]) -> _PieceFile:
    file = _PieceFile()
    with zipfile.ZipFile(file, "w") as archive:
        for path in sorted(members):
            info = zipfile.ZipInfo(path, date_time=(1980, 1, 1, 0, 0, 0))
            info.create_system = _UNIX  # on Windows too
            info.external_attr = _MODE
            archive.writestr(info, members[path])
    return file


def _unpack(data: bytes) -> dict[str, bytes]:
    """Return the members of a ZIP file, which together are no larger than the file."""
    with zipfile.ZipFile(io.BytesIO(data)) as archive:
        infos = archive.infolist()
        if fault := _find_name_problem([info.orig_filename for info in infos]):
            raise zipfile.BadZipFile(fault)
        for info in infos:
            if info.compress_type != zipfile.ZIP_STORED:
                raise zipfile.BadZipFile(f"member {info.filename} is compressed")
        if sum(info.compress_size for info in infos) > len(data):
            raise zipfile.BadZipFile("its members overlap, or it is truncated")
        return {info.filename: archive.read(info) for info in infos}


def _find_name_problem(paths: list[str]) -> str | None:
    """Describe the problem with a ZIP archive's file names, or return None if there is none.

    There may be too many, one may not be a plain relative path, or one may be both file and folder.
    """
    if len(paths) > MAX_MEMBERS:
        return f"more than {MAX_MEMBERS} members"
    file_paths = set(paths)
    for path in paths:
        try:
            _PATH.validate_python(path, strict=True)
        except ValidationError:
            return f"{path[:100]!a} is not a plain relative path"
        parts = path.split("/")
        for depth in range(1, len(parts)):
            if "/".join(parts[:depth]) in file_paths:
                return f"{'/'.join(parts[:depth])} is both a file and a folder"
    return None


def _find_size_problem(members: Mapping[str, bytes]) -> str | None:
    total = sum(
        len(content) + 2 * len(path) + _MEMBER_OVERHEAD_BYTES for path, content in members.items()
    )
    if total + _END_RECORD_BYTES > MAX_ARCHIVE_BYTES:
        return f"it would be larger than {MAX_ARCHIVE_BYTES} bytes"
    return None
