"""Carries a store over from the cache folder, where releases up to 0.7.0 kept it.

The store has devices' keys, fleets and pins, which nothing can make again. It is whole in one of
the two places at every moment, so a move that is interrupted is simply begun again.
"""

from __future__ import annotations

import contextlib
import errno
import os
import shutil
from pathlib import Path

from tinymlaas.contract.errors import UsageError
from tinymlaas.system import files


def move_store(source: Path, target: Path) -> None:
    """Move the store at `source`, if there is one, to `target`, unless that exists.

    A link is left at `source`, so that a device server that is still running writes to the same
    store. To another file system the store is only copied: in a container, the cache may be on a
    volume that outlives the home folder.

    Raises:
        UsageError: it cannot be moved, and stays where it is.
    """
    if os.path.lexists(target) or not os.path.isdir(source):
        return
    try:
        files.make_private_folder(target.parent)
        with files.lock_folder(target.parent):
            if not target.exists():  # else another process has moved it meanwhile
                _move_folder(source, target)
    except OSError as error:
        raise UsageError(
            f"cannot move your store from the cache folder {source} to {target}: "
            f"{error.strerror or error}. Move it to a folder that is kept, and set TINYMLAAS_STORE "
            "to that"
        ) from None


def _move_folder(source: Path, target: Path) -> None:
    if source.is_symlink():  # the user has put the store on another disk
        target.symlink_to(source.resolve(), target_is_directory=True)
        return
    try:
        source.rename(target)
    except OSError as error:
        if error.errno != errno.EXDEV:
            raise
        _copy_folder(source, target)
        return
    files.sync_folder(target.parent)
    with contextlib.suppress(OSError):  # Windows allows links only to some users
        source.symlink_to(target.absolute(), target_is_directory=True)


def _copy_folder(source: Path, target: Path) -> None:
    """Copy `source` to another file system; `target` appears only once all is on the disk."""
    unfinished = target.with_name(f"{target.name}.unfinished")
    shutil.rmtree(unfinished, ignore_errors=True)
    try:
        shutil.copytree(source, unfinished, symlinks=True, copy_function=_copy_file)
        for folder, _, _ in os.walk(unfinished):
            files.sync_folder(Path(folder))
        unfinished.rename(target)
    finally:
        shutil.rmtree(unfinished, ignore_errors=True)
    files.sync_folder(target.parent)


def _copy_file(source: str, target: str) -> None:
    """Copy a file with its times, by which `store gc` goes, and flush the copy."""
    shutil.copy2(source, target)
    with open(target, "r+b") as file:
        os.fsync(file.fileno())
