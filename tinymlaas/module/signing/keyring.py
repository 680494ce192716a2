"""Signs and reads the keyring: which keys may sign for which builders, when, and which are revoked.

It is JSON in a DSSE envelope, signed by a root key that signs nothing else (as TUF's root role,
with one key: docs/design/sandbox-and-signing.md#the-keyring). Every change is a new version.

A statement has no time of its own (docs/concepts/security-model.md), so all times here are compared
with the clock of the verifier at the moment it verifies.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from datetime import UTC, datetime
from enum import StrEnum
from typing import Annotated, Literal, Self

from pydantic import (
    AfterValidator,
    AwareDatetime,
    BeforeValidator,
    Field,
    PlainSerializer,
    ValidationError,
)
from pydantic import model_validator as validator

from tinymlaas.contract import strict_json
from tinymlaas.contract.base import Model
from tinymlaas.contract.digest import canonical_json
from tinymlaas.contract.errors import VerificationError
from tinymlaas.module.archive import printable
from tinymlaas.module.signing import dsse
from tinymlaas.module.signing.keys import PublicKey, Signer, load_public_key
from tinymlaas.module.signing.verify import TrustedKey

KEYRING_TYPE = "application/vnd.tinymlaas.keyring.v1+json"
MAX_KEYRING_BYTES = 1 << 20
_TIME = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ")
_WHAT = "the keyring"


def whole_second(moment: datetime) -> datetime:
    """Return `moment` in UTC rounded down to the second, as a keyring stores it."""
    return moment.astimezone(UTC).replace(microsecond=0)


def _normalise_timestamp(value: object) -> object:
    if isinstance(value, datetime):
        return whole_second(value)
    if not isinstance(value, str) or not _TIME.fullmatch(value):
        raise ValueError("must be a UTC time in whole seconds, such as 2026-01-31T00:00:00Z")
    return datetime.strptime(value, "%Y-%m-%dT%H:%M:%SZ").replace(tzinfo=UTC)


Moment = Annotated[
    AwareDatetime,
    BeforeValidator(_normalise_timestamp),
    PlainSerializer(lambda moment: moment.strftime("%Y-%m-%dT%H:%M:%SZ"), return_type=str),
]


def _validate_key_pem(pem: str) -> str:
    _load_canonical_key(pem)
    return pem


_Pem = Annotated[str, AfterValidator(_validate_key_pem)]
_Sha256 = Annotated[str, Field(pattern=r"^[0-9a-f]{64}$")]
_Builder = Annotated[str, Field(pattern=r"^[!-~]{1,200}$")]
_Reason = Annotated[str, Field(min_length=1, max_length=200)]


class KeyStatus(StrEnum):
    """active: signs. retiring: signs no more; what it has signed is accepted until `overlap_end`.
    revoked: whatever it has signed is refused, whenever that was.
    """

    ACTIVE = "active"
    RETIRING = "retiring"
    REVOKED = "revoked"


class KeyEntry(Model):
    """One key, and the builders it may sign for.

    `fingerprint` is the SHA-256 of `public_key` (PEM) in DER. Unless it is revoked, a key is valid
    from `not_before` until `overlap_end` or `not_after`, whichever is set and comes first.
    """

    # The SHA-256 of the public key in DER.
    fingerprint: _Sha256
    # The public key in PEM.
    public_key: _Pem
    # The ids of the builders that it may sign for.
    builders: Annotated[tuple[_Builder, ...], Field(min_length=1)]
    # When it becomes valid.
    not_before: Moment
    # When it expires, if ever.
    not_after: Moment | None = None
    # Whether it is active, retiring or revoked.
    status: KeyStatus = KeyStatus.ACTIVE
    # Until when the signatures of a retiring key are accepted.
    overlap_end: Moment | None = None
    revoked_at: Moment | None = None
    # Why it was revoked.
    reason: _Reason | None = None

    @validator(mode="after")
    def _check_fingerprint(self) -> Self:
        if _load_canonical_key(self.public_key).fingerprint != self.fingerprint:
            raise ValueError("the fingerprint does not match the public key")
        retiring = self.status is KeyStatus.RETIRING
        revoked = self.status is KeyStatus.REVOKED
        if retiring and self.overlap_end is None:
            raise ValueError("a retiring key has no overlap_end")
        if revoked != (self.revoked_at is not None) or revoked != (self.reason is not None):
            raise ValueError(
                "a revoked key needs revoked_at and reason, and no other key may have them"
            )
        if self.reason is not None and not self.reason.isprintable():
            raise ValueError("the reason is not plain text")
        return self

    @property
    def key(self) -> PublicKey:
        """The entry's public key, parsed from its PEM text."""
        return _load_canonical_key(self.public_key)

    def refusal(self, now: datetime) -> str | None:
        """Return why this key's signatures are rejected at time `now`, or None if they are valid.

        Revocation takes precedence over every other reason.
        """
        if self.revoked_at is not None:
            return f"was revoked on {_format_date(self.revoked_at)}: {self.reason}"
        if now < self.not_before:
            start = _format_utc(self.not_before)
            return f"is not valid before {start}; the clock here says {_format_utc(now)}"
        if self.overlap_end is not None and now >= self.overlap_end:
            return (
                f"was rotated out, its overlap ended {_format_utc(self.overlap_end)}: have the "
                "module signed again (compile or fetch it again)"
            )
        if self.not_after is not None and now >= self.not_after:
            end = _format_utc(self.not_after)
            return f"was valid until {end}; the clock here says {_format_utc(now)}"
        return None


