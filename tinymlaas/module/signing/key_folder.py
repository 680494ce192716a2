"""Keeps signing keys in a folder: a private and a public file for each builder.

    development.key, development.pub      for the local builder
    builder-<name>.key, builder-<name>.pub   for a pool: ``urn:tinymlaas:builder:<name>:v1``
    *.next.key                            the key of a rotation that is under way
    retired/<name>.<id>.key               rotated or revoked; kept, as devices may still trust it
    results.key                           signs results in the user's own store, and nothing else
    root.key, root.pub                    signs the keyring (`signing.keyring`) and nothing else

The file name alone decides which key a builder signs with, so a signer can be given a folder that
holds only its own key. Private files are 0600 and appear whole or not at all.
"""

from __future__ import annotations

import contextlib
import errno
import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path

from tinymlaas.contract.errors import StoreError, UsageError, VerificationError
from tinymlaas.contract.patterns import POOL
from tinymlaas.module.signing.keys import LocalSigner, PublicKey, load_public_key, load_signer
from tinymlaas.module.signing.provenance import LOCAL_BUILDER, builder_name, pool_builder
from tinymlaas.system import files

ROOT = "root"
_DEVELOPMENT = "development"
_RETIRED = "retired"
_PUBLIC_MODE = 0o644
_PUBLIC_FILE = re.compile(rf"builder-({POOL})\.pub")


@dataclass(frozen=True)
class SigningKey:
    """A signing key and the paths of its files. `created` is True if the key was just generated."""

    signer: LocalSigner
    private_path: Path
    public_path: Path
    created: bool


def private_path(folder: Path, builder: str) -> Path:
    """Return the path of the private key of `builder`; the file may not exist."""
    return folder / f"{_key_file_stem(builder)}.key"


def signing_key(folder: Path, builder: str = LOCAL_BUILDER) -> SigningKey:
    """Return the key that `builder` signs with, making it if there is none.

    If several processes start at once, exactly one makes the key, and all use it.

    Raises:
        StoreError: the key cannot be read or made, or others than its owner may read it.
        UsageError: `builder` is not a builder id of tinymlaas.
    """
    return _load_or_create_key(folder, _key_file_stem(builder))


def root_key(folder: Path) -> SigningKey:
    """Return the key that signs the keyring, making it if there is none; see `signing_key`."""
    return _load_or_create_key(folder, ROOT)


def results_key(folder: Path) -> SigningKey:
    """Return the key that signs the results in a user's own store; see `signing_key`."""
    return _load_or_create_key(folder, "results", published=False)


def public_key_of(folder: Path, builder: str = LOCAL_BUILDER) -> PublicKey | None:
    """Return the public key of `builder`, or None if it has no file. The private key is not read.

    Raises:
        StoreError: the file cannot be read or holds no key.
    """
    return _read_public_key(folder / f"{_key_file_stem(builder)}.pub")


def root_public_key(folder: Path) -> PublicKey | None:
    """Return the public key that verifies this folder's keyring; see `public_key_of`."""
    return _read_public_key(folder / f"{ROOT}.pub")


def public_keys(folder: Path) -> dict[str, PublicKey]:
    """Return the public keys in `folder` by builder, sorted.

    Raises:
        StoreError: one cannot be read or is no key.
    """
    names = sorted(path.name for path in folder.glob("*.pub")) if folder.is_dir() else []
    key_of: dict[str, PublicKey] = {}
    for name in names:
        match = _PUBLIC_FILE.fullmatch(name)
        if match is None and name != f"{_DEVELOPMENT}.pub":
            continue
        builder = pool_builder(match.group(1)) if match else LOCAL_BUILDER
        key = _read_public_key(folder / name)
        if key is not None:
            key_of[builder] = key
    return key_of


def ensure_next_key(folder: Path, builder: str) -> SigningKey:
    """Return the key that `builder` will sign with after a key rotation, creating it if needed.

    An interrupted rotation therefore resumes with the key that it had already generated.
    """
    return _load_or_create_key(folder, f"{_key_file_stem(builder)}.next", published=False)


def activate_next_key(folder: Path, builder: str) -> SigningKey:
    """Make the next key the one that `builder` signs with; the previous key is retired."""
    stem = _key_file_stem(builder)
    with _as_store_errors(folder / f"{stem}.key"):
        _copy_to_retired(folder, stem)
        (folder / f"{stem}.next.key").replace(folder / f"{stem}.key")
        files.sync_folder(folder)
    return _load_or_create_key(folder, stem)


