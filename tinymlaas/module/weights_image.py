"""Encodes and decodes the content of an image of weights: constants, class names and thresholds.

docs/reference/device-image-format.md has the layout. The header is that of every image
(`image.py`).
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from dataclasses import dataclass, replace
from enum import IntEnum

from tinymlaas.contract.errors import VerificationError
from tinymlaas.contract.module.compiler import ArenaTensor
from tinymlaas.module.image import ANYWHERE, HEADER_BYTES, Image, encode_tensor_table

# The code id, then the offset and count of the class names, and those of the thresholds.
_START = struct.Struct("<32s4I")
CONSTANTS_OFFSET = HEADER_BYTES + _START.size
NAMES_FIELD = HEADER_BYTES + 32
THRESHOLDS_FIELD = HEADER_BYTES + 40
"""Where an image has the offset of that table, and in the next word the number of its entries."""
_WORD_BYTES = 4


class Threshold(IntEnum):
    """The indices into a weights image's list of thresholds. An unused entry holds NaN.

    A float holds 24 bits, so the mask of the classes that a detector ignores takes two places.
    """

    ANOMALY = 0
    DECISION = 1
    DETECTOR = 2
    DETECTOR_SMOOTH = 3
    DETECTOR_PAUSE = 4
    DETECTOR_IGNORED_LOW = 5
    DETECTOR_IGNORED_HIGH = 6


@dataclass(frozen=True)
class Weights:
    """The content of a weights update: encoded weights, class names and thresholds.

    It suits only a module with the same `code_id`. Input and output scales are stored separately.
    """

    code_id: str
    constants: bytes
    class_names: tuple[str, ...] = ()
    thresholds: tuple[float, ...] = ()


def with_weights(
    image: Image, weights: Weights, tensors: Sequence[ArenaTensor], steps: Sequence[float] = ()
) -> Image:
    """Return `image` with `weights` as its content. The caller appends the self-test.

    `tensors` are the inputs and outputs. `steps` has the real value of one integer step on each of
    a sensor's axes.
    """
    constants = _pad(weights.constants)
    names = _pad(b"".join(_encode_name(class_name) for class_name in weights.class_names))
    thresholds = struct.pack(f"<{len(weights.thresholds)}f", *weights.thresholds)
    names_at = CONSTANTS_OFFSET + len(constants)
    thresholds_at = names_at + len(names)
    tensors_at = thresholds_at + len(thresholds)
    table = encode_tensor_table(tensors, steps)
    start = _START.pack(
        bytes.fromhex(weights.code_id),
        names_at if names else 0,
        len(weights.class_names),
        thresholds_at if thresholds else 0,
        len(weights.thresholds),
    )
    return replace(
        image,
        address=ANYWHERE,
        setup=CONSTANTS_OFFSET,
        run=0,
        tensors=tensors_at,
        selftest=tensors_at + len(table),
        content=start + constants + names + thresholds + table,
        code_id=weights.code_id,
    )


def decode_weights(image: Image) -> Weights:
    """Return what an image of weights holds. Its constants are padded to a multiple of 4 bytes.

    Raises:
        VerificationError: it is an image of code, or its tables are damaged.
    """
    if image.code_id is None:
        raise VerificationError(
            "this image holds code, and not only weights. Give an image of weights"
        )
    # Offsets count from the start of the image, so zeros stand in for the header.
    data = bytes(HEADER_BYTES) + image.content
    try:
        _, names_at, name_count, thresholds_at, threshold_count = _START.unpack_from(
            data, HEADER_BYTES
        )
        *names, _ = data[names_at : image.tensors].split(b"\0", name_count)
        threshold_values = struct.unpack_from(f"<{threshold_count}f", data, thresholds_at)
    except struct.error:
        names = None
    if names is None or len(names) != name_count:
        raise VerificationError(
            "the image's class names and thresholds cannot be read. Make the image again"
        )
    constants = (
        # The constants end where the next table begins. An absent table has the offset 0.
        data[image.setup : names_at or thresholds_at or image.tensors] if image.setup else b""
    )
    texts = tuple(name.decode(errors="replace") for name in names)
    return Weights(image.code_id, constants, texts, threshold_values)


def _encode_name(name: str) -> bytes:
    return name.encode(errors="replace").partition(b"\0")[0] + b"\0"


def _pad(data: bytes) -> bytes:
    return data + bytes(-len(data) % _WORD_BYTES)
