"""Finds the keys that a user trusts: of a keyring, a public key file, or the user's own."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

from tinymlaas.contract.errors import UsageError
from tinymlaas.module.signing import key_folder
from tinymlaas.module.signing.farm_keyring import pool_signers, read_farm_keyring
from tinymlaas.module.signing.keyring import MAX_KEYRING_BYTES, open_keyring
from tinymlaas.module.signing.keyring_versions import check_version
from tinymlaas.module.signing.own_keyring import read_keyring
from tinymlaas.module.signing.provenance import LOCAL_BUILDER, pool_builder
from tinymlaas.module.signing.verify import TrustedKey, trusted_key
from tinymlaas.system.inputs import read_input
from tinymlaas.system.settings import Settings

MAX_KEY_BYTES = 1 << 16
SEEN = "seen"  # below the folder of keys: the newest version of each keyring


@dataclass(frozen=True)
class Trust:
    """The keys that a verifier trusts, and how many distinct ones must have signed a module.

    Each key is trusted only for certain builders. `remarks` are messages for the user.
    """

    trusted: tuple[TrustedKey, ...]
    threshold: int = 1
    remarks: tuple[str, ...] = ()


def default_trust(settings: Settings, now: datetime | None = None) -> Trust:
    """Return the keys to trust by default: the configured keyring's, or else the user's own.

    The user's development key is trusted without a keyring entry; if it has one, the entry decides.

    Raises:
        UsageError: there is neither, or the keyring named is not there.
        VerificationError: the keyring named is not sound, or older than one seen before.
        StoreError: the own keys cannot be read.
    """
    now = now or datetime.now(UTC)
    if settings.keyring is not None:
        return keyring_trust(settings, settings.keyring, now=now)
    keyring = read_keyring(settings.keys)
    own_key = key_folder.public_key_of(settings.keys)
    trusted = () if keyring is None else keyring.trusted_keys(now)
    if own_key is not None and own_key not in [entry.key for entry in trusted]:
        trusted = (*trusted, TrustedKey(own_key, frozenset({LOCAL_BUILDER})))
    if not trusted:
        raise UsageError(
            "you have no signing key yet: name the signer's public key with --key, or a keyring "
            "with --keyring"
        )
    return Trust(trusted, 1 if keyring is None else keyring.threshold)


def keyring_trust(
    settings: Settings, path: Path, *, root: str | None = None, now: datetime | None = None
) -> Trust:
    """Return the trusted keys in the keyring file at `path`.

    `root` is the fingerprint that its root key must have. The newest version seen is recorded in
    the user's key folder, and older versions are rejected.

    Raises:
        UsageError: there is no such file, or `root` is no fingerprint.
        VerificationError: it is not sound, by another root, or older than one seen before.
        StoreError: it cannot be remembered.
    """
    data = read_input(path, "keyring", MAX_KEYRING_BYTES)
    expected_root = None if root is None else validate_fingerprint(root)
    keyring = open_keyring(data, expected_root)
    first = check_version(settings.keys / SEEN, keyring, data)
    remarks: tuple[str, ...] = ()
    own_root = key_folder.root_public_key(settings.keys)
    if first and expected_root is None and own_root != keyring.root_key:
        remarks = (
            f"first use of the keyring {path}: confirm its root, {keyring.root_key.fingerprint}, "
            "with its owner (--root checks it)",
        )
    return Trust(keyring.trusted_keys(now or datetime.now(UTC)), keyring.threshold, remarks)


def make_pool_key_lookup(
    settings: Settings, *, include_retiring: bool = False
) -> Callable[[str], frozenset[str]]:
    """Return a function that maps a worker pool's name to its current signing keys' fingerprints.

    The keys come from the keyring in `settings`, which is read on every call because it changes at
    run time. See `pool_signers` for `include_retiring`. The result is empty for an unlisted pool,
    or if there is no keyring.

    The function raises StoreError if the keyring is unreadable or invalid.
    """

    def signers(pool: str) -> frozenset[str]:
        keyring = read_farm_keyring(settings.keyring)
        return (
            frozenset()
            if keyring is None
            else pool_signers(keyring, pool, include_retiring=include_retiring)
        )

    return signers


def key_trust(path: Path, builders: Sequence[str] = ()) -> Trust:
    """Return the trust in one public key (PEM) for `builders` (default: the local one).

    Raises:
        UsageError: there is no such file, or no such builder.
        VerificationError: it holds no P-256 public key.
    """
    pem = read_input(path, "public key", MAX_KEY_BYTES)
    return Trust((trusted_key(pem, *map(builder_id, builders)),))


def builder_id(text: str) -> str:
    """Return the builder id for `text`, which is a builder id, a pool's name or ``local``.

    Raises:
        UsageError: `text` is too long, or has spaces or other than printable ASCII.
    """
    plain = text if ":" in text else pool_builder(text)
    if not plain.isascii() or not plain.isprintable() or " " in plain or len(plain) > 200:
        raise UsageError(f"--builder {text[:80]!a}: give a pool's name or a builder's URI")
    return plain


def validate_fingerprint(text: str) -> str:
    """Validate a root key's full SHA-256 fingerprint, and return it in lower case.

    Raises:
        UsageError: `text` is not 64 hexadecimal digits.
    """
    plain = text.lower().removeprefix("sha256:")
    if len(plain) != 64 or set(plain) - set("0123456789abcdef"):
        raise UsageError(f"--root {text[:80]!a}: give the root's whole fingerprint, 64 hex digits")
    return plain
