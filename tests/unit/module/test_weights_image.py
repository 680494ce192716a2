"""An image of weights has the bytes that docs/reference/device-image-format.md gives."""

from __future__ import annotations

import struct
from dataclasses import replace

import pytest

from tests.support.module.example_image import IMAGE, SIGNER
from tinymlaas.contract.errors import VerificationError
from tinymlaas.contract.module.compiler import ArenaTensor
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.module import image
from tinymlaas.module.signing import image_signature
from tinymlaas.module.weights_image import Weights, decode_weights, with_weights

TENSORS = [ArenaTensor(spec=TensorSpec(name="x", shape=(2,), dtype=DType.INT8), offset=4)] * 3
WEIGHTS = Weights("cd" * 32, b"12345678", ("yes", "nä"), (0.5, 2.0))


def test_tables_lie_at_the_documented_offsets() -> None:
    made = replace(with_weights(IMAGE, WEIGHTS, TENSORS), selftest_calls=9)
    data = image.encode(made)
    assert struct.unpack_from("<H", data, 68) == (2,)
    assert struct.unpack_from("<3I", data, 76) == (0xFFFFFFFF, 288, 0)
    assert struct.unpack_from("<I32s4I", data, 236) == (9, b"\xcd" * 32, 296, 2, 304, 2)
    assert data[288:312] == b"12345678yes\0n\xc3\xa4\0" + struct.pack("<2f", 0.5, 2)
    assert (made.tensors, made.selftest, len(data)) == (312, 372, 372)


@pytest.mark.parametrize("names", [(), ("",), ("a", "", "bcd")])
@pytest.mark.parametrize("thresholds", [(), (1.5,)])
def test_signed_weights_are_read_back(
    names: tuple[str, ...], thresholds: tuple[float, ...]
) -> None:
    weights = replace(WEIGHTS, class_names=names, thresholds=thresholds)
    signed = image_signature.sign(with_weights(IMAGE, weights, TENSORS), SIGNER)
    image_signature.verify(image.encode(signed), [SIGNER.public_key])
    found = image.decode(image.encode(signed))
    assert (found, decode_weights(found)) == (signed, weights)


@pytest.mark.parametrize("field", [32, 36, 40, 44])
def test_a_table_beyond_the_image_is_refused(field: int) -> None:
    made = with_weights(IMAGE, WEIGHTS, TENSORS)
    content = made.content[:field] + b"\xff\xff\xff\x7f" + made.content[field + 4 :]
    with pytest.raises(VerificationError, match="cannot be read"):
        decode_weights(replace(made, content=content))
