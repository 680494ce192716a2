"""Images whose tensors have other scales than a device's firmware expects."""

from __future__ import annotations

import struct

import numpy as np

from tests.support.devices import images
from tests.support.devices.bench import SIGNER
from tinymlaas.module import image
from tinymlaas.module.image import HEADER_BYTES, Image

USUAL = ((0.1, 3), (0.25, 0))
OTHER_INPUT, OTHER_ZERO = ((0.025, 3), USUAL[1]), ((0.1, 4), USUAL[1])


def scaled(
    net: Image, version: int, scales: tuple = USUAL, dtype: str = "uint8", steps: tuple = ()
) -> bytes:
    """Return the signed image with these scales and zero points of its input and output."""
    content = bytearray(net.content)
    for number, (scale, zero) in enumerate(scales):
        at = net.tensors - HEADER_BYTES + 20 * number
        struct.pack_into("<fi", content, at + 12, scale, zero)
        if dtype != "uint8":  # both are the same 4 bytes, which the self-test does not change
            struct.pack_into("<III", content, at, 40, 4, image.DTYPES.index(dtype))
    if dtype != "uint8":
        del content[net.selftest - HEADER_BYTES + 8 :]
        spec = images.TensorSpec(name="x", shape=(4 // np.dtype(dtype).itemsize,), dtype=dtype)
        content += images.generate_self_test_inputs(images.SEED, [spec])[0].tobytes()
    end = net.selftest - HEADER_BYTES
    table = image.encode_tensor_table([], steps)
    content[end:end] = table
    selftest = net.selftest + len(table)
    return images.signed(net, SIGNER, version, content=bytes(content), selftest=selftest)
