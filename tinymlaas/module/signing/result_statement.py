"""Defines what a worker signs for a stored result, and where the object holds that signature.

The statement names the object's key and the SHA-256 of its content. Only the signature is stored,
since a reader can derive the statement. It is the last member of a JSON object, which other
readers ignore. Other content is followed by the same bytes:

    ,"attestation":"<key id>:<DER signature in base64>"}
"""

from __future__ import annotations

import base64
import re
from typing import NamedTuple

from tinymlaas.contract.digest import canonical_json, sha256
from tinymlaas.module.signing import dsse
from tinymlaas.storage.keys import Key, is_key

RESULT_TYPE = "application/vnd.tinymlaas.result.v1+json"
MAX_ATTESTATION_BYTES = 160
_ATTESTATION = re.compile(rb',"attestation":"([0-9a-f]{16}):((?:[A-Za-z0-9+/=]{4})+)"\}\Z')
_STATEMENT = re.compile(rb'\{"key":"([a-z0-9./-]{1,300})","sha256":"([0-9a-f]{64})"\}\Z')


class AttestedResult(NamedTuple):
    """A stored result's content, its signer's key id, and its signature, which is unverified."""

    content: bytes
    key_id: str
    signature: bytes


def encode_result_statement(key: Key, content: bytes) -> bytes:
    """Return the bytes to sign in order to state that `content` is the result for `key`."""
    return _encode(key.path, sha256(content))


def parse_result_statement(data: bytes) -> Key | None:
    """Return the store key in bytes from `encode_result_statement`; None for any other bytes."""
    match = _STATEMENT.search(data)
    if match is None:
        return None
    path = match[1].decode()
    return Key(path) if is_key(path) and data == _encode(path, match[2].decode()) else None


def join_result(key: Key, result: AttestedResult) -> bytes:
    """Return a result's content with its signature appended, ready to be stored under `key`.

    JSON content must be an object with at least one member.
    """
    body = result.content.removesuffix(_closing_brace(key))
    signature = base64.b64encode(result.signature)
    return b'%b,"attestation":"%b:%b"}' % (body, result.key_id.encode(), signature)


def split_result(key: Key, data: bytes) -> AttestedResult | None:
    """Split stored `data` into content, key id and unverified signature; None if it is unsigned."""
    match = _ATTESTATION.search(data, max(0, len(data) - MAX_ATTESTATION_BYTES))
    if match is None:
        return None
    try:
        signature = base64.b64decode(match[2], validate=True)
    except ValueError:
        return None
    return AttestedResult(data[: match.start()] + _closing_brace(key), match[1].decode(), signature)


def _encode(path: str, digest: str) -> bytes:
    return dsse.pae(RESULT_TYPE, canonical_json({"key": path, "sha256": digest}))


def _closing_brace(key: Key) -> bytes:
    return b"}" if key.path.endswith(".json") else b""
