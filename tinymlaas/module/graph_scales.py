"""Gives a module's inputs and outputs the scales that were found in an ONNX model's operators.

The device image needs these quantisation scales, so that a device can convert real numbers and
detect a change of scale. They are in the record and not in the manifest, because there they would
cause users' integer samples to be read as real numbers.
"""

from __future__ import annotations

from tinymlaas.contract.front_ends.features import differing_steps
from tinymlaas.contract.module.compiler import ArenaTensor
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.module.archive import Archive
from tinymlaas.module.record import read_record


def is_unscaled_integer(spec: TensorSpec) -> bool:
    """Return whether an input or output has a quantised type, but no scale."""
    return spec.quantization is None and spec.dtype in ("int8", "uint8", "int16")


def io_tensors_with_scales(archive: Archive) -> list[ArenaTensor]:
    """Return the inputs and then the outputs of a module, with all scales that are known."""
    scales = read_record(archive).scales
    tensors = [*archive.manifest.inputs, *archive.manifest.outputs]
    for index, tensor in enumerate(tensors):
        if is_unscaled_integer(tensor.spec):
            spec = tensor.spec.model_copy(update={"quantization": scales.get(tensor.spec.name)})
            tensors[index] = tensor.model_copy(update={"spec": spec})
    return tensors


def list_axis_steps(archive: Archive) -> tuple[float, ...]:
    """Return the real value of one integer step on each sensor axis, if an image needs them.

    An int16 input has the scale 1 if its axes' steps differ. So that a device can tell a real step
    of 1 from an older image that lacks them, that step is listed too.
    """
    inputs = io_tensors_with_scales(archive)[: len(archive.manifest.inputs)]
    scale = inputs[0].spec.quantization if inputs and inputs[0].spec.dtype == "int16" else None
    if scale is None or scale.scale != 1:
        return ()
    return differing_steps(archive.manifest.front_end) or (1.0,)
