"""Remembers the newest version of each keyring, and refuses older ones.

Each keyring has one file, named after its root key, with the newest envelope as it was received.
"""

from __future__ import annotations

from pathlib import Path

from tinymlaas.contract.errors import StoreError, VerificationError
from tinymlaas.module.signing.keyring import Keyring, open_keyring
from tinymlaas.system import files


def check_version(folder: Path, keyring: Keyring, data: bytes) -> bool:
    """Refuse `keyring` (whose envelope is `data`) if a newer version was seen, else remember it.

    Return True if no version of it was seen before.

    Raises:
        VerificationError: it is older than one seen, or another one of the same version.
        StoreError: it cannot be saved, so an older version would pass next time.
    """
    root = keyring.root_key.fingerprint
    path = folder / f"{root}.json"
    try:
        files.make_private_folder(folder)
        with files.lock_folder(folder):
            saved_envelope = files.read(path) if path.exists() else None
            if saved_envelope is not None and not _is_newer(
                keyring, open_keyring(saved_envelope, root)
            ):
                return False
            files.replace(path, data, folder)
    except OSError as error:
        reason = error.strerror or error
        raise StoreError(
            f"cannot record in {folder} which keyring was seen ({reason}): set TINYMLAAS_KEYS to a "
            "writable folder"
        ) from error
    return saved_envelope is None


def newest_seen_keyring(folder: Path, root: str) -> Keyring | None:
    """Return the newest version seen of the keyring with the root `root`; None if there is none.

    Raises:
        StoreError: it cannot be read.
    """
    path = folder / f"{root}.json"
    try:
        return open_keyring(files.read(path), root)
    except FileNotFoundError:
        return None
    except (OSError, VerificationError) as error:
        raise StoreError(f"cannot read {path}: {error}") from error


def _is_newer(keyring: Keyring, previous: Keyring) -> bool:
    """Return whether `keyring` is newer than `previous`; refuse an older or conflicting one."""
    if keyring.version < previous.version:
        raise VerificationError(
            f"the keyring is version {keyring.version}, and version {previous.version} was seen "
            "before: get the newer one, an older one may lack a revocation"
        )
    if keyring.version == previous.version and keyring != previous:
        raise VerificationError(
            f"there are two keyrings of version {keyring.version} with one root: ask their owner"
        )
    return keyring.version > previous.version
