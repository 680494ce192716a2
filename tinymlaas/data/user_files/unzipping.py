"""Unpacks a user's ZIP file into a folder, also one that Windows or macOS has made."""

from __future__ import annotations

import re
import shutil
import unicodedata
import zipfile
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tinymlaas.contract.codes import with_text
from tinymlaas.contract.errors import UsageError
from tinymlaas.data.user_files.zip_files import (
    UTF8_FLAG,
    BadZip,
    OversizedZip,
    ZipLimits,
    open_zip,
    printable,
    read_unicode_path,
)

LOCAL_LIMITS = ZipLimits(members=200_000, unpacked_bytes=4 << 30)
FARM_LIMITS = ZipLimits(members=50_000, unpacked_bytes=256 << 20)
MAX_FOLDER_DEPTH = 32
_UNREADABLE = (BadZip, zipfile.BadZipFile, zlib.error, EOFError, NotImplementedError, ValueError)
_ADDED_BY_SYSTEMS = re.compile(r"__MACOSX|\.DS_Store|\._.*|Thumbs\.db|desktop\.ini", re.IGNORECASE)
_ARCHIVE_SUFFIXES = (".zip", ".tar", ".tar.gz", ".tgz", ".7z", ".rar")


def unzip(data: bytes, name: str, parent: Path, limits: ZipLimits) -> Path:
    """Unpack the ZIP file `data`, called `name`, below `parent`; return the folder of its files.

    If all files lie in one folder, that folder is returned. Otherwise ``walk.zip`` becomes the
    folder ``walk``, because a folder's name may be the class of its files. Nothing is written
    before all limits are checked.

    Raises:
        UsageError: it is damaged, unsafe or too large, or there is no room for its files.
    """
    folder = parent / (Path(name).stem.strip(".") or "data")
    last_parent = None
    try:
        with open_zip(data, limits) as archive:
            for member, parts in _list_paths(archive, limits):
                path = folder.joinpath(*parts)
                if not path.is_relative_to(folder):  # on Windows, a part may name a drive
                    raise BadZip(f"its member {printable(member.filename)} leads out of it")
                if _is_folder(member):
                    path.mkdir(parents=True, exist_ok=True)
                    continue
                if parts[:-1] != last_parent:
                    path.parent.mkdir(parents=True, exist_ok=True)
                    last_parent = parts[:-1]
                with archive.open(member) as source, path.open("xb") as target:
                    shutil.copyfileobj(source, target)
    except (FileExistsError, NotADirectoryError):
        raise UsageError(
            f"{name}: cannot be unpacked (two members have the same path). Unpack it yourself, and "
            "give the folder"
        ) from None
    except (*_UNREADABLE, OSError) as error:
        reason = getattr(error, "strerror", None) or str(error) or "it is truncated"
        advice = (
            "zip only the files that are needed, or give their folder to the tinymlaas command"
            if isinstance(error, OversizedZip | OSError)
            else "zip your files again, or give their folder"
        )
        raise UsageError(f"{name}: cannot be unpacked ({reason}): {advice}") from None
    inside = [*folder.glob("[!.]*")]
    return inside[0] if len(inside) == 1 and inside[0].is_dir() else folder


@contextmanager
def rename_in_errors(folder: Path, name: str) -> Iterator[None]:
    """Within the context, errors call an unpacked `folder` by a `name` that the user knows."""
    try:
        yield
    except UsageError as error:
        error.reasons = tuple(with_text(x, x.replace(str(folder), name)) for x in error.reasons)
        error.args = ("; ".join(error.reasons),)
        raise


def _list_paths(
    archive: zipfile.ZipFile, limits: ZipLimits
) -> list[tuple[zipfile.ZipInfo, tuple[str, ...]]]:
    """Return each member with the parts of its path, without system files such as ``.DS_Store``.

    Raises:
        BadZip: it is empty, holds only archives, is nested too deeply or has too many members.
    """
    member_paths = []
    entries = set[tuple[str, ...]]()  # a path's folders count, even if they are no members
    for member in archive.infolist():
        # PowerShell 5's Compress-Archive separates folders by backslashes.
        parts = tuple(x for x in re.split(r"[/\\]", _decode_name(member)) if x not in ("", "."))
        if len(parts) > MAX_FOLDER_DEPTH + 1:
            raise BadZip(f"its folders are nested more than {MAX_FOLDER_DEPTH} deep")
        if not parts or any(map(_ADDED_BY_SYSTEMS.fullmatch, parts)):
            continue
        entries.update(parts[: end + 1] for end in range(len(parts)))
        if len(entries) > limits.members:
            raise OversizedZip(f"it has more than {limits.members:,} files and folders")
        member_paths.append((member, parts))
    files = [parts[-1].lower() for member, parts in member_paths if not _is_folder(member)]
    if not files:
        raise BadZip("it holds no files")
    if all(file_name.endswith(_ARCHIVE_SUFFIXES) for file_name in files):
        raise BadZip("it holds only other archives, and nested archives are not unpacked")
    return member_paths


def _is_folder(member: zipfile.ZipInfo) -> bool:
    return member.filename.endswith(("/", "\\"))


def _decode_name(member: zipfile.ZipInfo) -> str:
    """Return a ZIP member's path as normalised Unicode.

    macOS writes UTF-8 without setting the flag for it, and stores accents as separate characters.
    Windows does not name its code page, so the Western European one is assumed. Some programs add
    the Unicode name in an extra field.
    """
    unicode_path = read_unicode_path(member)
    name = unicode_path or member.orig_filename
    if not (member.flag_bits & UTF8_FLAG or unicode_path):
        written = name.encode("cp437")
        try:
            name = written.decode()
        except UnicodeDecodeError:
            name = written.decode("cp850")
    return unicodedata.normalize("NFC", name)
