"""Fuses the operators of a `Graph`.

Every operator costs cycles and, once it is quantised, rounds its result. So a graph with fewer
operators is both faster and more accurate.

Each rule gets the graph built so far and the next operator. It returns the tensor that replaces the
operator's output, or None to keep the operator.
"""

from __future__ import annotations

from math import prod

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.models.graph import FLOAT, Graph, Operator, Tensor, constant
from tinymlaas.models.graph.operators import ACTIVATION, FUSED, OPERATORS, SAME, VALID, WEIGHTED
from tinymlaas.models.graph.substitutes import is_quantised

_DILATIONS = ("dilation_h_factor", "dilation_w_factor")
_FUSING = [name for name, op_traits in OPERATORS.items() if op_traits.fuses]


def fuse_operators(graph: Graph) -> Graph:
    """Return an equivalent graph with fewer operators."""
    rules = (_fuse_dilated, _fuse_hard_swish, _fold_into_weights, _fuse_activation, _fold_transpose)
    for rule in rules:
        graph = graph.apply_rule(merge_reshapes).apply_rule(rule)
    return graph.apply_rule(merge_reshapes)


def merge_reshapes(graph: Graph, operator: Operator) -> Tensor | None:
    """Merge consecutive reshapes, and remove a reshape that changes nothing. This is a `Rule`."""
    if operator.name != "RESHAPE":
        return None
    x = operator.inputs[0]
    before = graph.find_producer(x, "RESHAPE")
    return graph.reshape(before.inputs[0] if before else x, operator.outputs[0].shape)


def _fusable_producer(graph: Graph, x: Tensor, *names: str) -> Operator | None:
    """Return the producer of `x`, looking through reshapes, if the reader of `x` can fuse with it.

    The producer must be one of `names` and have no fused activation yet. Its result must be float
    or quantised, and neither it nor any reshape of it on the way may have a second reader.
    """
    while graph.has_single_reader(x) and (reshape := graph.find_producer(x, "RESHAPE")):
        x = reshape.inputs[0]
    real = x.dtype == FLOAT or x.affine is not None
    producer = graph.find_producer(x, *names) if graph.has_single_reader(x) and real else None
    return None if producer is None or producer.options.get(FUSED) else producer


def _copy_with_activation(
    graph: Graph, operator: Operator, inputs: list[Tensor], activation: int
) -> Tensor:
    """Add a copy of `operator` that reads `inputs` and has the fused `activation`."""
    graph.origin = operator.origin
    return graph.add_copy(operator, inputs, operator.outputs[0].shape, **{FUSED: activation})


def _fuse_activation(graph: Graph, operator: Operator) -> Tensor | None:
    """Fuse a RELU, RELU6 or RELU_N1_TO_1 into the operator that produces its input."""
    if operator.name not in ACTIVATION or operator.inputs[0].affine != operator.outputs[0].affine:
        return None
    before = _fusable_producer(graph, operator.inputs[0], *_FUSING)
    if before is None:
        return None
    result = _copy_with_activation(graph, before, before.inputs, ACTIVATION[operator.name])
    return graph.reshape(result, operator.outputs[0].shape)


