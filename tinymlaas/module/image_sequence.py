"""Encodes the test sequence of an image: stored inputs for a model with state, and its answers.

Random inputs seldom move the answer of such a model, so the self-test from a seed shows little.
The sequence lies just before that self-test, where older agents do not look.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from dataclasses import replace

from tinymlaas.contract.module.manifest import ModuleManifest
from tinymlaas.module.image import HEADER_BYTES, Image, decode_tensors

_MARKER = b"TSEQ"
_TRAILER = struct.Struct("<I4s")  # the size of the bounds and the calls, and the marker
_MIN_BYTES = 4 << 10
_MAX_BYTES = 16 << 10
_MAX_INSTRUCTIONS = 100_000_000  # a device may run all calls without a pause


def count_sequence_bytes(manifest: ModuleManifest) -> int:
    """Return the byte budget for the inputs and outputs that an image stores to test its state.

    It is a quarter of the module's flash, but from 4 to 16 KiB; 0 for a module without state.
    """
    if not manifest.stateful:
        return 0
    return min(max(manifest.footprint.flash_bytes // 4, _MIN_BYTES), _MAX_BYTES)


def count_sequence_calls(manifest: ModuleManifest) -> int:
    """Return how many inferences an image's stored test may have, within its bytes and run time."""
    call_bytes = sum(tensor.spec.nbytes for tensor in (*manifest.inputs, *manifest.outputs))
    measured = manifest.verification.instructions if manifest.verification else None
    # Without a measurement, assume one instruction for each byte of flash.
    instructions = measured or manifest.footprint.flash_bytes
    return min(
        count_sequence_bytes(manifest) // max(call_bytes, 1),
        _MAX_INSTRUCTIONS // max(instructions, 1),
    )


def with_sequence(image: Image, bounds: Sequence[float], calls: Sequence[bytes]) -> Image:
    """Return `image` with a test sequence.

    Args:
        image: an image that has no sequence yet.
        bounds: for each output, the largest error that passes; in steps if it is quantised.
        calls: for each call, its inputs and then its expected outputs.
    """
    sequence = struct.pack(f"<{len(bounds)}f", *bounds) + b"".join(calls)
    sequence += _TRAILER.pack(len(sequence), _MARKER)
    offset = image.selftest - HEADER_BYTES
    content = image.content[:offset] + sequence + image.content[offset:]
    return replace(image, content=content, selftest=image.selftest + len(sequence))


def fit_sequence(image: Image, slot_bytes: int) -> Image:
    """Shorten an unsigned image's stored test sequence so that the image fits `slot_bytes`."""
    excess = HEADER_BYTES + len(image.content) - slot_bytes
    selftest = image.selftest - HEADER_BYTES
    if excess <= 0 or not image.content.endswith(_MARKER, 0, selftest):
        return image
    end = selftest - _TRAILER.size
    size, _ = _TRAILER.unpack_from(image.content, end)
    start = end - size
    bounds = struct.unpack_from(f"<{image.outputs}f", image.content, start)
    call_bytes = sum(tensor.spec.nbytes for tensor in decode_tensors(image))
    # The calls follow the bounds, of 4 bytes each. Keep those that end `excess` bytes before `end`.
    offsets = range(start + 4 * len(bounds), end - excess - call_bytes + 1, call_bytes)
    calls = [image.content[offset : offset + call_bytes] for offset in offsets]
    content = image.content[:start] + image.content[selftest:]
    bare = replace(image, content=content, selftest=HEADER_BYTES + start)
    return with_sequence(bare, bounds, calls) if calls else bare