class Keyring(Model):
    """All keys of one farm or user. `root` is the public key (PEM) that signs the keyring.

    `threshold` is how many distinct keys must have signed a module. Two keyrings are versions of
    the same one if they have the same root.

    The file keyring.json is a DSSE envelope of the type application/vnd.tinymlaas.keyring.v1+json,
    signed by `root`, with this JSON as its payload.
    """

    format: Literal[1] = 1
    version: Annotated[int, Field(ge=1, le=1 << 53)]
    made: Moment
    root: _Pem
    threshold: Annotated[int, Field(ge=1, le=16)] = 1
    keys: tuple[KeyEntry, ...]

    @validator(mode="after")
    def _check_distinct_keys(self) -> Self:
        prints = [entry.fingerprint for entry in self.keys]
        if len(set(prints)) != len(prints):
            raise ValueError("a key is listed twice")
        if self.root_key.fingerprint in prints:
            raise ValueError(
                "the root key may only sign the keyring, but is listed for modules too"
            )
        return self

    @property
    def root_key(self) -> PublicKey:
        """The key that signs this keyring."""
        return _load_canonical_key(self.root)

    def find_entry(self, fingerprint: str) -> KeyEntry | None:
        """Return the entry of the key with this fingerprint."""
        return next((entry for entry in self.keys if entry.fingerprint == fingerprint), None)

    def trusted_keys(self, now: datetime) -> tuple[TrustedKey, ...]:
        """Return every key of the keyring with its validity at time `now`.

        Revoked keys are included, so that a failed verification can give the reason.
        """
        return tuple(
            TrustedKey(entry.key, frozenset(entry.builders), entry.refusal(now))
            for entry in self.keys
        )


def sign_keyring(keyring: Keyring, root: Signer) -> bytes:
    """Return the signed keyring, one line of JSON.

    Raises:
        VerificationError: `root` is not the keyring's root.
    """
    if root.public_key.fingerprint != keyring.root_key.fingerprint:
        raise VerificationError(
            f"{_WHAT} has a different root key from the one given. "
            "Check that the keyring and the root key belong together"
        )
    return dsse.sign(KEYRING_TYPE, canonical_json(keyring.model_dump(mode="json")), root) + b"\n"


def open_keyring(data: bytes, root: str | None = None) -> Keyring:
    """Return the keyring in `data`, signed by the root it names.

    `root` is the fingerprint that the root key must have. Without it, the source of `data` is
    trusted; `signing.keyring_versions` then refuses older versions with the same root.

    Raises:
        VerificationError: it is malformed, or not signed by that root.
    """
    envelope = dsse.parse(data.removesuffix(b"\n"))
    claimed = _decode(envelope.payload).root_key  # unverified: only to know which key must verify
    if root is not None and claimed.fingerprint != root:
        raise VerificationError(
            f"{_WHAT} is signed by root sha256:{claimed.fingerprint[:16]}…, not by {root[:16]}…. "
            "Check that the keyring and the root key belong together"
        )
    try:
        payload, _ = dsse.verify_envelope(data.removesuffix(b"\n"), KEYRING_TYPE, [claimed])
    except VerificationError as error:
        raise VerificationError(
            f"{_WHAT} is not signed by its root key: {error}. Get the keyring again from its owner"
        ) from None
    keyring = _decode(payload)
    if canonical_json(keyring.model_dump(mode="json")) != payload:
        raise VerificationError(
            f"{_WHAT} is malformed: it is not in canonical form. "
            "Get the keyring again from its owner"
        )
    return keyring


def merge_entries(keyring: Keyring, entries: Iterable[KeyEntry], now: datetime) -> Keyring:
    """Return the keyring's next version, in which `entries` are added or updated."""
    changed = {entry.fingerprint: entry for entry in entries}
    existing_entries = [changed.pop(entry.fingerprint, entry) for entry in keyring.keys]
    update = {
        "version": keyring.version + 1,
        "made": whole_second(now),
        "keys": (*existing_entries, *changed.values()),
    }
    return Keyring.model_validate(keyring.model_copy(update=update).model_dump())


def _decode(payload: bytes) -> Keyring:
    value = strict_json.loads(payload, _WHAT)
    format_number = value.get("format") if isinstance(value, dict) else None
    if isinstance(format_number, int) and format_number > 1:
        raise VerificationError(
            f"{_WHAT} has format {format_number}, this tinymlaas reads 1: upgrade tinymlaas"
        )
    try:
        return Keyring.model_validate(value)
    except ValidationError as error:
        first = error.errors(include_url=False, include_input=False)[0]
        location = printable(".".join(str(part) for part in first["loc"])) or "the whole"
        raise VerificationError(
            f"{_WHAT} is malformed: {location}: {first['msg']}. "
            "Get the keyring again from its owner"
        ) from None


def _load_canonical_key(pem: str) -> PublicKey:
    """Return the key. Only canonical PEM is accepted, so that each key has exactly one text."""
    try:
        key = load_public_key(pem.encode())
    except (VerificationError, UnicodeEncodeError) as error:
        raise ValueError(f"no public key: {error}") from None
    if key.pem.decode() != pem:
        raise ValueError("the public key is not in its canonical PEM form")
    return key


def _format_date(moment: datetime) -> str:
    return moment.strftime("%Y-%m-%d")


def _format_utc(moment: datetime) -> str:
    return moment.astimezone(UTC).strftime("%Y-%m-%d %H:%M UTC")
