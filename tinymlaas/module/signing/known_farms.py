"""Trusts a farm's keyring on first use and refuses another root later, as SSH does with hosts.

Each farm has a file below the folder of keys, which holds its URL and the fingerprint of its root.
The newest keyring of that root is kept by `signing.keyring_versions`.
"""

from __future__ import annotations

import re
from datetime import UTC, datetime
from pathlib import Path

from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import StoreError, VerificationError
from tinymlaas.module.signing import dsse
from tinymlaas.module.signing.keyring import Keyring, open_keyring
from tinymlaas.module.signing.keyring_versions import check_version, newest_seen_keyring
from tinymlaas.module.signing.trust import SEEN, Trust
from tinymlaas.system import files
from tinymlaas.system.settings import Settings

_FOLDER = "farms"


def trust_on_first_use(settings: Settings, url: str, data: bytes) -> Trust:
    """Check the keyring `data` from the farm at `url`, and return the keys to trust.

    The farm's root key is recorded on first use, and must be the same on later connections.

    Raises:
        VerificationError: it is not sound, older than one seen before, or of another root.
        StoreError: it cannot be remembered.
    """
    keyring = open_keyring(data)
    root = keyring.root_key.fingerprint
    readable = re.sub(r"[^a-z0-9.]+", "-", url.partition("://")[2].lower())[:60]
    path = settings.keys / _FOLDER / f"{readable}-{sha256(url.encode())[:8]}.txt"
    try:
        files.make_private_folder(path.parent)
        is_first_use = not path.exists() and files.create(
            path, f"{url} {root}\n".encode(), path.parent
        )
    except OSError as error:
        raise StoreError(
            f"cannot save the farm's keys in {path.parent} ({error.strerror or error}): set "
            "TINYMLAAS_KEYS to a writable folder"
        ) from error
    if (recorded_root := _read_known_farm(path)[1]) != root:
        raise VerificationError(
            f"the farm at {url} has changed its keys (root {root[:16]}…, was "
            f"{recorded_root[:16]}…). If it was reinstalled, delete {path}. If not, someone may be "
            "impersonating it"
        )
    check_version(settings.keys / SEEN, keyring, data)
    first_use_remark = (
        f"first connection to the farm at {url}: its keys are trusted from now on (root {root})"
    )
    return _trust_from_keyring(keyring, (first_use_remark,) if is_first_use else ())


def find_farm_trust(settings: Settings, envelopes: bytes) -> Trust | None:
    """Return the trusted keys of the known farm that signed one of `envelopes`, or None.

    Raises:
        StoreError: what is known of a farm cannot be read.
    """
    for path in sorted((settings.keys / _FOLDER).glob("*.txt")):
        url, root = _read_known_farm(path)
        keyring = newest_seen_keyring(settings.keys / SEEN, root)
        if keyring is not None and dsse.signed_by(
            envelopes, [key_entry.key for key_entry in keyring.keys]
        ):
            return _trust_from_keyring(keyring, (f"the module is signed by the farm at {url}",))
    return None


def _trust_from_keyring(keyring: Keyring, remarks: tuple[str, ...]) -> Trust:
    return Trust(keyring.trusted_keys(datetime.now(UTC)), keyring.threshold, remarks)


def _read_known_farm(path: Path) -> tuple[str, str]:
    """Return the URL and the root key's fingerprint that were recorded for a known farm."""
    try:
        match = re.fullmatch(rb"([!-~]+) ([0-9a-f]{64})\s*", files.read(path))
    except OSError as error:
        raise StoreError(
            f"cannot read {path}: {error.strerror or error}. Check the file's permissions"
        ) from error
    if match is None:
        raise StoreError(
            f"{path} is damaged: delete it to trust the farm's keys again on the next connection"
        )
    return match[1].decode(), match[2].decode()
