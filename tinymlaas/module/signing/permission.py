"""Decides what a signer may sign: statements of its own builder about its own compiler's modules.

A pool's key also signs that pool's stored results, and the key of `prepare` signs only those.
Images for devices and evidence files are never signed by a pool's key.
"""

from __future__ import annotations

from dataclasses import dataclass

from tinymlaas.contract.errors import Rejection, VerificationError
from tinymlaas.contract.patterns import PREPARE_POOL
from tinymlaas.module.signing import dsse
from tinymlaas.module.signing.image_signature import is_image_header
from tinymlaas.module.signing.provenance import (
    PAYLOAD_TYPE,
    Statement,
    decode_statement,
    encode_statement,
)
from tinymlaas.module.signing.result_statement import parse_result_statement
from tinymlaas.storage.keys import pool_of_result

EVIDENCE_TYPE = "application/vnd.tinymlaas.evidence+json"
# How the signed bytes (`dsse.pae`) of each payload type begin, up to the payload's length.
_EVIDENCE_HEAD = dsse.pae(EVIDENCE_TYPE, b"").removesuffix(b"0 ")
_KIND = PAYLOAD_TYPE.encode()
_HEAD = b"DSSEv1 %d %b " % (len(_KIND), _KIND)


class SigningRefused(Rejection):
    """The signing process is not permitted to sign the requested data."""


@dataclass(frozen=True)
class SigningPolicy:
    """Limits what a signing process may sign.

    It signs provenance statements only for `builder`, and only for modules made by `compiler` (None
    allows any compiler). With `only_images` it holds a key that devices trust, and signs nothing
    but device images.
    """

    builder: str
    compiler: str | None = None
    only_images: bool = False

    def check(self, data: bytes) -> Statement | None:
        """Return the provenance in `data` if it may be signed; None for anything else that may.

        Raises:
            SigningRefused: the data may not be signed; the message gives the reason.
        """
        if self.only_images and not is_image_header(data):
            raise SigningRefused("this signer signs only images for devices")
        if self.compiler is None and (is_image_header(data) or data.startswith(_EVIDENCE_HEAD)):
            return None
        if (key := parse_result_statement(data)) is not None:
            if self.compiler is None or pool_of_result(key) != self.compiler:
                raise SigningRefused(f"{key.path} is not a result of this signer's pool")
            return None
        if self.compiler == PREPARE_POOL:
            raise SigningRefused(f"the key of {PREPARE_POOL} signs only stored results")
        payload = _extract_payload(data)
        try:
            statement = decode_statement(payload)
            _ = statement.archive_digest, statement.manifest_digest  # exactly one of each
        except VerificationError as error:
            raise SigningRefused(*error.reasons) from None
        if encode_statement(statement) != payload:
            raise SigningRefused("the statement has unexpected fields or an unexpected form")
        self._check_identity(statement)
        return statement

    def _check_identity(self, statement: Statement) -> None:
        predicate = statement.predicate
        builder = predicate.run_details.builder.id
        if builder != self.builder:
            raise SigningRefused(
                f"the builder is {builder[:100]!a}, but this signer signs for {self.builder}"
            )
        if self.compiler is None:
            return
        definition = predicate.build_definition
        compiler_names = {
            definition.internal_parameters.compiler.name,
            definition.external_parameters.compiler,
        }
        if compiler_names != {self.compiler}:
            other = sorted(compiler_names - {self.compiler})[0]
            raise SigningRefused(
                f"the compiler is {other[:100]!a}, but this signer only signs for {self.compiler}"
            )


def _extract_payload(data: bytes) -> bytes:
    """Return the payload in a DSSE pre-authentication encoding of our payload type."""
    if not data.startswith(_HEAD):
        raise SigningRefused("it is not a DSSE-encoded provenance statement")
    payload = data[len(_HEAD) :].partition(b" ")[2]
    if dsse.pae(PAYLOAD_TYPE, payload) != data:
        raise SigningRefused("the data to sign is refused, because its DSSE encoding is malformed")
    return payload