def _fuse_dilated(graph: Graph, operator: Operator) -> Tensor | None:
    """Replace SPACE_TO_BATCH_ND, a convolution and BATCH_TO_SPACE_ND by a dilated convolution.

    TensorFlow exports dilated convolutions as this pattern.
    """
    if operator.name != "BATCH_TO_SPACE_ND":
        return None
    conv = _fusable_producer(graph, operator.inputs[0], "CONV_2D", "DEPTHWISE_CONV_2D")
    to_batch = _fusable_producer(graph, conv.inputs[0], "SPACE_TO_BATCH_ND") if conv else None
    if conv is None or to_batch is None:
        return None
    block, pads, block_after, crops = (x.data for x in (*to_batch.inputs[1:], *operator.inputs[1:]))
    if (
        block is None
        or pads is None
        or block_after is None
        or crops is None
        or (block != block_after).any()
    ):
        return None
    x = to_batch.inputs[0]
    result = operator.outputs[0]
    # A 1-D signal is convolved as an image of height 1. For a 2-D one, this is empty.
    unit_height = (1,) * (2 - len(block))
    plain = {"padding": VALID, "stride_h": 1, "stride_w": 1} | dict.fromkeys(_DILATIONS, 1)
    (batch, *sizes) = to_batch.outputs[0].shape
    # The net padding, as (before, after) for each axis of NHWC.
    padding = np.zeros((4, 2), int)
    padding[3 - len(block) : 3] = pads - crops
    # The convolution must have the `plain` options, and read the result of `to_batch` as it is.
    expected = (batch, *unit_height, *sizes)
    if (
        conv.options | plain != conv.options
        or conv.inputs[0].shape != expected
        or padding.min() < 0
    ):
        return None
    image = graph.reshape(x, (x.shape[0], *unit_height, *x.shape[1:]))
    shape = (x.shape[0], *unit_height, *result.shape[1:])
    options = conv.options | dict(zip(_DILATIONS, (*unit_height, *block.tolist()), strict=True))
    # Padding that keeps the size and is centred is TFLite's SAME.
    if shape[1:3] == image.shape[1:3] and (padding[:, 0] == padding.sum(axis=1) // 2).all():
        options["padding"] = SAME
    else:
        image = graph.pad(image, padding.tolist())
    dilated = graph.add(conv.name, image, *conv.inputs[1:], shape=shape, **options)
    return graph.reshape(dilated, result.shape)


def _match_scale_offset(operator: Operator) -> tuple[Tensor, Array, Array] | None:
    """Return (x, factor, offset) if `operator` computes x × factor + offset, else None.

    That is an unquantised ADD, SUB or MUL with a constant, in which x itself is not broadcast.
    """
    if operator.name not in ("ADD", "SUB", "MUL") or is_quantised(operator):
        return None
    (x, other) = operator.inputs
    unity = np.ones((), FLOAT)
    zero = np.zeros((), FLOAT)
    if swapped := x.data is not None:
        x, other = other, x
    if other.data is None or x.shape != operator.outputs[0].shape:
        return None
    if operator.name == "MUL":
        return x, other.data, zero
    if operator.name == "ADD":
        return x, unity, other.data
    return (x, -unity, other.data) if swapped else (x, unity, -other.data)


def _per_channel_values(value: Array, x: Tensor, channels: int) -> Array | None:
    """Return `value` as one number for each channel, or None if it varies within a channel.

    `value` is broadcast to the shape of `x`, which is then read as rows of `channels` elements.
    """
    rows = np.broadcast_to(value, x.shape).reshape(-1, channels)
    return rows[0] if (rows == rows[0]).all() else None


def _fold_into_weights(graph: Graph, operator: Operator) -> Tensor | None:
    """Fold a per-channel factor or offset into the weights and bias of the preceding layer.

    This covers bias additions and batch normalisation. Multiplying by 1 or adding 0 is removed.
    """
    if (linear := _match_scale_offset(operator)) is None:
        return None
    x = linear[0]
    activation = operator.options.get(FUSED, 0)
    if not activation and (linear[1] == 1).all() and not linear[2].any():
        return x
    return _scale_producer(graph, *linear, activation)


def fold_across_transpose(graph: Graph, operator: Operator) -> Tensor | None:
    """Fold a factor or offset for each channel into a layer from which a TRANSPOSE separates it.

    That is a batch normalisation between reshapes that merge the channels with another axis. This
    is a `Rule`.
    """
    if (linear := _match_scale_offset(operator)) is None:
        return None
    x = linear[0]
    transpose = _fusable_producer(graph, x, "TRANSPOSE")
    if transpose is None or (order := transpose.inputs[1].data) is None:
        return None
    shape = transpose.outputs[0].shape
    axes = (order % len(shape)).tolist()
    factor, offset = (
        np.broadcast_to(value, x.shape).reshape(shape).transpose(np.argsort(axes))
        for value in linear[1:]
    )
    activation = operator.options.get(FUSED, 0)
    scaled = _scale_producer(graph, transpose.inputs[0], factor, offset, activation)
    if scaled is None:
        return None
    graph.origin = transpose.origin
    return graph.reshape(graph.transpose(scaled, axes), x.shape)


def _scale_producer(
    graph: Graph, x: Tensor, factors: Array, offsets: Array, activation: int
) -> Tensor | None:
    """Return x × `factors` + `offsets` from a copy of the layer that computes `x`, or None."""
    if (before := _fusable_producer(graph, x, *WEIGHTED)) is None:
        return None
    layout = WEIGHTED[before.name]
    channels = before.outputs[0].shape[-1]
    factor, offset = (_per_channel_values(value, x, channels) for value in (factors, offsets))
    weights = before.inputs[1].data
    bias = (
        before.inputs[layout.bias].data if layout.bias < len(before.inputs) else np.zeros(channels)
    )
    if factor is None or offset is None or weights is None or bias is None:
        return None
    channel_shape = [-1 if axis == layout.axis else 1 for axis in range(weights.ndim)]
    inputs = [*before.inputs[: layout.bias], constant(bias * factor + offset)]
    if (factor != 1).any():
        inputs[1] = constant(weights * factor.reshape(channel_shape))
    return graph.reshape(_copy_with_activation(graph, before, inputs, activation), x.shape)


def _match_scalar_operation(graph: Graph, x: Tensor, name: str, value: float) -> Tensor | None:
    """Return y if `x` is the result of the operator `name` on y and the constant `value`."""
    producer = graph.find_producer(x, name)
    if producer is not None and not producer.options.get(FUSED):
        for operand, other in (producer.inputs, producer.inputs[::-1]):
            if other.data is not None and np.allclose(other.data, value):
                return operand
    return None


def _fuse_hard_swish(graph: Graph, operator: Operator) -> Tensor | None:
    """Replace x × (relu6(x + 3) × 1/6), which exporters write for HardSwish, by HARD_SWISH."""
    if operator.name != "MUL" or operator.options.get(FUSED) or is_quantised(operator):
        return None
    for x, gate in (operator.inputs, operator.inputs[::-1]):
        limited = _match_scalar_operation(graph, gate, "MUL", 1 / 6)
        relu6 = graph.find_producer(limited, "RELU6") if limited else None
        shifted = _match_scalar_operation(graph, relu6.inputs[0], "ADD", 3) if relu6 else None
        if shifted is x and x.shape == operator.outputs[0].shape:
            return graph.add("HARD_SWISH", x)
    return None


def _fold_transpose(graph: Graph, operator: Operator) -> Tensor | None:
    """Remove a TRANSPOSE before a FULLY_CONNECTED by permuting the columns of the weights.

    This is possible if the transpose permutes every input row in the same way, as it does when an
    NHWC image is flattened in ONNX's NCHW order.
    """
    if operator.name != "FULLY_CONNECTED":
        return None
    x = operator.inputs[0]
    weights = operator.inputs[1].data
    transpose = _fusable_producer(graph, x, "TRANSPOSE")
    if transpose is None or weights is None or (order := transpose.inputs[1].data) is None:
        return None
    size = prod(x.shape)
    depth = weights.shape[1]
    # Transpose the elements' own indices, to see from which column of its row each one comes.
    source_indices = np.arange(size).reshape(transpose.inputs[0].shape).transpose(order)
    source_columns = source_indices.reshape(-1, depth) - np.arange(0, size, depth)[:, None]
    if (source_columns != source_columns[0]).any() or source_columns.max() >= depth:
        return None
    shuffled = constant(weights[:, np.argsort(source_columns[0])], weights.dtype)
    shuffled.affine = operator.inputs[1].affine
    inputs = [graph.reshape(transpose.inputs[0], x.shape), shuffled]
    return _copy_with_activation(
        graph, operator, inputs + operator.inputs[2:], operator.options.get(FUSED, 0)
    )
