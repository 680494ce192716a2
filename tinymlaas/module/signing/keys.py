"""Signs and verifies with ECDSA P-256 and SHA-256, which all DSSE and Sigstore tools support.

`Signer` is the interface; `LocalSigner` holds a key in memory. Another implementation could keep
the key in a KMS. Signatures are DER (ANSI X9.62 Ecdsa-Sig-Value) and, from `LocalSigner`,
deterministic (RFC 6979): the same module signed twice gives the same envelope.

Two values of ``s`` verify (s and n - s). Only the lower one is accepted, and only in DER, so a
changed signature is refused even if it is mathematically valid.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Protocol

from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.utils import (
    decode_dss_signature,
    encode_dss_signature,
)

from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import Failure, RetryableFailure, StoreError, VerificationError

ORDER = 0xFFFFFFFF00000000FFFFFFFFFFFFFFFFBCE6FAADA7179E84F3B9CAC2FC632551  # of P-256 (SEC 2)


@dataclass(frozen=True)
class PublicKey:
    """A P-256 public key. `pem` is its canonical SubjectPublicKeyInfo encoding, `fingerprint` the
    SHA-256 of that in DER (what ``openssl pkey -pubin -outform DER | sha256sum`` prints).
    """

    pem: bytes
    fingerprint: str
    _key: ec.EllipticCurvePublicKey = field(repr=False, compare=False)

    @property
    def key_id(self) -> str:
        """The first 16 hex digits of the fingerprint, by which people and devices name the key."""
        return self.fingerprint[:16]

    @property
    def point(self) -> bytes:
        """The curve point as devices store it: x and y, 32 big-endian bytes each."""
        numbers = self._key.public_numbers()
        return numbers.x.to_bytes(32) + numbers.y.to_bytes(32)

    def verifies(self, signature: bytes, data: bytes) -> bool:
        """Return True if `signature` is this key's over `data`, in the one form accepted."""
        if non_canonical_reason(signature) is not None:
            return False
        try:
            self._key.verify(signature, data, ec.ECDSA(hashes.SHA256()))
        except InvalidSignature:
            return False
        return True


class SignerUnavailable(RetryableFailure):
    """The signer does not answer, or has just changed its key."""


class SignatureRefused(Failure):
    """The signer works, but may not sign this data."""


class Signer(Protocol):
    """The interface for signing data with an ECDSA P-256 private key, wherever the key is kept."""

    @property
    def public_key(self) -> PublicKey:
        """The public key that verifies this signer's signatures."""
        ...

    def sign(self, data: bytes) -> bytes:
        """Return the DER ECDSA-P256-SHA256 signature of `data`, `to_low_s_form`.

        Raises:
            Failure: the key cannot be used now.
        """
        ...


@dataclass(frozen=True)
class LocalSigner:
    """`Signer` with the private key in this process."""

    _key: ec.EllipticCurvePrivateKey = field(repr=False, compare=False)
    public_key: PublicKey

    @classmethod
    def generate(cls) -> LocalSigner:
        """Make a new key."""
        return cls.from_private_key(ec.generate_private_key(ec.SECP256R1()))

    @classmethod
    def from_private_key(cls, key: ec.EllipticCurvePrivateKey) -> LocalSigner:
        """Wrap a P-256 private key."""
        return cls(key, _wrap(key.public_key()))

    def sign(self, data: bytes) -> bytes:
        """See `Signer.sign`."""
        try:
            raw = self._key.sign(data, ec.ECDSA(hashes.SHA256(), deterministic_signing=True))
        except UnsupportedAlgorithm as error:
            raise Failure(
                "cannot sign: OpenSSL 3.2 or newer is needed. Upgrade the package cryptography"
            ) from error
        return to_low_s_form(raw)

    def private_pem(self) -> bytes:
        """Return the private key as unencrypted PKCS #8 PEM. Use it only to write the key file."""
        return self._key.private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.NoEncryption(),
        )


def to_low_s_form(signature: bytes) -> bytes:
    """Return a DER ECDSA signature in low-S form, the only form that verification accepts.

    An external signer, such as a KMS, may produce the high-S form.

    Raises:
        ValueError: it is no DER signature.
    """
    r, s = decode_dss_signature(signature)
    return encode_dss_signature(r, min(s, ORDER - s))


def non_canonical_reason(signature: bytes) -> str | None:
    """Return why an ECDSA signature is not canonical low-S DER, or None if it is."""
    try:
        r, s = decode_dss_signature(signature)
        canonical = encode_dss_signature(r, s) == signature
    except ValueError:
        return "it is not the DER encoding of an ECDSA signature"
    if not canonical:
        return "it is not the canonical DER encoding"
    if not (0 < r < ORDER and 0 < s < ORDER):
        return "its numbers are out of range"
    if s > ORDER // 2:
        return "it is not canonical (high S)"
    return None


def load_public_key(pem: bytes) -> PublicKey:
    """Return the key in a PEM file.

    Raises:
        VerificationError: it is no P-256 public key.
    """
    if b"PRIVATE KEY-----" in pem:
        raise VerificationError("this is a private key: give the public one, and keep this secret")
    try:
        key = serialization.load_pem_public_key(pem)
    except (ValueError, TypeError, UnsupportedAlgorithm):
        raise VerificationError(
            "the key is not a PEM public key (BEGIN PUBLIC KEY). Give the public key's PEM file"
        ) from None
    if not isinstance(key, ec.EllipticCurvePublicKey) or not isinstance(key.curve, ec.SECP256R1):
        raise VerificationError("only ECDSA P-256 keys are accepted. Give a key of that kind")
    return _wrap(key)


def public_key_from_point(point: bytes) -> PublicKey:
    """Return the P-256 public key whose curve point is `point`: x and y, 32 bytes each.

    Raises:
        VerificationError: the point is not on the curve.
    """
    try:
        # The prefix 04 marks an uncompressed point.
        return _wrap(ec.EllipticCurvePublicKey.from_encoded_point(ec.SECP256R1(), b"\4" + point))
    except ValueError:
        raise VerificationError(
            "a key is not a point of the curve P-256, so the file that holds this public key is "
            "damaged. Get that file again from its source"
        ) from None


def load_signer(pem: bytes) -> LocalSigner:
    """Return the signer whose private key is in `pem` (PKCS #8, not encrypted).

    Raises:
        StoreError: it is anything else.
    """
    try:
        key = serialization.load_pem_private_key(pem, password=None)
    except (ValueError, TypeError, UnsupportedAlgorithm):
        raise StoreError(
            "it is not an unencrypted PEM private key. Use a key of that kind"
        ) from None
    if not isinstance(key, ec.EllipticCurvePrivateKey) or not isinstance(key.curve, ec.SECP256R1):
        raise StoreError("it is not an ECDSA P-256 key. Use a key of that kind")
    return LocalSigner.from_private_key(key)


def _wrap(key: ec.EllipticCurvePublicKey) -> PublicKey:
    info = serialization.PublicFormat.SubjectPublicKeyInfo
    der = key.public_bytes(serialization.Encoding.DER, info)
    return PublicKey(key.public_bytes(serialization.Encoding.PEM, info), sha256(der), key)
