"""Copies a Compose farm into a folder, and back.

| in the folder | content |
| --- | --- |
| ``state/`` | the keys and passwords, from which the rest of a farm's ``state/`` is derived |
| ``.env``, ``compose.override.yaml`` | the operator's settings, if there are any |
| ``store/`` | what ``tinymlaas store backup`` writes. It is written last |
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from deploy.compose.project import Compose, display_path
from deploy.compose.state import FOLDER, ORIGINALS, read_own_keys
from deploy.compose.store_access import open_store
from tinymlaas.contract.errors import Failure, UsageError
from tinymlaas.farm.private_servers import strip_aws
from tinymlaas.storage.backup import CHECKSUMS
from tinymlaas.system import files

_STATE = "state"
_STORE = "store"
SETTINGS_FILES = (FOLDER / ".env", FOLDER / "compose.override.yaml")


def back_up(compose: Compose, state_folder: Path, folder: Path) -> None:
    """Copy the farm's keys, passwords, settings and store into the new `folder`.

    Raises:
        Failure: the store cannot be copied whole.
        OSError: a file cannot be copied.
    """
    files.make_secret_folder(folder)
    for path in _list_originals(state_folder):
        _copy(state_folder / path, folder / _STATE / path)
    for path in SETTINGS_FILES:
        if path.exists():
            _copy(path, folder / path.name)
    _run_store_command(compose, state_folder, "backup", "--allow-empty", str(folder / _STORE))
    print(f"The backup is in {display_path(folder)}. Keep it secret: it has the farm's keys.")


def restore_files(folder: Path, state_folder: Path) -> None:
    """Copy the keys, passwords and settings of the backup in `folder`, where the clone lacks them.

    A state that has the backup's keys stays as it is, since its tenants and keyring may be newer.

    Raises:
        UsageError: `folder` is no complete backup, or the state has the keys of another farm.
        OSError: a file cannot be copied.
    """
    backup_keys = {key.fingerprint for key in read_own_keys(folder / _STATE)}
    if not backup_keys or not (folder / _STORE / CHECKSUMS).is_file():
        raise UsageError(
            f"{folder} is not a complete backup: name a folder that 'make compose BACKUP=FOLDER' "
            "has written"
        )
    present_keys = {key.fingerprint for key in read_own_keys(state_folder)}
    if present_keys and not present_keys & backup_keys:
        raise UsageError(
            f"{display_path(state_folder.resolve())} has the keys of another farm than this "
            "backup: restore in a new clone, or first move that folder away"
        )
    if not present_keys:
        _restore_originals(folder / _STATE, state_folder)
    for path in SETTINGS_FILES:
        if (folder / path.name).exists() and not path.exists():
            _copy(folder / path.name, path)


def restore_store(compose: Compose, state_folder: Path, folder: Path) -> None:
    """Add the objects of the backup in `folder` to the farm's store.

    Raises:
        Failure: the backup is damaged, or the store cannot be written.
    """
    _run_store_command(compose, state_folder, "restore", str(folder / _STORE))


def _run_store_command(compose: Compose, state_folder: Path, *arguments: str) -> None:
    # The operator's shell may hold the variables of a tenant, or of another store.
    environment = {
        name: value for name, value in os.environ.items() if not name.startswith("TINYMLAAS_")
    }
    strip_aws(environment)
    with open_store(compose, state_folder) as access:
        command = [sys.executable, "-m", "tinymlaas", "store", *arguments]
        process = subprocess.run(command, env={**environment, **access.variables}, check=False)
    if process.returncode:
        raise Failure(f"'tinymlaas store {arguments[0]}' failed; its reason is above")


def _restore_originals(source: Path, state_folder: Path) -> None:
    """Fill a state that has no keys. They appear last and at once, so it can be tried again."""
    scratch = state_folder / "restoring"
    shutil.rmtree(scratch, ignore_errors=True)
    for path in _list_originals(source):
        _copy(source / path, scratch / path)
    for name in ORIGINALS:
        if (scratch / name).exists():
            shutil.rmtree(state_folder / name, ignore_errors=True)
            (scratch / name).replace(state_folder / name)
            files.sync_folder(state_folder)
    scratch.rmdir()


def _list_originals(state_folder: Path) -> Iterator[Path]:
    """Yield the files of a state that cannot be made again, relative to its folder."""
    for name in ORIGINALS:
        for path in (state_folder / name, *sorted((state_folder / name).rglob("*"))):
            if path.is_file():
                yield path.relative_to(state_folder)


def _copy(source: Path, target: Path) -> None:
    """Copy a file durably. Only its owner may read the copy."""
    files.make_private_folder(target.parent)
    files.replace(target, source.read_bytes(), target.parent)
