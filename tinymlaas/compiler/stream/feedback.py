"""Sets a model's state for the next call: from its outputs, or to what it was at first."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import numpy as np

from tinymlaas.compiler.layers import Layer, LutLayer, ReshapeLayer
from tinymlaas.compiler.layers.steps import Program, Step
from tinymlaas.contract.stream import Stream
from tinymlaas.contract.tensors import TensorSpec


def fed_back(program: Program, stream: Stream) -> Program:
    """Return `program` with a last step for each state. Its inputs and outputs are still listed."""
    values, steps = dict(program.values), list(program.steps)
    for given, computed in stream.state:
        spec, number = stream.inputs[given], program.inputs[given]
        zero = spec.quantization.zero_point if spec.quantization else 0
        values[number] = replace(values[number], initial=np.full(spec.size, zero, spec.dtype.value))
        layer = _copy(stream.outputs[computed], spec)
        steps.append(Step(layer, (program.outputs[computed],), (number,), "state"))
    return replace(program, values=values, steps=tuple(steps))


def restarted(program: Program, variables: Sequence[int]) -> Program:
    """Return `program` with a first step for each of `variables`, which sets it back."""
    values, steps = dict(program.values), []
    for constant, number in enumerate(variables, max(values) + 1):
        value = values[number]
        values[constant] = replace(value, data=value.initial, initial=None, source=None)
        steps.append(Step(ReshapeLayer(value.nbytes), (constant,), (number,), "state"))
    return replace(program, values=values, steps=(*steps, *program.steps))


def _copy(source: TensorSpec, target: TensorSpec) -> Layer:
    """Return a copy that rescales: converters give each end of an int8 state its own scale."""
    old, new = source.quantization, target.quantization
    if old is None or new is None or old == new:
        return ReshapeLayer(target.nbytes)
    steps = (np.arange(-128, 128) - old.zero_point) * old.scale / new.scale
    return LutLayer(target.size, (steps.round() + new.zero_point).clip(-128, 127).astype(np.int8))
