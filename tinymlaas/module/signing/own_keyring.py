"""Changes the user's own keyring: creates, adds, rotates and revokes signing keys.

``keyring.json`` in the key folder is the source of truth. It is replaced atomically, under the
folder's lock, before the change takes effect on other files. Running an interrupted command again
completes it.

A *builder* is who a key signs for: a worker pool, or the local user. After a rotation, the old
key's signatures are still accepted for a time, the *overlap*.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path

from tinymlaas.contract.errors import StoreError, UsageError, VerificationError
from tinymlaas.module.signing import key_folder
from tinymlaas.module.signing.keyring import (
    KeyEntry,
    Keyring,
    KeyStatus,
    merge_entries,
    open_keyring,
    sign_keyring,
    whole_second,
)
from tinymlaas.module.signing.keys import PublicKey
from tinymlaas.system import files

KEYRING_NAME = "keyring.json"
_PUBLIC_MODE = 0o644
_MIN_PREFIX_CHARS = 8


@dataclass(frozen=True)
class KeyringChange:
    """The keyring after a change, and messages that tell the user what was done."""

    keyring: Keyring
    done: tuple[str, ...]


def read_keyring(folder: Path) -> Keyring | None:
    """Return the keyring in `folder`, signed by the root beside it; None if there is none.

    Raises:
        StoreError: it cannot be read, or is not what that root signed.
    """
    path = folder / KEYRING_NAME
    try:
        data = files.read(path)
    except FileNotFoundError:
        return None
    except OSError as error:
        raise StoreError(
            f"cannot read {path}: {error.strerror or error}. Check the file's permissions"
        ) from error
    root = key_folder.root_public_key(folder)
    if root is None:
        raise StoreError(
            f"{folder / 'root.pub'} is missing: {path} is signed by it. Restore it from a backup"
        )
    try:
        return open_keyring(data, root.fingerprint)
    except VerificationError as error:
        raise StoreError(f"{path}: {error}") from error


def add_folder_keys(folder: Path, now: datetime | None = None) -> Path:
    """Add every key in `folder` to its keyring, creating it if needed, and return its path.

    A key that is already listed stays as it is, whatever its status.

    Raises:
        StoreError: a key or the keyring cannot be read or written.
    """
    with _lock_key_folder(folder):
        _merge_keys_and_save(folder, now or datetime.now(UTC))
    return folder / KEYRING_NAME


def create_key(folder: Path, builder: str, valid: timedelta | None, now: datetime) -> KeyringChange:
    """Create a signing key for `builder`, or take its unlisted one, and add it to the keyring.

    Raises:
        UsageError: the builder's key is already in the keyring.
        StoreError: see `add_folder_keys`.
    """
    with _lock_key_folder(folder):
        key = key_folder.signing_key(folder, builder)
        keyring = read_keyring(folder)
        if keyring is not None and (entry := keyring.find_entry(key.signer.public_key.fingerprint)):
            raise UsageError(
                f"{builder} already has key {entry.fingerprint[:16]}… ({entry.status}): 'tinymlaas "
                "keys rotate' replaces it"
            )
        entry = _make_entry(key.signer.public_key, builder, now, valid)
        keyring = _merge_keys_and_save(folder, now, [entry])
        action = "made" if key.created else "named"
        return KeyringChange(keyring, (f"{action} key {entry.fingerprint[:16]}… of {builder}",))


def add_public_key(
    folder: Path, key: PublicKey, builder: str, valid: timedelta | None, now: datetime
) -> KeyringChange:
    """Add an external public key to the keyring, or let a listed key sign for another builder.

    Raises:
        UsageError: the key is the root key, or is retiring or revoked.
        StoreError: see `add_folder_keys`.
    """
    with _lock_key_folder(folder):
        keyring = _merge_keys_and_save(folder, now)
        entry = keyring.find_entry(key.fingerprint)
        if key.fingerprint == keyring.root_key.fingerprint:
            raise UsageError(
                "that is the root key: it signs the keyring and nothing else. Give another key"
            )
        if entry is not None and entry.status is not KeyStatus.ACTIVE:
            raise UsageError(
                f"key {key.fingerprint[:16]}… is {entry.status}, which cannot be undone. "
                "Use a new key"
            )
        if entry is None:
            entry = _make_entry(key, builder, now, valid)
        else:
            builders = tuple(dict.fromkeys((*entry.builders, builder)))
            entry = entry.model_copy(update={"builders": builders})
        if entry != keyring.find_entry(key.fingerprint):
            keyring = merge_entries(keyring, [entry], now)
            _sign_and_save(folder, keyring)
        return KeyringChange(keyring, (f"key {key.fingerprint[:16]}… may sign for {builder}",))


def rotate(
    folder: Path, builder: str, overlap: timedelta, valid: timedelta | None, now: datetime
) -> KeyringChange:
    """Replace a builder's signing key; the old key's signatures stay valid for `overlap`.

    Other keys of the same builder, such as that of a second signer elsewhere, are not affected.

    Raises:
        UsageError: the builder has no key.
        StoreError: see `add_folder_keys`.
    """
    with _lock_key_folder(folder):
        if not key_folder.private_path(folder, builder).exists():
            raise UsageError(f"{builder} has no key here: 'tinymlaas keys new' makes one")
        # Read the private key, because the public key's file may be out of date.
        replaced = key_folder.signing_key(folder, builder).signer.public_key.fingerprint
        keyring = _merge_keys_and_save(folder, now)
        fresh = key_folder.ensure_next_key(folder, builder).signer.public_key
        if keyring.find_entry(fresh.fingerprint) is None:
            end = whole_second(now + overlap)
            active = [
                key_entry for key_entry in keyring.keys if key_entry.status is KeyStatus.ACTIVE
            ]
            old = [
                _mark_retiring(key_entry, end)
                for key_entry in active
                if key_entry.fingerprint == replaced
            ]
            keyring = merge_entries(keyring, [*old, _make_entry(fresh, builder, now, valid)], now)
            _sign_and_save(folder, keyring)
        key_folder.activate_next_key(folder, builder)
        ends = [e.overlap_end for e in keyring.keys if builder in e.builders and e.overlap_end]
        overlap_clause = (
            f"; what the old key signed is accepted until {max(ends):%Y-%m-%d %H:%M} UTC"
        )
        done = (
            f"key {fresh.fingerprint[:16]}… signs for {builder} now{overlap_clause if ends else ''}"
        )
        old_key_notice = (
            f"the old key is kept in {folder / 'retired'}; if devices trust it, 'tinymlaas devices "
            "trust' sends them the new one"
        )
        return KeyringChange(keyring, (done, old_key_notice))


def revoke(folder: Path, fingerprint: str, reason: str, now: datetime) -> KeyringChange:
    """Revoke a signing key, so that everything that it ever signed is rejected.

    Its private key is retired if it is in `folder`. `fingerprint` may be a unique prefix of at
    least 8 digits.

    Raises:
        UsageError: there is no such key, or more than one, or it is revoked, or the root.
        StoreError: see `add_folder_keys`.
    """
    reason = " ".join(reason.split())
    if not reason or not reason.isprintable() or len(reason) > 200:
        raise UsageError("--reason: write one line of at most 200 characters")
    with _lock_key_folder(folder):
        keyring = _merge_keys_and_save(folder, now)
        entry = _find_entry_by_prefix(keyring, fingerprint.lower().removeprefix("sha256:"))
        if entry.status is not KeyStatus.REVOKED:
            update = {"revoked_at": now, "reason": reason, "status": KeyStatus.REVOKED}
            entry = KeyEntry.model_validate({**dict(entry), **update})
            keyring = merge_entries(keyring, [entry], now)
            _sign_and_save(folder, keyring)
        done = [f"revoked key {entry.fingerprint[:16]}… of {', '.join(entry.builders)}"]
        done += [
            note for builder in entry.builders if (note := _few_keys_warning(keyring, builder, now))
        ]
        for builder, public in key_folder.public_keys(folder).items():
            if public.fingerprint == entry.fingerprint:
                key_folder.retire_key(folder, builder)
                done.append(
                    f"moved its private key to {folder / 'retired'}; 'tinymlaas keys new --builder "
                    f"{builder}' makes another"
                )
        done.append("if devices trust it, run 'tinymlaas devices trust' to tell them")
        return KeyringChange(keyring, tuple(done))


def merge_seen_keyring(folder: Path, data: bytes) -> tuple[str, ...]:
    """Bring the keyring of a restored `folder` up to the signed version `data`, if it is behind.

    The later version counts, with the revocations of both. A builder's key that is no longer
    active is retired, so that the builder gets a new one. Those keys are named in the result.
    Of a keyring with another root key, only the revocations are taken.

    Raises:
        StoreError: see `add_folder_keys`.
        VerificationError: `data` is no signed keyring.
    """
    now = datetime.now(UTC)
    done = list[str]()
    with _lock_key_folder(folder):
        restored_keyring = _merge_keys_and_save(folder, now)
        seen_keyring = open_keyring(data)
        keyring, earlier_keyring = restored_keyring, seen_keyring
        if seen_keyring.root == keyring.root and seen_keyring.version > keyring.version:
            keyring, earlier_keyring = seen_keyring, restored_keyring
        revoked = (entry for entry in earlier_keyring.keys if entry.status is KeyStatus.REVOKED)
        if missing := [entry for entry in revoked if entry not in keyring.keys]:
            keyring = merge_entries(keyring, missing, now)
        if keyring == restored_keyring:
            return ()
        # Keys go first: after an interruption, the keyring is then still behind.
        for builder, public in key_folder.public_keys(folder).items():
            entry = keyring.find_entry(public.fingerprint)
            if entry is not None and entry.status is not KeyStatus.ACTIVE:
                key_folder.retire_key(folder, builder)
                done.append(f"key {entry.fingerprint[:16]}… of {builder} stays {entry.status}")
        _sign_and_save(folder, keyring)
    return tuple(done)


def set_threshold(folder: Path, threshold: int, now: datetime) -> KeyringChange:
    """Set in the keyring how many distinct keys must sign a module.

    Raises:
        UsageError: `threshold` is below 1 or above the number of active keys.
        StoreError: see `add_folder_keys`.
    """
    with _lock_key_folder(folder):
        keyring = _merge_keys_and_save(folder, now)
        active = sum(entry.status is KeyStatus.ACTIVE for entry in keyring.keys)
        if not 1 <= threshold <= active:
            raise UsageError(
                f"cannot require {threshold} keys: only {active} are active. Add keys with "
                "'tinymlaas keys new'"
            )
        if threshold != keyring.threshold:
            keyring = merge_entries(keyring, (), now).model_copy(update={"threshold": threshold})
            _sign_and_save(folder, keyring)
        return KeyringChange(
            keyring, (f"a module needs signatures by {threshold} distinct keys now",)
        )


def _merge_keys_and_save(folder: Path, now: datetime, entries: Iterable[KeyEntry] = ()) -> Keyring:
    """Add `entries` and the folder's unlisted keys to the keyring, save it, and return it."""
    keyring = read_keyring(folder)
    added = {entry.fingerprint: entry for entry in entries}
    for builder, public in key_folder.public_keys(folder).items():
        if keyring is None or keyring.find_entry(public.fingerprint) is None:
            added.setdefault(public.fingerprint, _make_entry(public, builder, now, None))
    if keyring is None:
        root = key_folder.root_key(folder).signer.public_key.pem.decode()
        keyring = Keyring(version=1, made=whole_second(now), root=root, keys=tuple(added.values()))
    elif added:
        keyring = merge_entries(keyring, added.values(), now)
    else:
        return keyring
    _sign_and_save(folder, keyring)
    return keyring


