"""Reads a farm's keyring for the scheduler, which reloads it because keys change at run time."""

from __future__ import annotations

from datetime import UTC, datetime
from functools import lru_cache
from pathlib import Path

from tinymlaas.contract.errors import VerificationError
from tinymlaas.contract.job.faults import Cause, Fault, StoreFault
from tinymlaas.module.signing.keyring import Keyring, KeyStatus, open_keyring
from tinymlaas.module.signing.provenance import pool_builder
from tinymlaas.system import files


@lru_cache(maxsize=1)
def _open_if_changed(data: bytes) -> Keyring:
    """Verify a keyring. A scheduler reads the same one each second, and for each job."""
    return open_keyring(data)


def read_farm_keyring(path: Path | None) -> Keyring | None:
    """Return the keyring at `path`; None if there is none, as while a farm is coming up.

    Raises:
        StoreFault: it cannot be read, or is not sound.
    """
    if path is None:
        return None
    try:
        return _open_if_changed(files.read(path))
    except FileNotFoundError:
        return None
    except OSError as error:
        reason = error.strerror or type(error).__name__
        fault = Fault(cause=Cause.KEYRING, summary=f"the keyring cannot be read: {reason}")
        raise StoreFault(
            f"cannot read {path}: {reason}. Check the path and its permissions", fault=fault
        ) from error
    except VerificationError as error:
        fault = Fault(cause=Cause.KEYRING, summary=f"the keyring is not valid: {str(error)[:300]}")
        raise StoreFault(f"{path}: {error}", fault=fault) from error


def pool_signers(keyring: Keyring, pool: str, *, include_retiring: bool = False) -> frozenset[str]:
    """Return the fingerprints of the keys that a worker pool may currently sign modules with.

    Keys that are being rotated out are omitted, because their signatures will soon be rejected.
    `include_retiring` adds them until their overlap ends, for modules that they signed earlier.
    """
    now = datetime.now(UTC)
    return frozenset(
        entry.fingerprint
        for entry in keyring.keys
        if pool_builder(pool) in entry.builders
        and (include_retiring or entry.status is KeyStatus.ACTIVE)
        and entry.refusal(now) is None
    )


class FarmKeyring:
    """Caches the farm's keyring for the scheduler. Implements its `PoolKeys`."""

    def __init__(self, path: Path | None) -> None:
        """Remember the keyring's path; the file is not read until `refresh` is called."""
        self._path = path
        self._keyring: Keyring | None = None

    def refresh(self) -> bool:
        """Reload the keyring, and return False if its path is configured but the file is missing.

        Raises:
            StoreFault: see `read_farm_keyring`; the keyring that was read before stays in use.
        """
        self._keyring = read_farm_keyring(self._path)
        return self._path is None or self._keyring is not None

    def names(self, pool: str) -> bool:
        """See `PoolKeys.names`."""
        keyring = self._keyring
        return keyring is not None and any(pool_builder(pool) in k.builders for k in keyring.keys)

    def distrust(self, pool: str, key: str) -> Fault | None:
        """Return the reason why the farm's keyring does not let `pool` sign modules with `key`.

        Return None if the keyring allows it, or if the farm has no keyring.
        """
        keyring = self._keyring
        if keyring is None:
            return None
        entry = keyring.find_entry(key)
        if entry is None or pool_builder(pool) not in entry.builders:
            problem = "is not in the farm's keyring for this pool"
        elif entry.status is KeyStatus.REVOKED:
            problem = "is revoked"
        elif entry.refusal(datetime.now(UTC)) is not None:
            problem = "has expired or is not valid yet"
        elif entry.status is KeyStatus.RETIRING and pool_signers(keyring, pool):
            problem = "has been replaced by another one"
        else:
            return None
        return Fault(cause=Cause.UNTRUSTED_KEY, summary=f"the signing key {key[:16]} {problem}")
