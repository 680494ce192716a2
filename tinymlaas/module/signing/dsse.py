"""Writes and verifies DSSE 1.0.2 envelopes (Dead Simple Signing Envelope, secure-systems-lab/dsse).

We write one signature and no keyid. A keyid is an unsigned hint, so it is never used to select or
trust a key: every trusted key is tried. An envelope whose keyid names a key other than its signer's
has been edited, and is refused.

A file beside an archive holds one envelope per line (JSON Lines): several keys may sign one module.
"""

from __future__ import annotations

import base64
import binascii
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any

from tinymlaas.contract import strict_json
from tinymlaas.contract.digest import canonical_json
from tinymlaas.contract.errors import VerificationError
from tinymlaas.module.signing.keys import PublicKey, Signer, non_canonical_reason

MAX_ENVELOPE_BYTES = 1 << 20
MAX_ENVELOPES = 16
_WHAT = "the signature envelope"
_URL_SAFE = str.maketrans("-_", "+/")


class DamagedCopy(VerificationError):
    """A signed file, its envelope or the statement in that is malformed or was edited."""

    hints = ("do not use this copy: get the file and its signature again from their source",)


class UntrustedSignature(VerificationError):
    """No trusted key has made an envelope's signature."""

    hints = ("check that you trust the signer's key or keyring. If you do, get the file again",)


@dataclass(frozen=True)
class Envelope:
    """A parsed DSSE signature envelope whose signature has not been verified yet."""

    payload_type: str
    payload: bytes
    signature: bytes
    keyid: str


def pae(payload_type: str, payload: bytes) -> bytes:
    """Return the pre-authentication encoding: the bytes that are signed (DSSE protocol)."""
    kind = payload_type.encode()
    return b"DSSEv1 %d %b %d %b" % (len(kind), kind, len(payload), payload)


def sign(payload_type: str, payload: bytes, signer: Signer) -> bytes:
    """Sign a payload and return its DSSE envelope as one line of JSON.

    The result is deterministic if the signer is.
    """
    signature = signer.sign(pae(payload_type, payload))
    return canonical_json(
        {
            "payload": base64.b64encode(payload).decode(),
            "payloadType": payload_type,
            "signatures": [{"sig": base64.b64encode(signature).decode()}],
        }
    )


def join_envelopes(envelopes: Iterable[bytes]) -> bytes:
    """Return the content of a file with these envelopes, sorted and without duplicates."""
    return b"\n".join(sorted({envelope.removesuffix(b"\n") for envelope in envelopes}))


def split_envelopes(data: bytes) -> tuple[bytes, ...]:
    """Split a signature file into its DSSE envelopes, one on each line, without parsing them.

    Raises:
        VerificationError: too many or too large, or there is something else than lines of JSON.
    """
    if len(data) > MAX_ENVELOPE_BYTES:
        raise DamagedCopy(f"{_WHAT} is malformed: larger than {MAX_ENVELOPE_BYTES} bytes")
    lines = tuple(data.removesuffix(b"\n").split(b"\n", MAX_ENVELOPES))
    if len(lines) > MAX_ENVELOPES:
        raise DamagedCopy(f"there are more than {MAX_ENVELOPES} signature envelopes")
    if any(not line or line != line.strip() for line in lines):
        raise DamagedCopy(f"{_WHAT} is malformed: whitespace before, after or between envelopes")
    return lines


def verify_envelope(
    data: bytes, payload_type: str, keys: Sequence[PublicKey]
) -> tuple[bytes, PublicKey]:
    """Return the payload, verified, and the key of `keys` that signed it.

    Raises:
        VerificationError: the envelope is malformed, its payload of another type, or its signature
            by none of `keys`.
    """
    envelope = parse(data)
    if envelope.payload_type != payload_type:
        raise DamagedCopy(
            f"{_WHAT} has the wrong payload type: {envelope.payload_type[:80]!a}, not "
            f"{payload_type!a}"
        )
    if fault := non_canonical_reason(envelope.signature):
        raise DamagedCopy(f"{_WHAT} was edited: the signature is not by a trusted key: {fault}")
    signed = pae(envelope.payload_type, envelope.payload)
    for key in keys:
        if key.verifies(envelope.signature, signed):
            if envelope.keyid not in {"", key.fingerprint}:
                raise DamagedCopy(f"{_WHAT} was edited: its keyid is not that of its signer")
            return envelope.payload, key
    trusted = ", ".join(f"sha256:{key.fingerprint[:16]}…" for key in keys) or "none"
    raise UntrustedSignature(
        f"the signature is not by a trusted key ({trusted}): another key has signed, or the "
        "envelope was changed since"
    )


def signed_by(data: bytes, keys: Sequence[PublicKey]) -> tuple[bytes, ...]:
    """Return those of the envelopes in a file's content that one of `keys` has signed.

    Raises:
        VerificationError: see `split_envelopes` and `parse`.
    """
    parsed = {line: parse(line) for line in split_envelopes(data)}
    return tuple(
        line
        for line, envelope in parsed.items()
        if not non_canonical_reason(envelope.signature)
        and any(
            key.verifies(envelope.signature, pae(envelope.payload_type, envelope.payload))
            for key in keys
        )
    )


def parse(data: bytes) -> Envelope:
    """Return the envelope in `data`, unverified.

    Raises:
        VerificationError: it is no DSSE envelope with exactly one signature.
    """
    if len(data) > MAX_ENVELOPE_BYTES:
        raise DamagedCopy(f"{_WHAT} is malformed: larger than {MAX_ENVELOPE_BYTES} bytes")
    value = strict_json.loads(data, _WHAT)
    if not isinstance(value, dict):
        raise DamagedCopy(f"{_WHAT} is malformed: it is not a JSON object")
    signatures = value.get("signatures")
    if not isinstance(signatures, list):
        raise DamagedCopy(f"{_WHAT} is malformed: it has no list of signatures")
    if len(signatures) != 1:
        count = len(signatures) or "no"
        raise DamagedCopy(f"{_WHAT} has {count} signatures; exactly one is accepted")
    if not isinstance(signatures[0], dict):
        raise DamagedCopy(f"{_WHAT} is malformed: the signature is not a JSON object")
    return Envelope(
        payload_type=_required_string(value, "payloadType"),
        payload=_decode_base64(value, "payload"),
        signature=_decode_base64(signatures[0], "sig"),
        keyid=_required_string(signatures[0], "keyid") if "keyid" in signatures[0] else "",
    )


def _required_string(value: dict[str, Any], name: str) -> str:
    text = value.get(name)
    if not isinstance(text, str):
        raise DamagedCopy(f"{_WHAT} is malformed: {name} is missing or not a string")
    if not text.isprintable():  # also lone surrogates, which have no UTF-8 encoding
        raise DamagedCopy(f"{_WHAT} is malformed: {name} is not plain text")
    return text


def _decode_base64(value: dict[str, Any], name: str) -> bytes:
    """Decode standard or URL-safe base64; only the canonical encoding is accepted."""
    text = _required_string(value, name)
    standard = text.translate(_URL_SAFE)
    try:
        data = base64.b64decode(standard, validate=True)
    except (binascii.Error, ValueError):
        raise DamagedCopy(f"{_WHAT} is malformed: {name} is not base64") from None
    if text not in {base64.b64encode(data).decode(), base64.urlsafe_b64encode(data).decode()}:
        raise DamagedCopy(f"{_WHAT} is malformed: {name} is not canonical base64")
    return data
