"""Adds the steps that carry a model's state to the next call, or reset it to its initial value.

A `ReshapeLayer` keeps a tensor's bytes, so it serves as a plain copy here. An *updatable* module
can take retrained weights, so its steps must not depend on trained values such as scales.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import numpy as np

from tinymlaas.compiler.layers import Layer, LutLayer, MoveLayer, ReshapeLayer, ScatterLayer
from tinymlaas.compiler.layers.indexing import ScatterNdLayer
from tinymlaas.compiler.layers.steps import Program, Step
from tinymlaas.contract.front_ends.stream import Stream
from tinymlaas.contract.tensors import DType, TensorSpec


def append_state_feedback(program: Program, stream: Stream, *, updatable: bool = False) -> Program:
    """Append steps that copy each state output to its state input, for the next call.

    The state tensors are still listed among the program's inputs and outputs.
    """
    values = dict(program.values)
    steps = list(program.steps)
    for input_position, output_position in stream.state:
        spec = stream.inputs[input_position]
        state_id = program.inputs[input_position]
        zero_point = spec.quantization.zero_point if spec.quantization else 0
        # The state starts as real zeros. It is `uniform` if that is one repeated byte.
        initial = np.full(spec.size, zero_point, spec.dtype.value)
        has_byte_elements = spec.dtype.itemsize == 1
        values[state_id] = replace(
            values[state_id], initial=initial, uniform=has_byte_elements or not zero_point
        )
        # Scales that one training makes equal may differ after the next, unless data is only moved.
        may_differ = updatable and not _is_moved(program, program.outputs[output_position])
        layer = _state_copy_layer(stream.outputs[output_position], spec, may_differ=may_differ)
        steps.append(Step(layer, (program.outputs[output_position],), (state_id,), "state"))
    return replace(program, values=values, steps=tuple(steps))


def prepend_variable_resets(program: Program, variables: Sequence[int]) -> Program:
    """Prepend steps that reset each of the model's `variables` to its initial value."""
    values = dict(program.values)
    steps = []
    for initial_id, variable_id in enumerate(variables, max(values) + 1):
        value = values[variable_id]
        values[initial_id] = replace(value, data=value.initial, initial=None, source=None)
        steps.append(Step(ReshapeLayer(value.nbytes), (initial_id,), (variable_id,), "state"))
    return replace(program, values=values, steps=(*steps, *program.steps))


def _is_moved(program: Program, number: int) -> bool:
    """Return whether tensor `number` comes from an input or a copy, and not from arithmetic."""
    step = program.find_producer(number)
    if step and isinstance(step.layer, ReshapeLayer):
        return _is_moved(program, step.inputs[0])
    return step is None or isinstance(step.layer, MoveLayer | ScatterLayer | ScatterNdLayer)


def _state_copy_layer(source: TensorSpec, target: TensorSpec, *, may_differ: bool) -> Layer:
    """Return the layer that copies a state output to its input, rescaling if their
    scales differ.
    """
    # With `may_differ`, an int8 state gets a lookup table even if the scales are equal for now.
    old, new = source.quantization, target.quantization
    may_differ &= target.dtype is DType.INT8
    if old is None or new is None or (old == new and not may_differ):
        return ReshapeLayer(target.nbytes)
    rescaled = (np.arange(-128, 128) - old.zero_point) * old.scale / new.scale
    return LutLayer(
        target.size, (rescaled.round() + new.zero_point).clip(-128, 127).astype(np.int8)
    )
