"""Writes and reads the signed list that replaces the keys which a device trusts.

The format is in docs/reference/device-image-format.md, and the device's side in
agent/slots_trust.h.
"""

from __future__ import annotations

import struct
from collections.abc import Container, Iterable, Sequence
from dataclasses import dataclass

from tinymlaas.contract.errors import VerificationError
from tinymlaas.contract.fleets.device_keys import DeviceKeys
from tinymlaas.module.signing import device_signature, dsse
from tinymlaas.module.signing.keys import PublicKey, Signer, public_key_from_point

PAYLOAD_TYPE = "application/vnd.tinymlaas.keys"
LIST_BYTES = 512
MAX_KEYS = 4
MAX_REVOKED = 12
REVOKED_DIGITS = 8
_KEY_BYTES = _SIGNATURE_BYTES = 64
# Version, number of keys, newest module version, root key, keys, and revoked prefixes.
_BODY = struct.Struct(f"<3I{_KEY_BYTES}s{MAX_KEYS * _KEY_BYTES}s{MAX_REVOKED * 4}s4x")


@dataclass(frozen=True)
class KeyList:
    """The list of keys that a device trusts.

    `keys` may sign images, and `root` may sign the next list. `revoked` has the first 8 digits of
    the fingerprints of keys whose modules must stop running. `newest` is the highest version of any
    module that the owner has signed.
    """

    version: int
    root: PublicKey
    keys: tuple[PublicKey, ...]
    revoked: tuple[str, ...] = ()
    newest: int = 0

    @property
    def reported_keys(self) -> DeviceKeys:
        """The key ids and list version that a device reports once it has installed this list."""
        ids = tuple(key.key_id for key in self.keys)
        return DeviceKeys(version=self.version, root=self.root.key_id, keys=ids)


@dataclass(frozen=True)
class SignedList:
    """A parsed key list (`content`) together with its signed bytes (`data`).

    `authorities` are the key ids recovered from its first signature. A device accepts the list only
    if its current root key is among them.
    """

    content: KeyList
    data: bytes
    authorities: tuple[str, ...]

    def is_accepted_by(self, keys: DeviceKeys | None) -> bool:
        """Return whether a device with `keys` accepts the list: newer, and signed by its root."""
        if keys is None:
            return False
        return keys.root in self.authorities and keys.version < self.content.version


def sign_key_list(content: KeyList, root: Signer, former_root: Signer | None = None) -> bytes:
    """Encode and sign a key list, and return its 512 bytes.

    The first signature is by the root key that devices trust now: `former_root` when the root is
    being replaced, and otherwise `root`. The second is always by `root`. Raises ValueError if the
    list has no keys or too many.
    """
    if not 1 <= len(content.keys) <= MAX_KEYS or len(content.revoked) > MAX_REVOKED:
        raise ValueError(f"a list has 1 to {MAX_KEYS} keys, and up to {MAX_REVOKED} revoked ones")
    body = _BODY.pack(
        content.version,
        len(content.keys),
        content.newest,
        content.root.point,
        b"".join(key.point for key in content.keys),
        bytes.fromhex("".join(content.revoked)),
    )
    message = dsse.pae(PAYLOAD_TYPE, body)
    signatures = (device_signature.sign(signer, message) for signer in (former_root or root, root))
    return b"".join(signatures) + body


def read(data: bytes) -> SignedList:
    """Parse a signed list of the keys that devices trust, and verify its root's signature.

    Raises:
        VerificationError: it is no key list, or the root that it names has not signed it.
    """
    if len(data) != LIST_BYTES:
        raise VerificationError(
            f"a key list has {LIST_BYTES} bytes, not {len(data):,}. Make the key list again"
        )
    first, second, *_ = _split_into_chunks(data, _SIGNATURE_BYTES)
    body = data[-_BODY.size :]
    version, count, newest, root, keys, revoked = _BODY.unpack(body)
    if not 1 <= count <= MAX_KEYS:
        raise VerificationError(
            f"a key list has 1 to {MAX_KEYS} keys, not {count:,}. Make the key list again"
        )
    content = KeyList(
        version,
        public_key_from_point(root),
        tuple(map(public_key_from_point, _split_into_chunks(keys, _KEY_BYTES)[:count])),
        tuple(
            prefix.hex()
            for prefix in _split_into_chunks(revoked, REVOKED_DIGITS // 2)
            if any(prefix)
        ),
        newest,
    )
    message = dsse.pae(PAYLOAD_TYPE, body)
    if content.root.key_id not in device_signature.recover_key_ids(second, message):
        raise VerificationError(
            "the key list is not signed by the root that it names. Make the key list again"
        )
    return SignedList(content, data, device_signature.recover_key_ids(first, message))


def next_accepted_list(keys: DeviceKeys | None, lists: Iterable[SignedList]) -> SignedList | None:
    """Return the first of the signed key `lists` that a device with these `keys` accepts.

    No list is skipped, since one may change the root key or revoke a key that later lists omit.
    """
    return next((signed_list for signed_list in lists if signed_list.is_accepted_by(keys)), None)


def final_keys(keys: DeviceKeys | None, lists: Sequence[SignedList]) -> DeviceKeys | None:
    """Return the keys that a device will have once it has taken all `lists` that it can."""
    while (following := next_accepted_list(keys, lists)) is not None:
        keys = following.content.reported_keys
    return keys


def revoked_prefixes(lists: Iterable[SignedList]) -> set[str]:
    """Return the fingerprint prefixes of all keys that any of the `lists` revokes."""
    return {prefix for signed_list in lists for prefix in signed_list.content.revoked}


def any_revoked(ids: Iterable[str], revoked: Container[str]) -> bool:
    """Return whether any of the key `ids` begins with one of the `revoked` fingerprint prefixes."""
    return any(key_id[:REVOKED_DIGITS] in revoked for key_id in ids)


def _split_into_chunks(data: bytes, size: int) -> list[bytes]:
    return [data[start : start + size] for start in range(0, len(data), size)]
