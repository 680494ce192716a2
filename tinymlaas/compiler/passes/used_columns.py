"""Lets a convolution compute only the rows and columns that a slice after it keeps.

Streaming exports convolve a whole cache and keep the newest column. Causal networks pad both sides
and cut one off.

A convolution that then needs a copy of a part of its input must save a quarter of its work.
"""

from __future__ import annotations

from dataclasses import replace
from math import prod
from typing import NamedTuple

import numpy as np

from tinymlaas.compiler.layers import (
    Convolution,
    ConvS16Layer,
    DepthwiseS16Layer,
    Layer,
    LutLayer,
    MoveLayer,
    Region,
)
from tinymlaas.compiler.layers.float32 import ActivationF32Layer, ConvolutionF32
from tinymlaas.compiler.layers.steps import Program, Step, Value
from tinymlaas.compiler.passes.copies import find_source, is_copy, list_positions, make_selection
from tinymlaas.compiler.strides import Shape, contiguous, slice_layout
from tinymlaas.models.arrays import Array

_Convolution = Convolution | ConvS16Layer | DepthwiseS16Layer | ConvolutionF32
_Activation = LutLayer | ActivationF32Layer
_MAX_USED_SHARE = 0.75  # a smaller saving may not pay for a copy of the input


class _Span(NamedTuple):
    """The rows (or columns) of a convolution's output that are used, and the input they need.

    `before` and `after` are the padding on either side of `inputs`.
    """

    outputs: range
    inputs: range
    before: int
    after: int


def crop_convolutions(program: Program) -> Program:
    """Shrink each convolution to the output rows and columns that a later slice keeps."""
    readers = _find_only_readers(program)
    # Backwards, since a cropped convolution uses less of the one before it.
    for step in reversed(program.steps):
        if isinstance(step.layer, _Convolution) and len(step.inputs) == 1:
            followers = _list_followers(program, step, readers)
            if followers and (cropped := _crop(program, step, step.layer, followers)):
                program = cropped
                readers = _find_only_readers(program)
    return program


def _find_only_readers(program: Program) -> dict[int, Step]:
    """Map each tensor that only one step reads to that step, if the step has no other input."""
    once = program.read_once()
    unary = (step for step in program.steps if len(step.inputs) == 1)
    return {step.inputs[0]: step for step in unary if step.inputs[0] in once}


def _list_followers(program: Program, step: Step, readers: dict[int, Step]) -> list[Step]:
    """Return the run of copies and activations after `step`, up to its last slice."""
    followers: list[Step] = []
    length = 0
    while (reader := readers.get(step.outputs[0])) is not None:
        source = program.values[reader.inputs[0]]
        result = program.values[reader.outputs[0]]
        is_activation = isinstance(reader.layer, _Activation) and source.dtype is result.dtype
        if not (is_activation or is_copy(program, reader)) or result.nbytes > source.nbytes:
            break
        followers.append(reader)
        if result.nbytes < source.nbytes:
            length = len(followers)
        step = reader
    return followers[:length]


def _find_span(layer: _Convolution, axis: int, used: Array) -> _Span:
    """Return the input range and padding that a convolution needs for its `used` outputs.

    These are rows if `axis` is 0, and columns if it is 1.
    """
    outputs = range(used.min(), used.max() + 1)
    dilated_window = (layer.weights.shape[1 + axis] - 1) * layer.dilation[axis] + 1
    start = outputs.start * layer.stride[axis] - layer.padding[axis]
    stop = start + (len(outputs) - 1) * layer.stride[axis] + dilated_window
    inputs = range(max(start, 0), min(stop, layer.input_shape[1 + axis]))
    return _Span(outputs, inputs, inputs.start - start, stop - inputs.stop)


def _crop(
    program: Program, step: Step, layer: _Convolution, followers: list[Step]
) -> Program | None:
    """Return `program` with the convolution `step` shrunk to the pixels that `followers` keep.

    `followers` are the copies and activations after it. The result is None if that gains too
    little, or if the kept elements lack regular strides.
    """
    # Trace the kept elements back to their positions in the convolution's output.
    result = followers[-1].outputs[0]
    positions = list_positions(program.values[result])
    for follower in reversed(followers):
        if not isinstance(follower.layer, _Activation) and (
            origin := find_source(program, follower, positions)
        ):
            positions = origin[1]
    image, row, column, channel = np.unravel_index(positions, layer.output_shape)
    rows = _find_span(layer, 0, row)
    columns = _find_span(layer, 1, column)
    images, _, _, depth = layer.input_shape
    smaller = replace(
        layer,
        input_shape=(images, len(rows.inputs), len(columns.inputs), depth),
        output_shape=(images, len(rows.outputs), len(columns.outputs), layer.output_shape[3]),
        padding=(rows.before, columns.before, rows.after, columns.after),
    )
    share = prod(smaller.output_shape) / prod(layer.output_shape)
    cuts_input = smaller.input_shape != layer.input_shape
    if share == 1 or (cuts_input and share > _MAX_USED_SHARE) or 0 in smaller.input_shape:
        return None
    # One copy must pick the same elements from the smaller output.
    coordinates = (image, row - rows.outputs.start, column - columns.outputs.start, channel)
    computed = replace(program.values[step.outputs[0]], shape=smaller.output_shape)
    selection = make_selection(computed, np.ravel_multi_index(coordinates, smaller.output_shape))
    if selection is None:
        return None
    values = dict(program.values)
    added: list[Step] = []

    def add(like: Step, new: Layer, shape: Shape, of: int) -> None:
        """Append step `like` with layer `new`; its result has the name and type of tensor `of`."""
        number = max(values) + 1
        values[number] = Value(values[of].name, shape, values[of].dtype)
        inputs = added[-1].outputs if added else step.inputs
        added.append(replace(like, layer=new, inputs=inputs, outputs=(number,)))

    # The new steps are a slice of the input, the convolution, its activations, and that copy.
    if cuts_input:
        ranges = [range(images), rows.inputs, columns.inputs, range(depth)]
        counts, strides, start = slice_layout(layer.input_shape, ranges)
        region = Region(0, counts, strides, contiguous(counts), start)
        cut = MoveLayer(prod(counts), values[step.inputs[0]].dtype.itemsize, (region,))
        add(followers[-1], cut, counts, of=step.inputs[0])
    add(step, smaller, smaller.output_shape, of=step.outputs[0])
    for follower in followers:
        if isinstance(follower.layer, _Activation):
            activation = replace(follower.layer, size=prod(computed.shape))
            add(follower, activation, computed.shape, of=follower.outputs[0])
    added.append(replace(followers[-1], layer=selection, inputs=added[-1].outputs))
    steps = [other_step for other_step in program.steps if other_step not in followers]
    index = steps.index(step)
    return replace(program, values=values, steps=(*steps[:index], *added, *steps[index + 1 :]))
