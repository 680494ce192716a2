"""Prepends the feature extraction step (audio, sensor or camera) to a network's program."""

from __future__ import annotations

import numpy as np

from tinymlaas.compiler.layers.features import CameraLayer, FrontEndLayer, ScaleLayer
from tinymlaas.compiler.layers.steps import Program, Step, Value
from tinymlaas.contract.front_ends.features import AnyFrontEnd
from tinymlaas.contract.front_ends.image_front_end import FRAME_POINTER_BYTES, ImageFrontEnd
from tinymlaas.contract.front_ends.scale_front_end import ScaleFrontEnd
from tinymlaas.contract.tensors import DType


def prepend_feature_extraction(program: Program, front_end: AnyFrontEnd | None) -> Program:
    """Return `program` with a feature extraction step, so that its first input is raw
    sensor data.
    """
    if front_end is None:
        return program
    if isinstance(front_end, ImageFrontEnd):
        return _prepend_camera_step(program, front_end)
    if isinstance(front_end, ScaleFrontEnd):
        return _prepend_scaling(program, front_end)
    # The step reads the raw input, and writes the network's first input and its own state buffers.
    # Those start as zeros, and so are `uniform`: one repeated byte.
    layer = FrontEndLayer(front_end)
    spec = front_end.input
    raw_input_id = max(program.values) + 1
    new_values = [Value(spec.name, spec.shape, spec.dtype)]
    new_values += [
        Value(name, (size,), dtype, initial=np.zeros(size, dtype.value), uniform=True)
        for name, size, dtype in layer.state_buffers
    ]
    output_ids = (program.inputs[0], *range(raw_input_id + 1, raw_input_id + len(new_values)))
    step = Step(layer, (raw_input_id,), output_ids, f"features {front_end.features.kind}")
    return Program(
        {**program.values, **dict(enumerate(new_values, raw_input_id))},
        (step, *program.steps),
        (raw_input_id, *program.inputs[1:]),
        program.outputs,
    )


def _prepend_scaling(program: Program, front_end: ScaleFrontEnd) -> Program:
    """Prepend the step that scales readings into the network's first input."""
    spec = front_end.input
    readings = max(program.values) + 1
    takes_missing = program.values[program.inputs[0]].takes_missing
    value = Value(spec.name, spec.shape, spec.dtype, takes_missing=takes_missing)
    step = Step(ScaleLayer(front_end), (readings,), program.inputs[:1], "features scale")
    return Program(
        {**program.values, readings: value},
        (step, *program.steps),
        (readings, *program.inputs[1:]),
        program.outputs,
    )


def _prepend_camera_step(program: Program, front_end: ImageFrontEnd) -> Program:
    """Prepend the step that converts a camera frame into the network's first input.

    The frame and a pointer to an external one lie at the arena's end (`last`), so firmware with its
    own frame buffer can leave the frame out. The pointer persists but is no state (`resident`).
    """
    spec = front_end.input
    null = np.zeros(FRAME_POINTER_BYTES, np.uint8)
    pointer = max(program.values) + 1
    frame = max(program.values) + 2
    added = {
        pointer: Value("pointer", null.shape, DType.UINT8, initial=null, resident=True, last=True),
        frame: Value(spec.name, spec.shape, spec.dtype, last=True),
    }
    step = Step(CameraLayer(front_end), (frame, pointer), program.inputs[:1], "features image")
    return Program(
        {**program.values, **added},
        (step, *program.steps),
        (frame, *program.inputs[1:]),
        program.outputs,
    )
