"""Gives the decoder of boxes that a module has recorded."""

from __future__ import annotations

from tinymlaas.contract.errors import UsageError
from tinymlaas.evaluate.box_decoder import BoxDecoder
from tinymlaas.module.archive import Archive
from tinymlaas.module.record import read_record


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
            f"the module {archive.manifest.name} gives no boxes: a note of its build says why, and "
            "may ask for --box-layout; if there is none, compile its model with --meaning boxes, "
            "or --meaning heatmap for a grid"
        )
    return decoder
