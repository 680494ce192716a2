"""Defines the part of an export's self-test that checks a detector's ``NAME_boxes``.

That C function, the decoder, turns an object detector's output tensors into bounding boxes and
drops duplicates. The self-test gives it made-up outputs, and expects the boxes that Python finds.
The build stores both in the module, since a scheduler, which also makes exports, has no NumPy.
"""

from __future__ import annotations

from tinymlaas.contract import strict_json
from tinymlaas.contract.base import Model
from tinymlaas.contract.models.box_layout import DetectedBox
from tinymlaas.module.archive import Archive

BOX_TEST_PATH = "verify/boxes.json"


class SparseOutput(Model):
    """The output with this `number`, whose elements are `zero` but for the `values` at `places`."""

    number: int
    zero: int
    places: tuple[int, ...]
    values: tuple[int | float, ...]


class BoxSelfTest(Model):
    """Made-up `outputs` with duplicates, the decoder's arguments, and the `boxes` to expect."""

    outputs: tuple[SparseOutput, ...]
    min_score: float
    max_iou: float
    room: int
    boxes: tuple[DetectedBox, ...]


def read_box_test(archive: Archive) -> BoxSelfTest | None:
    """Return the self-test of a module's decoder, or None if it has none.

    Raises:
        VerificationError: it is damaged.
    """
    if BOX_TEST_PATH not in archive.members:
        return None
    return strict_json.parse(archive.members[BOX_TEST_PATH], BoxSelfTest, BOX_TEST_PATH)
