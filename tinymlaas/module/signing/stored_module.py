"""Reads a module's files from the store, and checks that they are intact and belong together."""

from __future__ import annotations

from typing import NamedTuple

from tinymlaas.contract.errors import VerificationError
from tinymlaas.module.signing import dsse
from tinymlaas.module.signing.keys import PublicKey
from tinymlaas.module.signing.provenance import PAYLOAD_TYPE, Statement, decode_statement
from tinymlaas.storage import keys
from tinymlaas.storage.damage import report_unusable
from tinymlaas.storage.port import ObjectDamaged, ObjectNotFound, ObjectStore, ObjectUnusable


class StoredEnvelope(NamedTuple):
    """A module's signed provenance (a DSSE envelope) as stored, and its verified statement."""

    data: bytes
    statement: Statement


def check_envelope(key: keys.Key, envelope: bytes, signer: PublicKey | None) -> Statement:
    """Return the provenance in a DSSE `envelope`, checking that it is for the module of `key`.

    The signature is verified if the `signer` is known.

    Raises:
        ObjectDamaged: the envelope is malformed, was changed, or is that of another module.
    """
    line = envelope.removesuffix(b"\n")
    try:
        if signer is None:
            payload = dsse.parse(line).payload
        else:
            payload, _ = dsse.verify_envelope(line, PAYLOAD_TYPE, (signer,))
        statement = decode_statement(payload)
        module = keys.module_of(key)
        if module is None or module.digest != statement.archive_digest:
            raise VerificationError("it is the provenance of another module")
    except VerificationError as error:
        raise ObjectDamaged(f"{key.path} is damaged: {error}") from None
    return statement


def find_envelope(store: ObjectStore, archive: str, signer: PublicKey) -> StoredEnvelope | None:
    """Load and verify the provenance that `signer` signed for the module with digest `archive`.

    Returns None if there is none, or if the envelope or the image that it names cannot be used.

    Raises:
        StoreError: the store does not answer.
    """
    key = keys.module_envelope(archive, signer.fingerprint)
    try:
        envelope = store.get(key)
    except ObjectNotFound:
        return None
    try:
        statement = check_envelope(key, envelope, signer)
        if statement.image_digest is not None:
            store.get(keys.module_image(archive, statement.image_digest))
    except ObjectUnusable as error:
        report_unusable(error)
        return None
    return StoredEnvelope(envelope, statement)
