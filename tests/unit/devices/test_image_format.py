"""Devices in the field read this layout: the manual, the Python code and the C code agree on it."""

from __future__ import annotations

import hashlib
import subprocess

import pytest

from tests.support.devices.documented_image import FIELDS, IMAGE, NUMBERS
from tinymlaas.contract.errors import VerificationError
from tinymlaas.contract.module.compiler import ArenaTensor
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.devices.simulation import AGENT
from tinymlaas.module import image
from tinymlaas.module.signing import dsse, image_signature
from tinymlaas.module.signing.keys import LocalSigner
from tinymlaas.module.signing.permission import SigningPolicy, SigningRefused
from tinymlaas.module.signing.provenance import LOCAL_BUILDER, pool_builder


def test_image_bytes_match_the_documented_layout() -> None:
    values = NUMBERS | {"format": 1, "header_bytes": 240, "bytes": 247}
    values |= {"fpu": 2, "mve": 1, "dsp": 1, "magic": b"TMLI", "signature": bytes(range(64))}
    values |= {"core": b"cortex-m55", "name": b"net", "model_digest": b"\xab" * 32}
    values["content_digest"] = hashlib.sha256(b"content").digest()
    expected = b""
    for offset, size, name in FIELDS:
        assert offset == len(expected)
        value = values.get(name, 0)
        expected += value.to_bytes(size, "little") if isinstance(value, int) else value
        expected = expected.ljust(offset + size, b"\0")
    assert image.encode(IMAGE) == expected + b"content"
    assert image.decode(expected + b"content") == IMAGE


def test_tensor_and_self_test_tables_have_fixed_bytes() -> None:
    scale = {"scale": 0.5, "zero_point": -2}
    spec = TensorSpec(name="x", shape=(3,), dtype="int16", quantization=scale)
    table = image.encode_tensor_table([ArenaTensor(spec=spec, offset=16)])
    assert table.hex(" ", 4) == "10000000 06000000 03000000 0000003f feffffff"
    assert image.encode_selftest_table(7, 1.0, [b"\1", b"\2"]).hex() == "070000000000803f0102"


def test_c_agent_uses_the_same_image_offsets() -> None:
    source = '#include <stddef.h>\n#include "module.h"\n' + "".join(
        f'_Static_assert(offsetof(struct tinymlaas_image, {name}) == {offset}, "{name}");'
        for offset, _, name in FIELDS
    )
    command = ["arm-none-eabi-gcc", "-fsyntax-only", f"-I{AGENT}", "-xc", "-"]
    assert subprocess.run(command, input=source.encode(), check=False).returncode == 0


def test_any_changed_or_missing_image_byte_is_detected() -> None:
    signer = LocalSigner.generate()
    data = image.encode(image_signature.sign(IMAGE, signer))
    image_signature.verify(data, [signer.public_key])
    for at in range(len(data)):
        for wrong in (data[:at], data[:at] + bytes([data[at] ^ 0x80]) + data[at + 1 :]):
            with pytest.raises(VerificationError):
                image_signature.verify(wrong, [signer.public_key])


def test_pool_key_cannot_sign_a_device_image() -> None:
    message = dsse.pae(image_signature.PAYLOAD_TYPE, image.encode_header(IMAGE))
    assert SigningPolicy(LOCAL_BUILDER).check(message) is None
    with pytest.raises(SigningRefused):
        SigningPolicy(pool_builder("tvm"), "tvm").check(message)
