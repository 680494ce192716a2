"""Writes files so that they are whole or absent, even if the process is killed.

A file is written under a temporary name in the same file system, flushed to the disk, and only
then given its name by one atomic call; the folder is flushed last, so that the name survives a
power cut too.
"""

from __future__ import annotations

import contextlib
import errno
import os
import secrets
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TypeVar

PRIVATE_FILE = 0o600
PRIVATE_FOLDER = 0o700
ORDINARY_FILE = 0o666  # as `open` makes one: the umask decides
# Flags to open a file without following a link, and without translating its line ends. Windows
# lacks the first, and only Windows needs the second.
PLAIN = getattr(os, "O_NOFOLLOW", 0) | getattr(os, "O_BINARY", 0)
_BUSY_SECONDS = 5.0
_RETRY_SECONDS = 0.05
_T = TypeVar("_T")


def retry_while_open(attempt: Callable[[], _T]) -> _T:
    """Return the result of `attempt`; on Windows, repeat it for a while if its file is in use.

    There a file cannot be replaced while another process, such as a virus scanner, has it open,
    nor opened while it is being replaced.
    """
    deadline = time.monotonic() + _BUSY_SECONDS
    while sys.platform == "win32" and time.monotonic() < deadline:
        with contextlib.suppress(PermissionError):
            return attempt()
        time.sleep(_RETRY_SECONDS)
    return attempt()


def sync_folder(folder: Path) -> None:
    """Flush the folder's entries to the disk. Windows cannot open a folder for that."""
    if sys.platform == "win32":
        return
    try:
        descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    except FileNotFoundError:  # somebody has already deleted the new file, and its empty folder
        return
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def make_private_folder(folder: Path) -> None:
    """Create `folder` and what is missing above it, each 0700 whatever the umask allows."""
    if folder.is_dir():
        return
    make_private_folder(folder.parent)
    with contextlib.suppress(FileExistsError):
        os.mkdir(folder, PRIVATE_FOLDER)
        sync_folder(folder.parent)


def make_secret_folder(folder: Path) -> None:
    """Create a private `folder` for secrets, of which git adds nothing to a repository around it.

    A folder that has files already may be the user's project, so it is left as it is.
    """
    make_private_folder(folder)
    with os.scandir(folder) as entries:
        is_empty = next(entries, None) is None
    if is_empty:
        hide_from_git(folder, "*")


def hide_from_git(folder: Path, pattern: str) -> None:
    """Have git ignore the files below `folder` that match `pattern`, unless it has rules there."""
    flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | PLAIN
    with (
        contextlib.suppress(FileExistsError),
        os.fdopen(os.open(folder / ".gitignore", flags, PRIVATE_FILE), "wb") as file,
    ):
        file.write(f"{pattern}\n".encode())


def restore_private_folder(folder: Path) -> None:
    """Create a temporary folder of ours again, if a cleaner of temporary files has removed it.

    Raises:
        OSError: it cannot be made, or another user has taken its name meanwhile.
    """
    make_private_folder(folder)
    if sys.platform != "win32" and folder.lstat().st_uid != os.geteuid():
        raise PermissionError(errno.EACCES, "another user owns this folder now", str(folder))


@contextlib.contextmanager
def temporary_file(folder: Path, data: bytes, mode: int = PRIVATE_FILE) -> Iterator[Path]:
    """Write `data` to a new file in `folder`, flushed; remove it afterwards if still there.

    The file gets `mode`, less what the umask forbids.

    Raises:
        OSError: it could not be written.
    """
    path = folder / f"{os.getpid()}-{secrets.token_hex(12)}.tmp"
    flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | PLAIN
    descriptor = os.open(path, flags, mode)
    try:
        with os.fdopen(descriptor, "wb") as file:
            file.write(data)
            file.flush()
            os.fsync(file.fileno())
        yield path
    finally:
        path.unlink(missing_ok=True)


def replace(target: Path, data: bytes, scratch: Path, mode: int = PRIVATE_FILE) -> None:
    """Atomically replace the file `target` with `data`, using a temporary file in `scratch`."""
    with temporary_file(scratch, data, mode) as source:
        retry_while_open(lambda: os.replace(source, target))
    sync_folder(target.parent)


def create(target: Path, data: bytes, scratch: Path) -> bool:
    """Atomically create the file `target` with `data`; return False if it already exists.

    Exactly one of several concurrent callers succeeds. This uses a hard link, which unlike a rename
    never overwrites. On Windows a rename does not overwrite either, and works without link support.
    """
    with temporary_file(scratch, data) as source:
        try:
            move = os.rename if sys.platform == "win32" else os.link
            retry_while_open(lambda: move(source, target))
        except FileExistsError:
            return False
    sync_folder(target.parent)
    return True


def is_accessible_to_others(path: Path) -> bool:
    """Return whether a file's mode gives access to anyone but its owner; False on Windows."""
    return sys.platform != "win32" and bool(path.stat().st_mode & 0o077)


def read(path: Path, *, follow_links: bool = True) -> bytes:
    """Return the bytes of a file.

    Links are followed by default, because Kubernetes mounts every key of a ConfigMap, Secret or
    projected volume as a link. Turn that off in a folder that less trusted code may write to.

    Raises:
        OSError: there is none, or it cannot be read.
    """
    if follow_links:
        return path.read_bytes()
    with os.fdopen(retry_while_open(lambda: os.open(path, os.O_RDONLY | PLAIN)), "rb") as file:
        return file.read()


@contextlib.contextmanager
def lock_folder(folder: Path) -> Iterator[None]:
    """Hold an exclusive lock on `folder`; it is released even if the process is killed.

    Raises:
        OSError: `folder` cannot be opened, or locked.
    """
    if sys.platform == "win32":
        import msvcrt

        with (folder / ".lock").open("wb") as file:
            msvcrt.locking(file.fileno(), msvcrt.LK_LOCK, 1)  # tries for ten seconds
            try:
                yield
            finally:
                msvcrt.locking(file.fileno(), msvcrt.LK_UNLCK, 1)
        return
    import fcntl

    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        os.close(descriptor)
