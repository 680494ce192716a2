"""Gives the decoder of boxes that a module has recorded, and makes the self-test of its C."""

from __future__ import annotations

import numpy as np

from tinymlaas.contract.errors import UsageError
from tinymlaas.data.evaluate.box_decoder import BoxDecoder, BoxLimits
from tinymlaas.data.evaluate.box_scenes import find_filler, make_scene
from tinymlaas.module.archive import Archive
from tinymlaas.module.box_self_test import BOX_TEST_PATH, BoxSelfTest, SparseOutput
from tinymlaas.module.record import read_record

_TEST_OBJECTS = 3  # objects in the self-test's made-up scene
_TEST_LIMITS = BoxLimits(max_boxes=8)
# An empty candidate of a scene has equal logits, whose softmax is up to one half.
_RAW_TEST_LIMITS = BoxLimits(min_score=0.5625, max_boxes=8)


def find_decoder(archive: Archive) -> BoxDecoder | None:
    """Return Python's equal of the module's ``NAME_boxes``, or None if it has no such function."""
    record = read_record(archive)
    if record.box_layout is None:
        return None
    specs = [tensor.spec for tensor in archive.manifest.outputs]
    return BoxDecoder(record.box_layout, specs, record.classes)


def require_decoder(archive: Archive) -> BoxDecoder:
    """Return what `find_decoder` does. Raises UsageError if the module has no decoder."""
    if (decoder := find_decoder(archive)) is None:
        raise UsageError(
            f"the module {archive.manifest.name} gives no boxes. A note of its build says why, and "
            "may ask for --box-layout or --heads. Without such a note, compile its model with "
            "--meaning boxes (docs/models/cameras.md#the-layout)"
        )
    return decoder


def encode_box_test(decoder: BoxDecoder) -> dict[str, bytes]:
    """Return the archive's member with the self-test of the C function that equals `decoder`."""
    scene = make_scene(decoder.layout, decoder.specs, seed=0, objects=_TEST_OBJECTS)
    outputs = []
    for number in decoder.layout.outputs:
        zero = find_filler(decoder.layout, decoder.specs[number])
        elements = scene[number].ravel()
        indices = np.union1d(np.flatnonzero(elements != zero), [0])  # C has no empty arrays
        values = elements[indices].tolist()
        outputs.append(
            SparseOutput(number=number, zero=zero, places=indices.tolist(), values=values)
        )
    limits = _TEST_LIMITS if decoder.layout.heads is None else _RAW_TEST_LIMITS
    box_test = BoxSelfTest(
        outputs=tuple(outputs),
        min_score=limits.min_score,
        max_iou=limits.max_iou,
        room=limits.max_boxes,
        boxes=decoder.decode(scene, limits),
    )
    return {BOX_TEST_PATH: box_test.model_dump_json().encode()}
