"""Signs and verifies the header of a module's image, as a device checks it."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from cryptography.hazmat.primitives.asymmetric.utils import encode_dss_signature

from tinymlaas.contract.errors import VerificationError
from tinymlaas.module.image import (
    HEADER_BYTES,
    SIGNATURE_BYTES,
    Image,
    decode,
    encode_header,
    find_trailing_header,
)
from tinymlaas.module.signing import device_signature, dsse
from tinymlaas.module.signing.keys import PublicKey, Signer

PAYLOAD_TYPE = "application/vnd.tinymlaas.image"


def sign(image: Image, signer: Signer) -> Image:
    """Return `image` with the signature of `signer`.

    Raises:
        Failure: the signer cannot sign.
    """
    message = dsse.pae(PAYLOAD_TYPE, encode_header(image))
    return replace(image, signature=device_signature.sign(signer, message))


def recover_key_ids(data: bytes) -> tuple[str, ...]:
    """Return the ids of the two public keys for which the signature of the image `data` is valid.

    One of them is the signer's. The result is empty if the signature is malformed.
    """
    message = dsse.pae(PAYLOAD_TYPE, data[SIGNATURE_BYTES:HEADER_BYTES])
    return device_signature.recover_key_ids(data[:SIGNATURE_BYTES], message)


def is_image_header(data: bytes) -> bool:
    """Return whether `data`, which is about to be signed, is the header of an image."""
    head = find_trailing_header(data)
    return head is not None and data == dsse.pae(PAYLOAD_TYPE, head)


def verify(data: bytes, keys: Sequence[PublicKey]) -> None:
    """Check an image as a device does: its length, its digest and its signature.

    Raises:
        VerificationError: see `decode`; or none of `keys` has signed it.
    """
    r_and_s = decode(data).signature
    signature = encode_dss_signature(int.from_bytes(r_and_s[:32]), int.from_bytes(r_and_s[32:]))
    message = dsse.pae(PAYLOAD_TYPE, data[SIGNATURE_BYTES:HEADER_BYTES])
    if not any(key.verifies(signature, message) for key in keys):
        raise VerificationError(
            "the image is not signed by a trusted key. Check that you gave its signer's key"
        )
