"""Hashes an external compiler's folder, so that an edit invalidates its cached builds."""

from __future__ import annotations

import contextlib
import hashlib
import os
import stat
from collections.abc import Iterator, Sequence
from fnmatch import fnmatchcase
from pathlib import Path

from tinymlaas.system import files, settings

# What appears beside a compiler while its author works, and changes no module.
_IGNORED_PATTERNS = (".git", "__pycache__", ".*_cache", "*.log", "*.intoto.jsonl", "*~", ".*.swp")
# A smaller folder is hashed anew every time.
_MIN_CACHED_FOLDER_BYTES = 8 << 20


def folder_digest(folder: Path, ignored: Sequence[str] = ()) -> str:
    """Return the SHA-256 of the names and contents of all files, wherever the folder lies.

    `ignored` are patterns of names, or of paths below the folder. A large folder is read again only
    if a file's size or time has changed.
    """
    cache = settings.cache_folder(os.environ)
    # Our own cache and store may lie inside the folder, and change with every build.
    tinymlaas_folders = (cache, os.environ.get(settings.STORE_VARIABLE))
    skipped = {
        os.path.realpath(skipped_folder) for skipped_folder in tinymlaas_folders if skipped_folder
    }
    entries = list(_walk_files(str(folder), "", (*_IGNORED_PATTERNS, *ignored), skipped))
    if cache is None or sum(status.st_size for _, status in entries) < _MIN_CACHED_FOLDER_BYTES:
        return _hash_file_contents(folder, entries)
    # The cache file holds a digest of all names, sizes and times, and then that of the contents.
    stamps = [
        (path, file_status.st_size, file_status.st_mtime_ns, file_status.st_ctime_ns)
        for path, file_status in entries
    ]
    stamp = hashlib.sha256(ascii(stamps).encode()).hexdigest()
    cache_file = cache / "compilers" / hashlib.sha256(os.fsencode(folder)).hexdigest()
    with contextlib.suppress(OSError, ValueError):
        cached_stamp, digest = cache_file.read_text().split()
        if cached_stamp == stamp and len(digest) == len(stamp):  # else the file was cut short
            return digest
    digest = _hash_file_contents(folder, entries)
    with contextlib.suppress(OSError):  # only a cache
        cache_file.parent.mkdir(parents=True, exist_ok=True)
        files.replace(cache_file, f"{stamp} {digest}".encode(), cache_file.parent)
    return digest


def _walk_files(
    folder: str, below: str, ignored: Sequence[str], skipped: set[str]
) -> Iterator[tuple[str, os.stat_result]]:
    """Yield the relative path and stat of each file below `folder`, following file symlinks.

    `below` is the relative path of `folder` itself. `skipped` are real paths of folders to omit.
    """
    if os.path.realpath(folder) in skipped:
        return
    try:
        names = set(os.listdir(folder))
    except OSError:  # then the compiler cannot read it either
        return
    for name in sorted(names):
        path = below + name
        # A file with a provenance statement beside it is a module, not part of the compiler.
        is_signed_module = f"{name}.intoto.jsonl" in names
        if is_signed_module or any(
            fnmatchcase(name, pattern) or fnmatchcase(path, pattern) for pattern in ignored
        ):
            continue
        with contextlib.suppress(OSError):  # a link to nothing
            status = os.stat(inner := os.path.join(folder, name))
            if stat.S_ISREG(status.st_mode):
                yield path, status
            elif stat.S_ISDIR(status.st_mode) and not os.path.islink(inner):
                yield from _walk_files(inner, f"{path}/", ignored, skipped)
            elif stat.S_ISDIR(status.st_mode):  # its files are in the folder too, or not visible
                yield f"{path} -> {os.readlink(inner)}", os.lstat(inner)


def _hash_file_contents(folder: Path, file_statuses: Sequence[tuple[str, os.stat_result]]) -> str:
    digest = hashlib.sha256()
    for path, _ in file_statuses:
        digest.update(os.fsencode(path) + b"\0")
        with contextlib.suppress(OSError), (folder / path).open("rb") as file:
            digest.update(hashlib.file_digest(file, "sha256").digest())
    return digest.hexdigest()
