"""Implements the object store in a local directory, for use without a farm.

Any number of processes may share one directory; each object appears at once and whole. The root
and all folders in it are 0700, the files 0600.
"""

from __future__ import annotations

import contextlib
import os
import stat
import time
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import TypeVar

from tinymlaas.contract.errors import StoreError
from tinymlaas.storage import port
from tinymlaas.storage.keys import Key, checked_prefix
from tinymlaas.storage.port import ObjectInfo, ObjectNotFound
from tinymlaas.system import files

STALE_SECONDS = 3600.0
_FOLDER_TRIES = 20
_SCRATCH = ".tmp"  # no key begins with a dot, so nothing in it is ever an object


T = TypeVar("T")


class DirectoryStore:
    """`ObjectStore` under the folder `root`, which is created if it is missing.

    Opening a store removes the temporary files of killed writers that are older than
    `stale_seconds`. No writer needs that long for bytes it already holds in memory.
    """

    def __init__(
        self, root: Path, *, stale_seconds: float = STALE_SECONDS, read_only: bool = False
    ) -> None:
        """Open the store; if it is `read_only`, opening it changes nothing on the disk.

        Raises:
            StoreError: the folder cannot be created or used.
        """
        self._root = root
        self._scratch = root / _SCRATCH
        if read_only:
            return
        with self._translate_os_errors("open", "."):
            files.make_secret_folder(root)  # a fleet has its devices' keys here
            files.make_private_folder(self._scratch)
            self._remove_stale_temp_files(stale_seconds)

    def put(self, key: Key, data: bytes) -> None:
        """Store `data` under a content-addressed key in the directory."""
        port.check_content_addressed(key, data)
        target = self.path(key)
        with self._translate_os_errors("write", key.path):
            with contextlib.suppress(FileNotFoundError):
                if files.read(target, follow_links=False) == data:
                    os.utime(target)  # reset its age, as a real write would
                    return
            self._write_in_folder(target, lambda: files.replace(target, data, self._scratch))

    def put_if_absent(self, key: Key, data: bytes) -> bool:
        """Store `data` in the directory unless `key` exists; return whether it was written."""
        port.check_content_digest(key, data)
        target = self.path(key)
        with self._translate_os_errors("write", key.path):
            if target.exists():
                return False
            return self._write_in_folder(target, lambda: files.create(target, data, self._scratch))

    def overwrite(self, key: Key, data: bytes) -> None:
        """Store `data` in the directory, whether or not `key` exists."""
        port.check_content_digest(key, data)
        target = self.path(key)
        with self._translate_os_errors("write", key.path):
            self._write_in_folder(target, lambda: files.replace(target, data, self._scratch))

    def replace(self, key: Key, old: bytes, new: bytes) -> bool:
        """Store `new` in the directory if `key` holds `old`; return whether it was written.

        Reading and writing are separate steps. That suffices because a folder, unlike a server,
        never carries out a write after its caller has given up.
        """
        with contextlib.suppress(ObjectNotFound):
            if self.get(key) == old:
                self.overwrite(key, new)
                return True
        return False

    def get(self, key: Key) -> bytes:
        """Read an object from the directory, checking its digest if the key has one."""
        with self._translate_os_errors("read", key.path):
            try:
                data = files.read(self.path(key), follow_links=False)
            except FileNotFoundError:
                raise ObjectNotFound(f"the store has no object {key.path}") from None
        return port.verify_read_bytes(key, data)

    def head(self, key: Key) -> ObjectInfo | None:
        """Return the size of an object in the directory, or None if it is missing."""
        with self._translate_os_errors("read", key.path):
            size = _file_size_or_none(self.path(key))
        return None if size is None else ObjectInfo(key, size)

    def list(self, prefix: str = "") -> Iterator[ObjectInfo]:
        """Yield the objects in the directory whose keys start with `prefix`.

        Foreign files are skipped.
        """
        folder = self._root / checked_prefix(prefix).rpartition("/")[0]
        object_infos = []
        with self._translate_os_errors("list", prefix or "."):
            for path in _files_below(folder):
                relative = path.relative_to(self._root).as_posix()
                with contextlib.suppress(StoreError):
                    key = Key(relative)
                    size = _file_size_or_none(path)
                    if relative.startswith(prefix) and size is not None:
                        object_infos.append(ObjectInfo(key, size))
        return iter(sorted(object_infos, key=lambda info: info.key))

    def last_modified(self, key: Key) -> datetime | None:
        """Return when an object in the directory was last written, or None."""
        with self._translate_os_errors("read", key.path):
            try:
                seconds = self.path(key).stat(follow_symlinks=False).st_mtime
            except (FileNotFoundError, NotADirectoryError):
                return None
        return datetime.fromtimestamp(seconds, UTC)

    def list_dated(self, prefix: str = "") -> Iterator[tuple[ObjectInfo, datetime]]:
        """Yield the objects in the directory under `prefix`, with their write times."""
        for info in self.list(prefix):
            written = self.last_modified(info.key)
            if written is not None:
                yield info, written

    def delete(self, key: Key) -> bool:
        """Delete an object from the directory; return whether it existed."""
        with self._translate_os_errors("delete", key.path):
            path = self.path(key)
            try:
                os.unlink(path)
            except FileNotFoundError:
                return False
            with contextlib.suppress(OSError):  # stop at the first folder that is not empty
                for folder in path.relative_to(self._root).parents[:-1]:
                    os.rmdir(self._root / folder)
        return True

    def path(self, key: Key) -> Path:
        """Return the path of the object's file, to show to a user or to open for reading."""
        return self._root / key.path

    def _write_in_folder(self, target: Path, write: Callable[[], T]) -> T:
        """Create the folder and call `write`; retry if `delete` has removed the empty folder."""
        for tries_left in reversed(range(_FOLDER_TRIES)):
            try:
                files.make_private_folder(target.parent)
                return write()
            except FileNotFoundError:
                if not tries_left:
                    raise
        raise AssertionError  # pragma: no cover

    def _remove_stale_temp_files(self, stale_seconds: float) -> None:
        oldest = time.time() - stale_seconds
        for path in self._scratch.iterdir():
            with contextlib.suppress(FileNotFoundError):  # another process was faster
                if path.stat(follow_symlinks=False).st_mtime < oldest:
                    path.unlink()

    @contextlib.contextmanager
    def _translate_os_errors(self, verb: str, target: str) -> Iterator[None]:
        """Translate errors of the file system into StoreError."""
        try:
            yield
        except OSError as error:
            reason = error.strerror or str(error)
            prefix = "" if target == "." else f"{target} in "
            raise StoreError(
                f"cannot {verb} {prefix}the store {self._root}: {reason}. Check that folder's "
                "permissions and free space"
            ) from error


def _file_size_or_none(path: Path) -> int | None:
    """Size of a regular file in bytes, or None if there is none."""
    try:
        status = path.stat(follow_symlinks=False)
    except (FileNotFoundError, NotADirectoryError):
        return None
    return status.st_size if stat.S_ISREG(status.st_mode) else None


def _files_below(folder: Path) -> Iterator[Path]:
    def fail(error: OSError) -> None:
        if not isinstance(error, FileNotFoundError | NotADirectoryError):  # then it holds nothing
            raise error

    for parent, _, names in os.walk(folder, onerror=fail):
        for name in names:
            yield Path(parent, name)
