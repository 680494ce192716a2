"""Readers for STFT and DFT. Both become a FOURIER operator, which is computed with an FFT.

Its option ``points`` is the length of the transform. ``taken`` is the number of samples that are
read from each frame; the remaining points are zeros.

`get_operand(name, order, None)` returns a value as float32.
"""

from __future__ import annotations

from math import prod

import numpy as np

from tinymlaas.models.graph.from_onnx.values import Refusal, Values, identity_order, permute
from tinymlaas.models.onnx.node_fields import Node, attributes, input_at

# From this opset on, the axis of a DFT is an input and no longer an attribute.
_AXIS_INPUT_OPSET = 20


def stft(values: Values, node: Node) -> None:
    """Read STFT of a signal of shape (batch, length, 1 if real or 2 if complex)."""
    values.has_spectrum = True
    shape = values.shape(node.input[0])
    output_shape = values.shape(node.output[0])
    window = values.require_constant(node.input[2], "window") if input_at(node, 2) else None
    if window is None and not input_at(node, 3):
        raise Refusal("it needs a window or a frame length")
    points = _required_int(values, node.input[3], "frame length") if window is None else window.size
    step = _required_int(values, node.input[1], "step")
    # PyTorch exports a real signal without the last axis.
    rows, length, parts = shape if len(shape) == 3 else (*shape, 1)
    bins = points // 2 + 1 if attributes(node).get("onesided", 1) else points
    if step < 1 or output_shape != (rows, (length - points) // step + 1, bins, 2) or parts > 2:
        raise Refusal(f"input shape {shape} does not match output shape {output_shape}")
    spectrum = values.add(
        "FOURIER",
        values.get_operand(node.input[0], identity_order(len(shape)), None),
        shape=output_shape,
        affine=None,
        input_shape=(rows, length, parts),
        output_shape=output_shape,
        points=points,
        taken=points,
        step=step,
        window=None if window is None else window.astype(np.float32),
    )
    values.put(node.output[0], spectrum)


def dft(values: Values, node: Node) -> None:
    """Read a forward DFT along one axis. The input's last axis is 1 if real and 2 if complex."""
    values.has_spectrum = True
    shape = values.shape(node.input[0])
    output_shape = values.shape(node.output[0])
    attrs = attributes(node)
    last = len(shape) - 1
    if attrs.get("inverse"):
        raise Refusal("the inverse transform is not supported")
    axis = attrs.get("axis", 1)
    if values.rewriter.opset >= _AXIS_INPUT_OPSET:
        axis = _required_int(values, node.input[2], "axis") if input_at(node, 2) else -2
    axis %= len(shape)
    points = _required_int(values, node.input[1], "length") if input_at(node, 1) else shape[axis]
    bins = points // 2 + 1 if attrs.get("onesided") else points
    expected = (*shape[:axis], bins, *shape[axis + 1 : last], 2)
    if axis == last or shape[last] > 2 or output_shape != expected:
        raise Refusal(f"input shape {shape} does not match output shape {output_shape}")
    order = (*(other_axis for other_axis in range(last) if other_axis != axis), axis, last)
    rows = prod(shape[:last]) // shape[axis]
    spectrum = values.add(
        "FOURIER",
        values.get_operand(node.input[0], order, None),
        shape=permute(output_shape, order),
        affine=None,
        input_shape=(rows, shape[axis], shape[last]),
        output_shape=(rows, 1, bins, 2),
        points=points,
        taken=min(points, shape[axis]),
    )
    values.put(node.output[0], spectrum, order)


def _required_int(values: Values, name: str, operand: str) -> int:
    return int(values.require_constant(name, operand).item())
