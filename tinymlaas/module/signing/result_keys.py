"""Finds the keys that authenticate stored results, on a farm and on a user's own machine."""

from __future__ import annotations

import contextlib
import os
from dataclasses import dataclass
from functools import cached_property

from tinymlaas.contract.errors import StoreError
from tinymlaas.module.signing import key_folder
from tinymlaas.module.signing.authenticated_store import AuthenticatedStore
from tinymlaas.module.signing.farm_keyring import read_farm_keyring
from tinymlaas.module.signing.keyring import Keyring, KeyStatus
from tinymlaas.module.signing.keys import LocalSigner, PublicKey, SignatureRefused, Signer
from tinymlaas.module.signing.own_keyring import KEYRING_NAME
from tinymlaas.module.signing.provenance import pool_builder
from tinymlaas.module.signing.result_statement import encode_result_statement
from tinymlaas.storage import keys
from tinymlaas.storage.directory import DirectoryStore
from tinymlaas.storage.port import ObjectStore
from tinymlaas.system.settings import KEYRING_VARIABLE, Settings


class PoolResultKeys:
    """Returns the keys that are trusted for a pool's stored results.

    They come from the configured keyring, or else from the one in the folder of keys. A key counts
    until it is revoked, even after its overlap, so that a rotation recompiles nothing.
    """

    def __init__(self, settings: Settings) -> None:
        """Remember where the keyring is. It is read on first use, and whenever it has changed."""
        self._path = settings.keyring or settings.keys / KEYRING_NAME
        self._loaded: tuple[object, dict[str, list[PublicKey]]] = (None, {})

    def __call__(self, pool: str) -> list[PublicKey]:
        """Return the keys of `pool`; there are none without a keyring.

        Raises:
            StoreFault: the keyring cannot be read, or is not valid.
        """
        return self._load().get(pool_builder(pool), [])

    def find(self, fingerprint: str | None) -> PublicKey | None:
        """Return the key of any pool that has this fingerprint, unless it is revoked."""
        all_keys = (key for of_builder in self._load().values() for key in of_builder)
        return next((key for key in all_keys if key.fingerprint == fingerprint), None)

    def read_version(self) -> tuple[int, int, int] | None:
        """Return numbers that change with the keyring's file; None if there is none."""
        try:
            status = os.stat(self._path)
        except OSError:
            return None
        return status.st_ino, status.st_mtime_ns, status.st_size

    def _load(self) -> dict[str, list[PublicKey]]:
        if (version := self.read_version()) is None:
            return {}
        if version != self._loaded[0]:
            self._loaded = (version, _group_by_builder(read_farm_keyring(self._path)))
        return self._loaded[1]


def _group_by_builder(keyring: Keyring | None) -> dict[str, list[PublicKey]]:
    keys_of: dict[str, list[PublicKey]] = {}
    for entry in keyring.keys if keyring else ():
        if entry.status is not KeyStatus.REVOKED:
            for builder in entry.builders:
                keys_of.setdefault(builder, []).append(entry.key)
    return keys_of


@dataclass
class WorkerResultSigner:
    """Signs a worker's results with its pool's signer, or else with a key of this machine.

    The local key is used if the pool has no signer, or its signer refuses to sign results. No
    other machine trusts that key.
    """

    pool: str
    pool_signer: Signer | None
    settings: Settings

    @cached_property
    def _signer(self) -> Signer:
        if self.pool_signer is not None:
            # Sign a dummy result, to find out whether this signer can sign results.
            unused = "0" * 64
            key = keys.action_outcome(self.pool, unused)
            with contextlib.suppress(SignatureRefused):
                self.pool_signer.sign(encode_result_statement(key, b""))
                return self.pool_signer
        return _load_local_key(self.settings)

    @property
    def public_key(self) -> PublicKey:
        """The public half of the key in use: the pool's, or else this machine's."""
        return self._signer.public_key

    def sign(self, data: bytes) -> bytes:
        """Return the signature of `data` by the pool's signer, or else by this machine's key."""
        return self._signer.sign(data)

    def find_missing_step(self) -> str | None:
        """Return what the operator must do so that others can use this worker's results."""
        if self.pool_signer is None:
            return f"give it a signer with the key builder-{self.pool}.key"
        if self._signer is not self.pool_signer:
            return f"start its signer with --pool {self.pool}"
        if self.public_key not in PoolResultKeys(self.settings)(self.pool):
            key_id = self.public_key.key_id
            return f"set {KEYRING_VARIABLE} to a keyring that has its signing key, {key_id}"
        return None

    def authenticate(self, store: ObjectStore) -> AuthenticatedStore:
        """Wrap `store` so that it signs with this key, and also trusts the keyring's keys."""
        return AuthenticatedStore(store, self, PoolResultKeys(self.settings))


def open_local_results(settings: Settings) -> AuthenticatedStore:
    """Open the user's own store, with the key that authenticates the results in it.

    Raises:
        StoreError: the store's folder cannot be used.
    """
    return AuthenticatedStore(DirectoryStore(settings.store), _load_local_key(settings))


def _load_local_key(settings: Settings) -> LocalSigner:
    # The folder of keys may be mounted read-only. The toolchain's cache is trusted already, since
    # its objects are linked into modules.
    for folder in (settings.keys, settings.toolchain_cache):
        with contextlib.suppress(StoreError):
            return key_folder.results_key(folder).signer
    return LocalSigner.generate()
