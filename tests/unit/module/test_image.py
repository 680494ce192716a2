"""The image format: its bytes are fixed, and nothing of an image can be changed unseen."""

from __future__ import annotations

import struct
from dataclasses import replace

import pytest

from tests.support.module.example_image import IMAGE, SIGNER
from tinymlaas.contract.errors import VerificationError
from tinymlaas.contract.module.compiler import ArenaTensor
from tinymlaas.contract.tensors import DType, Quantization, TensorSpec
from tinymlaas.module import image
from tinymlaas.module.signing import dsse, image_signature
from tinymlaas.module.signing.keys import LocalSigner
from tinymlaas.module.signing.permission import SigningPolicy, SigningRefused


@pytest.mark.parametrize(
    ("seed", "values", "agree"),
    [(1, (0.5, 2.001), True), (1, (0.5, 2.1), False), (3, (0.5, 2), False)],
)
def test_selftests_of_floats_agree_within_their_tolerance(
    seed: int, values: tuple[float, float], agree: bool
) -> None:
    spec = TensorSpec(name="y", shape=(2,), dtype=DType.FLOAT32)
    table = image.encode_tensor_table([ArenaTensor(spec=spec, offset=0)] * 2)
    bare = replace(IMAGE, outputs=1, tensors=240, selftest=240 + len(table))
    one, other = (
        replace(
            bare, content=table + image.encode_selftest_table(at, 1e-3, [struct.pack("<2f", *of)])
        )
        for at, of in ((1, (0.5, 2)), (seed, values))
    )
    assert (image.selftests_agree(one, other), image.selftests_agree(one, bare)) == (agree, False)


def test_selftests_are_compared_on_the_seeds_that_both_images_have() -> None:
    spec = TensorSpec(name="y", shape=(1,), dtype=DType.INT8)
    table = image.encode_tensor_table([ArenaTensor(spec=spec, offset=0)] * 2)

    def made(*tests: tuple[int, bytes]) -> image.Image:
        tables = (image.encode_selftest_table(seed, 0, [answer]) for seed, answer in tests)
        return replace(
            IMAGE, outputs=1, tensors=240, selftest=280, content=table + b"".join(tables)
        )

    searched = made((7, b"x"), (1, b"a"))
    assert image.selftests_agree(searched, made((1, b"a")))  # as released versions make it
    assert image.selftests_agree(made((9, b"y"), (1, b"a")), searched)
    assert not image.selftests_agree(searched, made((1, b"b")))
    assert not image.selftests_agree(searched, made((7, b"y"), (1, b"a")))


def test_image_fields_are_at_their_specified_offsets() -> None:
    data = image.encode(image_signature.sign(IMAGE, SIGNER))
    assert data[64:72] == b"TMLI" + struct.pack("<HH", 1, 240)
    numbers = (248, 0xFFFFFFFF, 241, 257, 7, 672, 16, 124, 272)
    assert struct.unpack_from("<9I", data, 72) == numbers
    assert struct.unpack_from("<HHII", data, 108) == (1, 2, 332, 0)
    assert data[120:140] == b"cortex-m55".ljust(16, b"\0") + bytes([1, 2, 1, 0])
    assert data[140:172] == b"digits".ljust(32, b"\0")
    assert data[172:204] == b"\xab" * 32
    assert data[236:] == bytes(4) + b"content!"


def test_tensor_and_selftest_tables_have_the_specified_layout() -> None:
    spec = TensorSpec(
        name="x",
        shape=(2, 3),
        dtype=DType.INT8,
        quantization=Quantization(scale=0.5, zero_point=-3),
    )
    table = image.encode_tensor_table([ArenaTensor(spec=spec, offset=32)])
    assert table == struct.pack("<IIIfi", 32, 6, 1, 0.5, -3)
    assert (
        image.encode_selftest_table(9, 0.25, [b"ab", b"c"]) == struct.pack("<If", 9, 0.25) + b"abc"
    )


def test_any_change_to_an_image_is_detected() -> None:
    data = image.encode(image_signature.sign(IMAGE, SIGNER))
    image_signature.verify(data, [LocalSigner.generate().public_key, SIGNER.public_key])
    for place in range(len(data)):
        changed = bytearray(data)
        changed[place] ^= 1
        with pytest.raises(VerificationError):
            image_signature.verify(bytes(changed), [SIGNER.public_key])
    for other in (b"", data[:-1], data + b"\0", data[:100]):
        with pytest.raises(VerificationError):
            image_signature.verify(other, [SIGNER.public_key])
    with pytest.raises(VerificationError, match="not signed by a trusted key"):
        image_signature.verify(data, [LocalSigner.generate().public_key])


def test_signer_signs_only_real_image_headers() -> None:
    head = image.encode_header(IMAGE)
    leave = SigningPolicy("urn:tinymlaas:builder:local:v1")
    assert leave.check(dsse.pae(image_signature.PAYLOAD_TYPE, head)) is None
    newer = head[:4] + b"\x03" + head[5:]
    for payload in (head + b"\0", head[1:], b"", newer):
        with pytest.raises(SigningRefused):
            leave.check(dsse.pae(image_signature.PAYLOAD_TYPE, payload))


def test_long_name_is_truncated_in_the_image() -> None:
    named = replace(IMAGE, name="n" * 48)
    assert image.encode_header(named)[76:108] == b"n" * 32