def _sign_and_save(folder: Path, keyring: Keyring) -> None:
    """Sign the keyring and put it in place of the one before, in one step.

    Raises:
        StoreError: it cannot be written, or the root key is not here.
    """
    path = folder / KEYRING_NAME
    if not (folder / "root.key").exists():
        raise StoreError(
            f"{folder / 'root.key'} is missing, and only this root key can sign {path}. "
            "Restore it from a backup"
        )
    data = sign_keyring(keyring, key_folder.root_key(folder).signer)
    files.replace(path, data, folder)
    path.chmod(_PUBLIC_MODE)


def _make_entry(key: PublicKey, builder: str, now: datetime, valid: timedelta | None) -> KeyEntry:
    return KeyEntry(
        fingerprint=key.fingerprint,
        public_key=key.pem.decode(),
        builders=(builder,),
        not_before=whole_second(now),
        not_after=None if valid is None else whole_second(now + valid),
    )


def _few_keys_warning(keyring: Keyring, builder: str, now: datetime) -> str:
    """Return a warning if a builder has fewer valid keys than a module needs; otherwise ""."""
    signing = sum(
        builder in key_entry.builders
        and key_entry.status is KeyStatus.ACTIVE
        and key_entry.refusal(now) is None
        for key_entry in keyring.keys
    )
    if signing >= keyring.threshold:
        return ""
    return (
        f"warning: {builder} has {signing} keys, but a module needs {keyring.threshold}. Its "
        "modules are refused until you add more with 'tinymlaas keys new' or 'keys add'"
    )


