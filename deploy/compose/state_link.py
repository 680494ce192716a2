"""Keeps a farm's ``state`` outside its clone, where ``git clean -x`` cannot delete the root key.

``state`` is a link to a folder in the user's data folder. That folder's file ``clone`` names the
link, so the folder is found again when the link is gone.
"""

from __future__ import annotations

import contextlib
import os
import secrets
import shutil
from collections.abc import Iterator
from pathlib import Path

from deploy.compose.project import display_path
from deploy.compose.replacement import STARTED_FILE
from deploy.compose.state import may_have_keys
from tinymlaas.contract.errors import UsageError
from tinymlaas.system import files, settings

_OWNER_FILE = "clone"


def states_folder() -> Path:
    """Return the folder that holds the states of this user's farms."""
    return settings.data_folder(os.environ).absolute() / "compose"


def find_state(link: Path) -> Path:
    """Return the folder that is, or was, the state at `link`. It need not exist."""
    if link.is_symlink() or may_have_keys(link) or not link.parent.is_dir():
        return link
    return next(_list_owned_folders(link), link)


def restore_link(link: Path) -> None:
    """Let `link` lead to its clone's state, if that has one outside the clone.

    Raises:
        UsageError: an engine has put a folder there that cannot be removed.
        OSError: the link cannot be made.
    """
    # A link that leads nowhere stays unless there is a better one: its disk may not be mounted.
    if link.is_symlink() and not link.exists() and any(_list_owned_folders(link)):
        link.unlink()
    if link.is_symlink():
        owner = _read_owner(link)
        if owner is not None and owner != _absolute(link) and not owner.parent.exists():
            _set_owner(link.resolve(), link)  # the clone was moved
    elif (folder := find_state(link)) != link:
        if link.exists():
            _remove_stand_in(link)
            # The containers have mounted that folder, so all must be replaced.
            (folder / STARTED_FILE).unlink(missing_ok=True)
        link.symlink_to(folder)


@contextlib.contextmanager
def own_state(link: Path) -> Iterator[None]:
    """Give the clone a state that no other clone uses. If the context fails, that is undone.

    A new clone gets an empty state. A copy of a clone gets a copy of that clone's state.
    """
    restore_link(link)
    is_borrowed = link.is_symlink() and _read_owner(link) not in (None, _absolute(link))
    if link.exists() and not is_borrowed:
        yield
        return
    former_target = link.readlink() if link.is_symlink() else None
    folder = _create_state(link, link.resolve() if is_borrowed else None)
    link.unlink(missing_ok=True)
    link.symlink_to(folder)
    try:
        yield
    except BaseException:
        link.unlink()
        shutil.rmtree(folder)
        if former_target is not None:
            link.symlink_to(former_target)
        raise


def move_out_of_clone(link: Path) -> None:
    """Replace a state that lies in the clone by a link to its copy. No container may use it."""
    folder = _create_state(link, link)
    former_folder = link.with_suffix(".moved")
    shutil.rmtree(former_folder, ignore_errors=True)
    link.rename(former_folder)  # in one step, so that no part of it passes for the whole
    link.symlink_to(folder)
    shutil.rmtree(former_folder, ignore_errors=True)
    print(f"The farm's keys are now in {display_path(folder)}, to which {link.name} is a link")


def _create_state(link: Path, source: Path | None) -> Path:
    """Make a folder for the state at `link`, with a copy of `source` that survives a power cut."""
    folder = states_folder() / secrets.token_hex(6)
    files.make_private_folder(folder)
    if source is not None:
        ignore = shutil.ignore_patterns(_OWNER_FILE)
        shutil.copytree(source, folder, symlinks=True, ignore=ignore, dirs_exist_ok=True)
        os.sync()
    _set_owner(folder, link)
    return folder


def _set_owner(folder: Path, link: Path) -> None:
    """Make `folder` the only state of `link`. An earlier one stays on the disk, with its keys."""
    for earlier_folder in list(_list_owned_folders(link)):
        (earlier_folder / _OWNER_FILE).unlink()
    files.replace(folder / _OWNER_FILE, os.fsencode(_absolute(link)), folder)


def _list_owned_folders(link: Path) -> Iterator[Path]:
    folders = (path.parent for path in states_folder().glob(f"*/{_OWNER_FILE}"))
    return (folder for folder in folders if _read_owner(folder) == _absolute(link))


def _read_owner(folder: Path) -> Path | None:
    """Return the link that a state belongs to; None for a folder that the user has linked."""
    try:
        return Path(os.fsdecode((folder / _OWNER_FILE).read_bytes()))
    except FileNotFoundError:
        return None


def _absolute(link: Path) -> Path:
    return link.parent.resolve() / link.name


def _remove_stand_in(folder: Path) -> None:
    """Remove the folder without keys that Docker creates when it boots without the link."""
    try:
        shutil.rmtree(folder)
    except PermissionError:
        raise UsageError(
            f"{display_path(folder)} has no keys, and stands where the link to the farm's keys "
            f"belongs: remove it with sudo rm -r {display_path(folder)}"
        ) from None
