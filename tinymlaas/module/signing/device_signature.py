"""Makes signatures in the format that devices verify, and recovers the key that made one.

A signature is the r and s of ECDSA on P-256, 32 big-endian bytes each. Devices name a key by its
id: the first 16 hex digits of its fingerprint, which is what `tinymlaas keys list` shows.
"""

from __future__ import annotations

import hashlib

from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.utils import decode_dss_signature

from tinymlaas.module.signing.keys import ORDER, Signer, public_key_from_point

_PRIME = 2**256 - 2**224 + 2**192 + 2**96 - 1  # of P-256 (SEC 2)
_CURVE = ec.SECP256R1()


def sign(signer: Signer, message: bytes) -> bytes:
    """Sign `message` in the format that devices verify: ECDSA's r and s, 32 bytes each.

    Raises:
        Failure: the signer cannot sign.
    """
    r, s = decode_dss_signature(signer.sign(message))
    return r.to_bytes(32) + s.to_bytes(32)


def recover_key_ids(signature: bytes, message: bytes) -> tuple[str, ...]:
    """Return the ids of the two keys for which `signature` is valid; none if it is no signature.

    One is the signer's, and nobody holds the other. A changed message gives two keys that nobody
    holds, so finding a trusted id among them is the same as verifying with that key. This is public
    key recovery (SEC 1, 4.1.6): Q = (s / r) R - (e / r) G, for both points R whose x is r.
    """
    r = int.from_bytes(signature[:32])
    s = int.from_bytes(signature[32:])
    if not (0 < r < ORDER and 0 < s < ORDER):
        return ()
    e = int.from_bytes(hashlib.sha256(message).digest())
    inverse = pow(r, -1, ORDER)
    try:
        # A key exchange multiplies a point, but gives only x; both values of y are wanted anyway.
        # So `first` is ±(s / r) R, and `second` is -(e / r) G.
        x = ec.derive_private_key(s * inverse % ORDER, _CURVE).exchange(ec.ECDH(), _point_from_x(r))
        first = _point_from_x(int.from_bytes(x)).public_numbers()
        second = ec.derive_private_key(-e * inverse % ORDER, _CURVE).public_key().public_numbers()
        points = [_add_points(first.x, y, second.x, second.y) for y in (first.y, _PRIME - first.y)]
    except ValueError:  # no point has r as its x
        return ()
    return tuple(sorted(public_key_from_point(point).key_id for point in points))


def _point_from_x(x: int) -> ec.EllipticCurvePublicKey:
    # The prefix 02 marks a compressed point with an even y.
    return ec.EllipticCurvePublicKey.from_encoded_point(_CURVE, b"\x02" + x.to_bytes(32))


def _add_points(x1: int, y1: int, x2: int, y2: int) -> bytes:
    # The chord rule for adding two different points of an elliptic curve, in affine coordinates.
    slope = (y2 - y1) * pow(x2 - x1, -1, _PRIME)
    x = (slope * slope - x1 - x2) % _PRIME
    return x.to_bytes(32) + ((slope * (x1 - x) - y1) % _PRIME).to_bytes(32)
