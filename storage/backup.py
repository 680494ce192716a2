"""Copies a store into a folder while its farm runs, and from there into a store.

The folder has the store's layout. Its list of checksums is written last, so a backup without one is
incomplete.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from pathlib import Path
from typing import Any, TypeVar

from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import StoreError, UsageError, VerificationError
from tinymlaas.contract.progress import Progress
from tinymlaas.contract.results.store_report import CopyReport
from tinymlaas.storage import fleet_store, keys
from tinymlaas.storage.bulk import BulkWork, is_large_size
from tinymlaas.storage.directory import DirectoryStore
from tinymlaas.storage.keys import Key
from tinymlaas.storage.paged_document import TRIES, BadDocument, PagedDocument
from tinymlaas.storage.port import (
    ObjectDamaged,
    ObjectInfo,
    ObjectNotFound,
    ObjectStore,
    StoreUnavailable,
)
from tinymlaas.system import files

CHECKSUMS = "SHA256SUMS"  # as sha256sum writes it
_CONTENT_FOLDERS = ("blobs/", "modules/", keys.TENANTS, keys.FLEETS)

T = TypeVar("T")


def check_new_folder(folder: Path) -> None:
    """Raise UsageError unless `folder` is missing or empty."""
    if folder.exists() and (not folder.is_dir() or any(folder.iterdir())):
        raise UsageError(f"{folder} is not an empty folder: give each backup a new one")


def back_up(
    store: ObjectStore,
    name: str,
    folder: Path,
    *,
    allow_empty: bool = False,
    progress: Progress | None = None,
) -> CopyReport:
    """Copy all objects of the store `name` into a new `folder`, leaving out damaged ones.

    The results of steps that boards share are left out too: they only save work.

    Raises:
        UsageError: `folder` is not empty, or the store is, without `allow_empty`.
        StoreError: the store cannot be read, or the folder cannot be written.
    """
    check_new_folder(folder)
    work = BulkWork("backup", progress)
    listing = list(work.count("listed", store.list()))
    if not allow_empty and not listing:
        raise UsageError(
            f"the store {name} is empty, so there is nothing to back up. For a farm, start it and "
            "load its operator.env. If this is the right store, add --allow-empty"
        )
    backup = _Backup(store, DirectoryStore(folder), work)
    documents = (info for info in listing if not _is_content(info.key))
    backup.copy_listed(
        info
        for info in documents
        if not (keys.is_step_result(info.key) or info.key == keys.deletion_note())
    )
    for tenant in fleet_store.list_tenants(store):
        for document in fleet_store.FleetStore(store, tenant).paged_documents():
            backup.copy_current_version(document)
    # Content is stored before the documents that name it, so this later listing has all of theirs.
    later_listing = (info for prefix in _CONTENT_FOLDERS for info in store.list(prefix))
    backup.copy_listed(
        info for info in work.count("listed", later_listing) if _is_content(info.key)
    )
    lines = (f"{digest}  {key.path}\n" for key, digest in sorted(backup.digests.items()))
    try:
        files.replace(folder / CHECKSUMS, "".join(lines).encode(), folder)
    except OSError as error:
        raise StoreError(
            f"cannot write into {folder}: {error.strerror or error}. Check the folder's "
            "permissions and free space, or choose another path"
        ) from error
    return CopyReport(
        store=name,
        folder=str(folder),
        objects=len(backup.digests),
        bytes=backup.bytes,
        skipped=tuple(sorted(backup.damaged)),
    )


def restore(
    store: ObjectStore, name: str, folder: Path, *, progress: Progress | None = None
) -> CopyReport:
    """Check the backup in `folder`, then add its objects to the store `name`.

    Nothing is replaced or deleted, so it may be repeated. Objects that the store has with other
    content are reported as skipped.

    Raises:
        UsageError: `folder` is not a complete backup.
        VerificationError: a file of it is missing or changed; nothing was written.
        StoreError: the folder cannot be read, or the store cannot be written.
    """
    digests = _read_checksums(folder)
    backup = DirectoryStore(folder, read_only=True)
    work = BulkWork("restore", progress)

    def apply(verb: str, step: Callable[[Key], T], object_keys: Collection[Key]) -> dict[Key, T]:
        # A backup does not list its sizes, so each object counts as large.
        return dict(work.map(verb, step, object_keys, lambda _: True))

    def is_intact(key: Key) -> bool:
        try:
            return sha256(backup.get(key)) == digests[key]
        except (ObjectNotFound, ObjectDamaged):
            return False

    def write(key: Key) -> int | None:
        """Restore one object; return its size, or None if the store has other content there."""
        data = backup.get(key)
        if key.sha256 is not None:
            store.put(key, data)
        elif not store.put_if_absent(key, data) and store.get(key) != data:
            return None
        return len(data)

    checks = apply("checked", is_intact, digests)
    if damaged := [key.path for key, intact in checks.items() if not intact]:
        raise VerificationError(
            f"{len(damaged):,} of the backup's files are missing or changed, such as {damaged[0]}: "
            f"use another backup, or remove their lines from {folder / CHECKSUMS}"
        )
    # A running farm must not find a document before the content and pages that it names.
    referenced = {key for key in digests if _is_content(key) or key.path.endswith(".jsonl")}
    sizes = apply("written", write, referenced)
    sizes |= apply("written", write, digests.keys() - referenced)
    written = [size for size in sizes.values() if size is not None]
    return CopyReport(
        store=name,
        folder=str(folder),
        objects=len(written),
        bytes=sum(written),
        skipped=tuple(sorted(key.path for key, size in sizes.items() if size is None)),
    )


class _Backup:
    """Copies objects into a backup, each once, and remembers their digests."""

    def __init__(self, source: ObjectStore, target: ObjectStore, work: BulkWork) -> None:
        self._work = work
        self._source = source
        self._target = target
        self.digests: dict[Key, str] = {}
        self.damaged: set[str] = set()
        self.bytes = 0

    def copy_listed(self, objects: Iterable[ObjectInfo]) -> None:
        """Copy the `objects` that still exist."""
        sizes = {info.key: info.size for info in objects}
        self._copy_all(sizes, lambda key: is_large_size(sizes[key]))

    def _copy_all(self, object_keys: Iterable[Key], is_large: Callable[[Key], bool]) -> bool:
        """Copy the objects with these keys; return False if one of them is gone."""
        is_complete = True
        uncopied = [key for key in object_keys if key not in self.digests]
        for key, digest_and_size in self._work.map("copied", self._copy, uncopied, is_large):
            if digest_and_size is None:
                is_complete = False
            else:
                self.digests[key], size = digest_and_size
                self.bytes += size
        return is_complete

    def copy_current_version(self, document: PagedDocument[Any, Any]) -> None:
        """Copy one version of a document with all its pages, which a new version may delete."""
        for _ in range(TRIES):
            try:
                version_keys = document.current_keys()
                # If a page is missing from an unchanged version, it is lost: a retry cannot help.
                is_complete = self._copy_all(version_keys, lambda _: True)
                if is_complete or version_keys == document.current_keys():
                    return
            except BadDocument:  # it was copied as it is
                return
        raise StoreUnavailable(
            "a fleet's records keep changing while they are copied: stop its device server, and "
            "try again"
        )

    def _copy(self, key: Key) -> tuple[str, int] | None:
        """Copy one object; return its digest and size, or None if it is missing or damaged."""
        try:
            data = self._source.get(key)
        except ObjectNotFound:
            return None
        except ObjectDamaged:
            self.damaged.add(key.path)
            return None
        self._target.put_if_absent(key, data)
        return sha256(data), len(data)


def _is_content(key: Key) -> bool:
    """Return whether `key` is content-addressed or a module's file. All else is a *document*."""
    return key.sha256 is not None or keys.module_of(key) is not None


def _read_checksums(folder: Path) -> dict[Key, str]:
    """Return the digest of each object in a backup. Raises UsageError or StoreError."""
    path = folder / CHECKSUMS
    try:
        lines = path.read_text(encoding="ascii", errors="replace").splitlines()
    except (FileNotFoundError, NotADirectoryError):
        raise UsageError(
            f"{folder} has no {CHECKSUMS}: name the folder of a 'tinymlaas store backup' that "
            "completed"
        ) from None
    except OSError as error:
        raise StoreError(
            f"cannot read {path}: {error.strerror or error}. Check the path and its permissions"
        ) from error
    digests = {}
    for number, line in enumerate(lines, 1):
        digest, _, name = line.partition("  ")
        if not keys.is_key(name):
            raise UsageError(
                f"line {number} of {path} names no object of a store: it is damaged, or was "
                "written by a newer tinymlaas. Restore it with the version that wrote it, or use "
                "another backup"
            )
        digests[Key(name)] = digest
    return digests