def _mark_retiring(entry: KeyEntry, end: datetime) -> KeyEntry:
    update = {"status": KeyStatus.RETIRING, "overlap_end": end}
    return KeyEntry.model_validate({**dict(entry), **update})


def _find_entry_by_prefix(keyring: Keyring, prefix: str) -> KeyEntry:
    if keyring.root_key.fingerprint.startswith(prefix) and len(prefix) >= _MIN_PREFIX_CHARS:
        raise UsageError(
            "the root key cannot be revoked; docs/concepts/security-model.md#a-key-is-stolen says "
            "how to start "
            "over"
        )
    matches = [entry for entry in keyring.keys if entry.fingerprint.startswith(prefix)]
    if len(prefix) < _MIN_PREFIX_CHARS or len(matches) != 1:
        match_count = "no key" if not matches else "more than one key"
        short = len(prefix) < _MIN_PREFIX_CHARS
        problem = f"give at least {_MIN_PREFIX_CHARS} digits" if short else f"{match_count} matches"
        raise UsageError(
            f"key fingerprint {prefix[:80]!a}: {problem}; 'tinymlaas keys list' shows them"
        )
    return matches[0]


@contextlib.contextmanager
def _lock_key_folder(folder: Path) -> Iterator[None]:
    """Hold the folder's lock; disk errors are reported with the folder's name."""
    try:
        files.make_private_folder(folder)
        with files.lock_folder(folder):
            yield
    except OSError as error:
        raise StoreError(
            f"cannot write into {folder}: {error.strerror or error}. "
            "Check the folder's permissions and free space"
        ) from error
