"""Prepares the part of an export's self-test that checks a detector's ``NAME_boxes``.

That C function, the decoder, turns an object detector's output tensors into bounding boxes and
drops duplicates. The self-test gives it made-up outputs, and expects the boxes that Python finds.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple

import numpy as np

from tinymlaas.contract.models.box_layout import DetectedBox
from tinymlaas.evaluate.box_decoder import BoxLimits
from tinymlaas.evaluate.box_scenes import make_scene
from tinymlaas.module.archive import Archive
from tinymlaas.module.boxes import find_decoder

_OBJECTS = 3  # objects in the made-up scene
_ROOM = 8  # the most boxes that the decoder may return in the test


class SparseOutput(NamedTuple):
    """The output with this `number`, whose elements are `zero` but for the `values` at `places`."""

    number: int
    zero: int
    places: list[int]
    values: list[float]


@dataclass(frozen=True)
class BoxSelfTest:
    """Made-up `outputs` with duplicates, and the `boxes` that Python finds within the `limits`."""

    outputs: tuple[SparseOutput, ...]
    limits: BoxLimits
    boxes: tuple[DetectedBox, ...]


def build_box_test(archive: Archive) -> BoxSelfTest | None:
    """Return the self-test of a module's decoder, or None if it has none."""
    if (decoder := find_decoder(archive)) is None:
        return None
    scene = make_scene(decoder.layout, decoder.specs, seed=0, objects=_OBJECTS)
    outputs = []
    for number in decoder.layout.outputs:
        quantization = decoder.specs[number].quantization
        zero = quantization.zero_point if quantization else 0
        elements = scene[number].ravel()
        places = np.union1d(np.flatnonzero(elements != zero), [0])  # C has no empty arrays
        outputs.append(SparseOutput(number, zero, places.tolist(), elements[places].tolist()))
    limits = BoxLimits(max_boxes=_ROOM)
    return BoxSelfTest(tuple(outputs), limits, decoder.decode(scene, limits))
