"""Resolves the key that a user names to the signer or public key for device images.

A key is given by its name in the key folder (``local``, or the name passed to ``keys new
--builder``), by a prefix of its fingerprint, or by the path of a key file or a signer's socket.

A *builder* is who a key signs for: a worker pool, or the local user.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from datetime import datetime
from pathlib import Path

from tinymlaas.contract.errors import StoreError, UsageError, VerificationError
from tinymlaas.contract.patterns import POOL
from tinymlaas.module.signing import key_folder, own_keyring
from tinymlaas.module.signing.farm_keyring import read_farm_keyring
from tinymlaas.module.signing.keyring import KeyEntry
from tinymlaas.module.signing.keys import (
    LocalSigner,
    PublicKey,
    Signer,
    load_public_key,
    load_signer,
)
from tinymlaas.module.signing.provenance import LOCAL_BUILDER, pool_builder
from tinymlaas.module.signing.ready import new_key_notice
from tinymlaas.module.signing.remote_signer import RemoteSigner
from tinymlaas.module.signing.signer_process import UserSigner
from tinymlaas.module.signing.trust import MAX_KEY_BYTES
from tinymlaas.system.inputs import read_input
from tinymlaas.system.settings import Settings

OWN = "local"
_PREFIX = re.compile(r"(sha256:)?([0-9a-f]{8,64})…?")


class ImageKeys:
    """Looks up the user's keys, and their status in the user's keyring and the farm's.

    Notices for the user, such as that a key was created, are appended to the list `remarks`. All
    methods may raise StoreError.
    """

    def __init__(self, settings: Settings, remarks: list[str]) -> None:
        """Read the keyrings."""
        self._settings = settings
        self._folder = settings.keys
        self._remarks = remarks
        keyrings = own_keyring.read_keyring(self._folder), read_farm_keyring(settings.keyring)
        self._entries = [entry for keyring in keyrings if keyring for entry in keyring.keys]

    @property
    def revoked(self) -> list[KeyEntry]:
        """The keyring entries of all revoked keys, in order of revocation."""
        revoked = (key_entry for key_entry in self._entries if key_entry.revoked_at)
        return sorted(revoked, key=lambda key_entry: key_entry.revoked_at or key_entry.not_before)

    def find(self, ids: Iterable[str]) -> list[KeyEntry]:
        """Return the keyring entries whose fingerprint begins with one of `ids`."""
        prefixes = set(ids)
        return [
            key_entry
            for key_entry in self._entries
            if key_entry.fingerprint.startswith(tuple(prefixes))
        ]

    def has_any_key(self, ids: Sequence[str]) -> bool:
        """Return whether a keyring or the folder has a key with one of these ids."""
        folder_keys = key_folder.public_keys(self._folder).values()
        return bool(self.find(ids)) or any(key.key_id in ids for key in folder_keys)

    def is_valid(self, key: PublicKey, now: datetime) -> bool:
        """Return whether a key is not revoked, expired, or past the grace period of a rotation."""
        return not any(key_entry.refusal(now) for key_entry in self.find([key.key_id]))

    def refuse_revoked(self, ids: Iterable[str]) -> None:
        """Raise a VerificationError if a key with one of these ids is revoked."""
        for key_entry in self.find(ids):
            if key_entry.revoked_at is not None:
                raise VerificationError(
                    f"key {key_entry.fingerprint[:16]}… {key_entry.refusal(key_entry.revoked_at)}; "
                    "images must be signed with another key"
                )

    def find_signers(self, key: str | None) -> list[Signer]:
        """Return the signers for the key name `key`, by default for the user's own key.

        The current key comes first. A name also stands for the keys that it had before rotations;
        those that are not revoked follow, newest first.

        Raises:
            UsageError: there is no such key.
            VerificationError: it is revoked.
        """
        builder = self._builder_id_for(key or OWN)
        if builder is None:
            signers = [self._signer_by_path_or_id(key or OWN)]
        else:
            signers = [self._current_signer(builder), *self._retired_signers(builder)]
        self.refuse_revoked([signers[0].public_key.key_id])
        return signers

    def find_public_keys(self, key: str, now: datetime) -> list[PublicKey]:
        """Return the key called `key`; for a name also its former keys that are still valid.

        Raises:
            UsageError: there is no such key.
            VerificationError: it is revoked, or its file has no public key.
        """
        prefix = _PREFIX.fullmatch(key.lower())
        matching_keys = {key_entry.key for key_entry in self.find([prefix[2]])} if prefix else set()
        if self._builder_id_for(key) is None and Path(key).exists() and not Path(key).is_socket():
            public_keys = [load_public_key(read_input(Path(key), "key", MAX_KEY_BYTES))]
        elif len(matching_keys) == 1:
            public_keys = [*matching_keys]
        else:
            first, *former = (signer.public_key for signer in self.find_signers(key))
            # A keyring with a new root does not know which of the retired keys were revoked.
            listed_keys = (old_key for old_key in former if self.find([old_key.key_id]))
            public_keys = [
                first,
                *(old_key for old_key in listed_keys if self.is_valid(old_key, now)),
            ]
        self.refuse_revoked([public_keys[0].key_id])
        return public_keys

    def name_of(self, key: PublicKey) -> str | None:
        """Return the name that a key of this folder has or had; None for any other key."""
        for builder, current in key_folder.public_keys(self._folder).items():
            retired = key_folder.retired_keys(self._folder, builder)
            if key in (current, *(signer.public_key for signer in retired)):
                return builder
        was_own = (
            signer.public_key for signer in key_folder.retired_keys(self._folder, LOCAL_BUILDER)
        )
        return OWN if key in was_own else None

    def root_key_and_time(self) -> tuple[PublicKey, int]:
        """Return the root key of the user's keyring, and the Unix time when the keyring was made.

        If there is no keyring yet, one is created.
        """
        keyring = own_keyring.read_keyring(self._folder)
        if keyring is None:
            own_keyring.add_folder_keys(self._folder)
            self._remarks.append(
                f"made a root key, {self._folder / 'root.key'}: it can replace the keys that "
                "devices trust, so back it up and keep it offline"
            )
            return self.root_key_and_time()
        return keyring.root_key, int(keyring.made.timestamp())

    def root_signer(self) -> LocalSigner:
        """Return the signer with the private root key. Raises UsageError if its file is missing."""
        path = self._folder / "root.key"
        if not path.exists():
            raise UsageError(
                f"{path} is missing, and only this root key can sign a key list: restore it"
            )
        return key_folder.root_key(self._folder).signer

    def _builder_id_for(self, key: str) -> str | None:
        builder = pool_builder(key) if re.fullmatch(POOL, key) else key
        is_in_folder = builder == LOCAL_BUILDER or builder in key_folder.public_keys(self._folder)
        return builder if is_in_folder else None

    def _current_signer(self, builder: str) -> Signer:
        if builder == LOCAL_BUILDER:
            user_signer = UserSigner(self._settings)
            _ = user_signer.public_key  # makes the key if there is none
            self._remarks += new_key_notice(user_signer.new_key_report)
            return user_signer
        return load_signer_file(key_folder.private_path(self._folder, builder))

    def _retired_signers(self, builder: str) -> list[Signer]:
        revoked = {key_entry.fingerprint for key_entry in self.revoked}
        keyring_position = {
            key_entry.fingerprint: index for index, key_entry in enumerate(self._entries)
        }
        retired = key_folder.retired_keys(self._folder, builder)
        retired.sort(key=lambda signer: -keyring_position.get(signer.public_key.fingerprint, 0))
        return [signer for signer in retired if signer.public_key.fingerprint not in revoked]

    def _signer_by_path_or_id(self, key: str) -> Signer:
        if Path(key).is_socket():
            return RemoteSigner(Path(key))
        if Path(key).exists():
            return load_signer_file(Path(key))
        if prefix := _PREFIX.fullmatch(key.lower()):
            signer_of = {
                signer.public_key: signer for signer in key_folder.private_keys(self._folder)
            }
            matches = [
                signer
                for public, signer in signer_of.items()
                if public.fingerprint.startswith(prefix[2])
            ]
            if len(matches) == 1:
                return matches[0]
        raise UsageError(
            f"there is no key {key[:200]!a} here: give a name or fingerprint that 'tinymlaas keys "
            "list' shows, a key's file, or a signer's socket"
        )


def load_signer_file(path: Path) -> LocalSigner:
    """Load the private key file at `path` and return a signer for it.

    Raises:
        UsageError: there is no such file, or it holds something else.
    """
    try:
        return load_signer(read_input(path, "private key", MAX_KEY_BYTES))
    except StoreError as error:
        raise UsageError(f"{path}: {error}") from None
