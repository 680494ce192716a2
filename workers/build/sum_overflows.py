"""Sandbox jobs that find the layers of a model file whose 32-bit sums can overflow."""

from __future__ import annotations

from dataclasses import replace

from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import Rejection
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.static_shapes import Shapes
from tinymlaas.models.summary import InspectedModel, inspect


def name_overflowing_layers(model: bytes, format: ModelFormat) -> str:
    """Name the layers that can overflow with the file's own integers; "" if there are none."""
    from tinymlaas.graph import from_tflite
    from tinymlaas.graph.accumulators import find_overflows

    try:
        if format is ModelFormat.TFLITE:
            graph = from_tflite.read(model)
        else:
            from tinymlaas.graph.from_onnx.reading import OnnxModel

            graph = OnnxModel(model, refused=()).read(bound_sums=False)
    except Rejection:  # the compilers say why
        return ""
    if not (found := find_overflows(graph)):
        return ""
    return f"{found[0]}" + (f", and {len(found) - 1:,} more" if found[1:] else "")


def inspect_tflite(data: bytes, name: str, shapes: Shapes, signature: str | None) -> InspectedModel:
    """Inspect a TFLite file, and warn if its sums can overflow, since modules keep TFLM's bits."""
    found = inspect(data, name, shapes, signature)
    if found.summary.quantised and (layers := name_overflowing_layers(found.model, found.format)):
        return replace(found, notes=(*found.notes, Code.SUMS_OVERFLOW(layers=layers)))
    return found
