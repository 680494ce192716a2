"""A signed module with its bill of materials, who is trusted, and forgers' tools."""

from __future__ import annotations

import json
import os
import random
import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import pytest

from tests.support.module import modules
from tests.support.signing.keyrings import NOW, entry, keyring
from tinymlaas.contract.errors import VerificationError
from tinymlaas.module.archive import read_archive
from tinymlaas.module.archive_layout import pack
from tinymlaas.module.sbom import SBOM_PATH, bill_of_materials
from tinymlaas.module.signing import dsse
from tinymlaas.module.signing.keyring import KeyEntry
from tinymlaas.module.signing.keys import LocalSigner
from tinymlaas.module.signing.provenance import (
    PAYLOAD_TYPE,
    Builder,
    build_statement,
    encode_statement,
    pool_builder,
    sign_module,
)
from tinymlaas.module.signing.verify import TrustedKey, VerifiedModule, verify_module

TVM = pool_builder("tvm")
TFLM = pool_builder("tflm")
SIGNER, SECOND, THIRD, STRANGER = (LocalSigner.generate() for _ in range(4))
_EDGE_BYTES = 4  # the last group of base64 has bits that a lenient decoder ignores


def archive_of(**changes: object) -> bytes:
    """A module archive with all kinds of members, the bill of materials too."""
    manifest = modules.manifest(**changes)
    bill = bill_of_materials(manifest, "d" * 64, {"apache-tvm": "0.27.0.post1"})
    return pack(manifest, {**modules.MEMBERS, SBOM_PATH: bill})


ARCHIVE = archive_of()
MEMBERS = {**read_archive(ARCHIVE).members}


def envelope_by(
    signer: LocalSigner,
    builder: str = TVM,
    archive: bytes = ARCHIVE,
    sandbox: str | None = "bubblewrap",
    **asked: object,
) -> bytes:
    return sign_module(
        archive, modules.asked(**asked), signer, Builder(id=builder), sandbox=sandbox
    )


ENVELOPE = envelope_by(SIGNER)
PAYLOAD = encode_statement(
    build_statement(read_archive(ARCHIVE), modules.asked(), Builder(id=TVM), sandbox="bubblewrap")
)


def trusting(*entries: KeyEntry) -> tuple[TrustedKey, ...]:
    """Whom a keyring of these entries trusts at `NOW`."""
    return keyring(*entries).trusted_keys(NOW)


TRUSTED = trusting(entry(SIGNER, TVM))


def verified(
    archive: bytes = ARCHIVE,
    envelope: bytes | None = ENVELOPE,
    trusted: Sequence[TrustedKey] = TRUSTED,
    threshold: int = 1,
    require_sandbox: bool = False,
) -> VerifiedModule:
    return verify_module(
        archive, envelope, trusted, threshold=threshold, require_sandbox=require_sandbox
    )


def refusal(**case: Any) -> str:
    """The reason for the refusal; any other exception than ours fails the test."""
    with pytest.raises(VerificationError) as caught:
        verified(**case)
    assert len(caught.value.reasons) >= 1
    reason = str(caught.value)
    assert reason
    assert reason.isprintable()
    return reason


def sealed(payload: bytes, signer: LocalSigner = SIGNER, kind: str = PAYLOAD_TYPE) -> bytes:
    return dsse.sign(kind, payload, signer)


def edited(envelope: bytes = ENVELOPE, **changes: object) -> bytes:
    """The envelope with fields of it, or of its one signature, replaced."""
    value = json.loads(envelope)
    for name, new in changes.items():
        target = value["signatures"][0] if name in {"sig", "keyid"} else value
        target[name] = new
    return json.dumps(value, separators=(",", ":")).encode()


def sampled_flips(data: bytes, step: int, seed: int) -> Iterator[tuple[int, bytes]]:
    """One bit flipped at every `step`-th position, from a place and in a bit drawn by `seed`."""
    draw = random.Random(seed)
    for position in range(draw.randrange(step), len(data), step):
        yield position, _flipped(data, position, draw.randrange(8))


def find_frame(data: bytes, contents: Iterable[bytes]) -> list[int]:
    """Return the positions in `data` that a parser decides on: all but the inside of `contents`.

    A digest or a signature guards all of that inside alike, so `sampled_flips` is enough there.
    With EVERY_BIT=1, all positions are returned.
    """
    inside = {
        position
        for content in contents
        for match in re.finditer(re.escape(content), data)
        for position in range(match.start() + _EDGE_BYTES, match.end() - _EDGE_BYTES)
    }
    return [at for at in range(len(data)) if at not in inside or os.environ.get("EVERY_BIT")]


def find_envelope_frame(data: bytes) -> list[int]:
    """Return the positions around the payloads of the envelopes in `data`."""
    payloads = re.findall(rb'"payload":"([^"]+)"', data)
    assert payloads
    return find_frame(data, payloads)


def all_flips(data: bytes, positions: Iterable[int]) -> Iterator[tuple[int, bytes]]:
    """Every single bit flipped at each of `positions`."""
    for position in positions:
        for bit in range(8):
            yield position, _flipped(data, position, bit)


def _flipped(data: bytes, position: int, bit: int) -> bytes:
    changed = bytearray(data)
    changed[position] ^= 1 << bit
    return bytes(changed)
