"""Keeps a clone from starting a farm on volumes that belong to other keys.

Each data volume has a *mark*: a file with the fingerprints of its farm's keys. The volume belongs
to a `state` that has any one of these keys, so it stays with its farm when keys are rotated.
The mark also tells which trust the farm has withdrawn: see `withdrawn_trust`.
The volumes of 0.6.0 have no mark. They belong to a `state` whose keys have signed work in them.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from pydantic import ValidationError

from deploy.compose.project import Compose, display_path
from deploy.compose.state import (
    FOLDER,
    OWNERS_SERVICE,
    ComposeState,
    has_store_logins,
    may_have_keys,
    read_own_keys,
    write_state,
)
from deploy.compose.state_link import find_state, states_folder
from deploy.compose.store_access import LoginRefused, open_store
from deploy.compose.withdrawn_trust import list_mark_words
from tinymlaas.contract.errors import UsageError, VerificationError
from tinymlaas.contract.job.pool_messages import PoolDescription
from tinymlaas.contract.wire import parse_stored
from tinymlaas.module.signing import dsse
from tinymlaas.module.signing.keys import PublicKey
from tinymlaas.module.signing.pool_descriptions import is_signed_by_pool
from tinymlaas.storage import keys
from tinymlaas.storage.port import ObjectStore, ObjectUnusable

_SECOND_FARM_ADVICE = (
    "to run a second farm, set COMPOSE_PROJECT_NAME and other ports in {}: "
    "docs/farm/compose.md#run-a-second-farm"
)
_MARK = ".tinymlaas-keys"
# These scripts run in the service `volume-owners`, which mounts the data volumes below /volumes.
# The first prints a line for each volume with data: a word, the volume's name, and its mark.
_READ_MARKS = f"""
for path in /volumes/*; do
  if ls "$path" | grep -qvx lost+found; then
    echo volume "${{path##*/}}" $(cat "$path/{_MARK}" 2>/dev/null)
  fi
done
"""
_WRITE_MARKS = f"""
for path in /volumes/*; do
  echo "$@" >"$path/{_MARK}.new"
  sync "$path/{_MARK}.new"
  mv "$path/{_MARK}.new" "$path/{_MARK}"
  sync "$path"
done
"""


@dataclass(frozen=True)
class Volume:
    """A volume that holds data. `words` are those of its mark, if it has one."""

    name: str
    words: frozenset[str]


def check_volumes(compose: Compose, folder: Path) -> set[str]:
    """Make sure that the volumes are empty, or belong to the state in `folder`.

    The words of all their marks are returned.

    Raises:
        UsageError: they belong to other keys; the message says how to go on.
        Failure: they cannot be read.
    """
    own_keys = read_own_keys(folder)
    fingerprints = {key.fingerprint for key in own_keys}
    volumes = read_volumes(compose)
    marks = [volume.words for volume in volumes if volume.words]
    is_ours = all(mark & fingerprints for mark in marks)
    if is_ours and len(marks) < len(volumes):
        is_ours = bool(own_keys) and _may_adopt(compose, folder, own_keys)
    if not is_ours:
        raise UsageError(*_describe_refusal(compose, folder, has_keys=bool(own_keys)))
    return {word for mark in marks for word in mark}


def check_containers(compose: Compose) -> None:
    """Make sure that no other clone runs the farm.

    A copy of a clone, or one that restores its backup, has the right keys for the volumes. A clone
    that was moved leaves no keys behind.

    Raises:
        UsageError: the containers are those of another clone that still has its keys.
    """
    for other_folder in _list_other_folders(compose):
        if may_have_keys(find_state(other_folder / "state")):
            raise UsageError(
                f"this farm runs from another clone, {other_folder}, and was left as it is",
                _SECOND_FARM_ADVICE.format(display_path(FOLDER / ".env")),
                f"to run it from here instead, first run in that clone: {compose.hint('down')}",
            )


def read_volumes(compose: Compose) -> list[Volume]:
    """Return the volumes that hold data."""
    output = compose.output("run", "--rm", "-T", OWNERS_SERVICE, _READ_MARKS)
    rows = (line.split() for line in output.splitlines() if line.startswith("volume "))
    return [Volume(name, frozenset(words)) for _, name, *words in rows]


def mark_volumes(compose: Compose, state: ComposeState) -> None:
    """Mark the volumes with the present keys and tenants of `state`."""
    fingerprints = sorted(key.fingerprint for key in read_own_keys(state.folder))
    words = (*fingerprints, *list_mark_words(state))
    compose.output("run", "--rm", "-T", OWNERS_SERVICE, _WRITE_MARKS, "sh", *words)


def has_signed_work(store: ObjectStore, own_keys: Sequence[PublicKey]) -> bool:
    """Return whether one of `own_keys` has signed a pool's description or a module in `store`."""
    for entry in store.list(keys.POOLS):
        with contextlib.suppress(ObjectUnusable, ValidationError):
            description = parse_stored(store.get(entry.key), PoolDescription)
            if is_signed_by_pool(lambda _: own_keys, description):
                return True
    # With 0.6.0, a second clone could replace the descriptions with its own.
    fingerprints = {key.fingerprint for key in own_keys}
    for entry in store.list("modules/"):
        with contextlib.suppress(ObjectUnusable, VerificationError):
            is_named_as_ours = keys.signer_of(entry.key) in fingerprints
            if is_named_as_ours and dsse.signed_by(store.get(entry.key), own_keys):
                return True
    return False


def _list_other_folders(compose: Compose) -> list[Path]:
    """Return the Compose folders of other clones from which the farm's containers were created."""
    containers = (item for item in compose.containers() if item.folder and not item.is_temporary)
    return sorted({Path(item.folder).resolve() for item in containers} - {FOLDER.resolve()})


def _may_adopt(compose: Compose, folder: Path, own_keys: Sequence[PublicKey]) -> bool:
    print("The volumes have no mark: checking that these keys have signed their work", flush=True)
    if not has_store_logins(folder):
        write_state(folder)
    try:
        with open_store(compose, folder) as access:
            is_empty = next(iter(access.store.list()), None) is None
            return is_empty or has_signed_work(access.store, own_keys)
    except LoginRefused:
        return False


def _describe_refusal(compose: Compose, folder: Path, *, has_keys: bool) -> Iterator[str]:
    state = display_path(folder)
    problem = "has other keys" if has_keys else "has no keys"
    yield f"the volumes already hold a farm, and {state} {problem}; that farm was left as it is"
    for other_folder in _list_other_folders(compose):
        yield f"that farm was started from {other_folder}: to change it, use that clone"
    yield _SECOND_FARM_ADVICE.format(display_path(FOLDER / ".env"))
    yield (
        f"if that farm's state was lost, link {state} to its folder in "
        f"{display_path(states_folder())}, or take it from a backup: make compose RESTORE=FOLDER"
    )
    yield f"to delete that farm with all its jobs and modules: {compose.hint('down --volumes')}"
