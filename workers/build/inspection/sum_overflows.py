"""Sandbox jobs that find the layers of a model file whose 32-bit arithmetic can overflow."""

from __future__ import annotations

from dataclasses import replace
from functools import partial

from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import Rejection
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.tensors import DType
from tinymlaas.models.static_shapes import Shapes
from tinymlaas.models.summary import InspectedModel, inspect

# A dynamic-range layer quantises its float input in each call. One of its products is at most 255²,
# so with no more weights than this its 32-bit sums cannot overflow.
_MAX_SAFE_WEIGHTS = 2**31 // 255**2


def name_overflowing_layers(model: bytes, format: ModelFormat, *, dynamic: bool = False) -> str:
    """Name the layers that can overflow with the file's own integers; "" if there are none.

    With `dynamic`, the dynamic-range layers are checked instead of the integer ones.
    """
    from tinymlaas.models.graph import from_tflite
    from tinymlaas.models.graph.accumulators import find_dynamic_overflows, find_overflows

    try:
        if format is ModelFormat.TFLITE:
            graph = from_tflite.read(model)
        else:
            from tinymlaas.models.graph.from_onnx.reading import OnnxModel

            graph = OnnxModel(model, refused=()).read(bound_sums=False)
    except Rejection:  # the compilers say why
        return ""
    overflows = find_dynamic_overflows(graph) if dynamic else find_overflows(graph)
    if not overflows:
        return ""
    return f"{overflows[0]}" + (f", and {len(overflows) - 1:,} more" if overflows[1:] else "")


def inspect_with_sums(
    data: bytes, name: str, shapes: Shapes, signature: str | None
) -> InspectedModel:
    """Inspect a model, and warn of sums that overflow in a module as in the model's interpreter."""
    inspection = inspect(data, name, shapes, signature)
    notes = list(inspection.notes)
    name_layers = partial(name_overflowing_layers, inspection.model, inspection.format)
    is_tflite = inspection.format is ModelFormat.TFLITE
    if is_tflite and inspection.summary.quantised and (layers := name_layers()):
        notes.append(Code.SUMS_OVERFLOW(layers=layers))
    if _may_have_long_dynamic_sums(inspection) and (layers := name_layers(dynamic=True)):
        notes.append(Code.DYNAMIC_SUMS_OVERFLOW(layers=layers))
    return replace(inspection, notes=(*notes, *_warn_of_divisions(inspection)))


def _warn_of_divisions(inspection: InspectedModel) -> list[str]:
    """Return a note on the first faulty division, which may also be inside an IF or a WHILE."""
    if not any(use.name in ("DIV", "IF", "WHILE") for use in inspection.summary.operators):
        return []
    from tinymlaas.models.graph import from_tflite
    from tinymlaas.models.graph.divisions import find_faulty_divisions

    try:
        faulty = find_faulty_divisions(from_tflite.read(inspection.model))
    except Rejection:  # the compilers say why
        return []
    return [Code.DIVISION_FAULT(layer=str(division)) for division in faulty[:1]]


def _may_have_long_dynamic_sums(inspection: InspectedModel) -> bool:
    """Return whether a dynamic-range layer could overflow, judging cheaply by the file's size."""
    # A file has at least one byte for each weight.
    if len(inspection.model) <= _MAX_SAFE_WEIGHTS:
        return False
    if inspection.format is ModelFormat.TFLITE:
        return any(use.dtype is DType.FLOAT32 for use in inspection.summary.operators)
    return any(use.name == "DynamicQuantizeLinear" for use in inspection.summary.operators)