def retire_key(folder: Path, builder: str) -> None:
    """Move a builder's private key to the ``retired`` folder, and delete its public key file."""
    stem = _key_file_stem(builder)
    with _as_store_errors(folder / f"{stem}.key"):
        _copy_to_retired(folder, stem)
        (folder / f"{stem}.key").unlink(missing_ok=True)
        (folder / f"{stem}.pub").unlink(missing_ok=True)
        files.sync_folder(folder)


def retired_keys(folder: Path, builder: str) -> list[LocalSigner]:
    """Return the keys that `builder` has signed with before. Raises StoreError."""
    return _load_private_keys((folder / _RETIRED).glob(f"{_key_file_stem(builder)}.*.key"))


def private_keys(folder: Path) -> list[LocalSigner]:
    """Return the keys of all builders, the retired ones too. Raises StoreError."""
    current = (private_path(folder, builder) for builder in public_keys(folder))
    return _load_private_keys([*filter(Path.exists, current), *(folder / _RETIRED).glob("*.key")])


def _load_private_keys(paths: Iterable[Path]) -> list[LocalSigner]:
    """Load existing keys for `image_keys`. As with `load_signer_file`, any file mode is taken."""
    signers = []
    for path in sorted(paths):
        with _as_store_errors(path):
            signers.append(load_signer(files.read(path)))
    return signers


def _copy_to_retired(folder: Path, stem: str) -> None:
    """Durably copy a private key to the ``retired`` folder before it is replaced or removed."""
    if (path := folder / f"{stem}.key").exists():
        pem = files.read(path)
        retired = folder / _RETIRED
        files.make_private_folder(retired)
        files.replace(retired / f"{stem}.{load_signer(pem).public_key.key_id}.key", pem, retired)
        files.sync_folder(folder)


def _key_file_stem(builder: str) -> str:
    if builder == LOCAL_BUILDER:
        return _DEVELOPMENT
    name = builder_name(builder)
    if name is None:
        raise UsageError(
            f"{builder[:80]!a} is not a builder id. Write it as urn:tinymlaas:builder:<name>:v1"
        )
    return f"builder-{name}"


def _load_or_create_key(folder: Path, stem: str, *, published: bool = True) -> SigningKey:
    private = folder / f"{stem}.key"
    public = folder / f"{stem}.pub"
    with _as_store_errors(private):
        created = False
        if not private.exists():
            files.make_private_folder(folder)
            files.hide_from_git(folder, "*.key")  # public keys and keyrings may well be committed
            created = files.create(private, LocalSigner.generate().private_pem(), folder)
        pem = files.read(private)
        if files.is_accessible_to_others(private):
            raise StoreError(f"other users can read it, run chmod 600 {private}")
        signer = load_signer(pem)
        if published:
            _write_public_key(signer.public_key, public)
    return SigningKey(signer, private, public, created)


def _write_public_key(key: PublicKey, path: Path) -> None:
    """Write a public key to its PEM file, unless the file already holds that key."""
    if path.exists() and files.read(path) == key.pem:
        return
    files.replace(path, key.pem, path.parent)
    path.chmod(_PUBLIC_MODE)


def _read_public_key(path: Path) -> PublicKey | None:
    try:
        return load_public_key(files.read(path))
    except FileNotFoundError:
        return None
    except OSError as error:
        raise StoreError(
            f"cannot read {path}: {error.strerror or error}. Check the file's permissions"
        ) from error
    except VerificationError as error:
        raise StoreError(f"{path}: {error}") from error


@contextlib.contextmanager
def _as_store_errors(path: Path) -> Iterator[None]:
    """Turn any error into a StoreError that names the key file."""
    try:
        yield
    except OSError as error:
        reason = error.strerror or str(error)
        is_unwritable = error.errno in (errno.EROFS, errno.EACCES, errno.EPERM)
        hint = "; set TINYMLAAS_KEYS to another, persistent folder" if is_unwritable else ""
        raise StoreError(f"cannot use the signing key {path}: {reason}{hint}") from error
    except StoreError as error:
        raise StoreError(f"cannot use the signing key {path}: {error}") from error
