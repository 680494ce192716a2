"""Wraps a module's signed envelope in a Sigstore bundle v0.3, which cosign verifies offline.

Source: sigstore/protobuf-specs, sigstore_bundle.proto (message Bundle) in its JSON mapping.

The envelope has no keyid, although the format says that it should equal the key hint. The reason is
that cosign's verifier (go-securesystemslib) expects the key's SSH fingerprint as keyid and skips
signatures with any other, so it refuses every bundle whose keyid is the hint.
"""

from __future__ import annotations

import base64

from tinymlaas.contract import strict_json
from tinymlaas.contract.digest import canonical_json
from tinymlaas.contract.errors import VerificationError
from tinymlaas.module.signing import dsse
from tinymlaas.module.signing.keys import PublicKey

BUNDLE_TYPE = "application/vnd.dev.sigstore.bundle.v0.3+json"
MAX_BUNDLE_BYTES = dsse.MAX_ENVELOPE_BYTES


def bundle_name(archive_file: str, fingerprint: str | None = None) -> str:
    """Return the file name of a module archive's Sigstore bundle.

    If several keys sign the module, the key's `fingerprint` makes each name unique.
    """
    infix = "" if fingerprint is None else f".{fingerprint[:16]}"
    return f"{archive_file}{infix}.sigstore.json"


def key_hint(key: PublicKey) -> str:
    """Return the key hint as cosign writes it: base64 of the SHA-256 of the key in DER."""
    return base64.b64encode(bytes.fromhex(key.fingerprint)).decode()


def sigstore_bundle(envelope: bytes, key: PublicKey) -> bytes:
    """Return the bundle of one *verified* envelope signed by `key`, one line of JSON.

    Raises:
        VerificationError: it is no envelope with one signature.
    """
    parsed_envelope = dsse.parse(envelope)
    return canonical_json(
        {
            "mediaType": BUNDLE_TYPE,
            "verificationMaterial": {"publicKey": {"hint": key_hint(key)}},
            "dsseEnvelope": {
                "payload": base64.b64encode(parsed_envelope.payload).decode(),
                "payloadType": parsed_envelope.payload_type,
                "signatures": [{"sig": base64.b64encode(parsed_envelope.signature).decode()}],
            },
        }
    )


def extract_envelope(bundle: bytes) -> bytes:
    """Return the unverified DSSE envelope in a Sigstore bundle.

    Verify the envelope, and then call `check_bundle`.

    Raises:
        VerificationError: it is no bundle.
    """
    value = strict_json.loads(bundle, "the bundle")
    if not isinstance(value, dict) or value.get("mediaType") != BUNDLE_TYPE:
        raise VerificationError(
            f"the bundle is malformed: its mediaType is not {BUNDLE_TYPE}. "
            "Write it again with 'tinymlaas bundle'"
        )
    if not isinstance(value.get("dsseEnvelope"), dict):
        raise VerificationError(
            "the bundle is malformed: it has no dsseEnvelope. "
            "Write it again with 'tinymlaas bundle'"
        )
    return canonical_json(value["dsseEnvelope"])


def check_bundle(bundle: bytes, envelope: bytes, key: PublicKey) -> None:
    """Check that the bundle around the envelope that `key` signed has not been edited.

    Raises:
        VerificationError: it differs from the output of `sigstore_bundle`.
    """
    if sigstore_bundle(envelope, key) != bundle:
        raise VerificationError(
            "the bundle was edited: it differs from what tinymlaas writes. "
            "Write it again with 'tinymlaas bundle'"
        )
