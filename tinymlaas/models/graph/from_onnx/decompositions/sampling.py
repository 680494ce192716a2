"""Decompositions of operators that interpolate at given points: GridSample and DeformConv.

Along one axis, a point is interpolated from a few indices, its *taps*. Its *neighbours* are the
pixels at all combinations of its taps, and a neighbour's weight is the product of its taps'.
"""

from __future__ import annotations

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.models.graph import FLOAT
from tinymlaas.models.graph.from_onnx.decompositions.graph_pieces import (
    add_float,
    add_ints,
    reshape,
    split,
)
from tinymlaas.models.onnx.graph_walk import Rewriter
from tinymlaas.models.onnx.node_fields import Node, attributes, input_at
from tinymlaas.models.reference import OnnxReference

_CUBIC = -0.75  # the coefficient of cubic convolution in ONNX's GridSample


def grid_sample(node: Node, rewriter: Rewriter) -> None:
    """Rewrite GridSample as a weighted sum of each point's neighbours.

    A grid that is computed at run time is not for TFLite: its positions cannot be quantised.
    """
    if (grid := rewriter.constant(node.input[1])) is not None:
        pixel_indices, weights = _constant_neighbours(node, rewriter, grid)
    elif rewriter.for_tflite:
        return
    else:
        pixel_indices, weights = _computed_neighbours(node, rewriter)
    batch, channels = rewriter.shape(node.input[0])[:2]
    # Make each pixel a row of channels, gather the rows of the neighbours, and sum them by weight.
    channels_last = rewriter.add_op(
        "Transpose", reshape(rewriter, node.input[0], [batch, channels, -1]), perm=[0, 2, 1]
    )
    neighbours = rewriter.add_op(
        "Gather", reshape(rewriter, channels_last, [-1, channels]), pixel_indices
    )
    terms = rewriter.add_op("Mul", neighbours, weights)
    sums = reshape(
        rewriter, rewriter.add_op("ReduceSum", terms, add_ints(rewriter, 1)), [batch, -1, channels]
    )
    shape = add_ints(rewriter, batch, channels, *rewriter.shape(node.input[1])[1:-1])
    rewriter.add_op(
        "Reshape", rewriter.add_op("Transpose", sums, perm=[0, 2, 1]), shape, outputs=node.output
    )


def _constant_neighbours(node: Node, rewriter: Rewriter, grid: Array) -> tuple[str, str]:
    """Add constants with the pixels that GridSample reads for a fixed `grid`, and their weights.

    Returns their names. The shapes are [point, neighbour] and [point, neighbour, 1].
    """
    batch, _, *sizes = rewriter.shape(node.input[0])
    points = grid.reshape(-1, len(sizes))
    pixel_indices = np.repeat(np.arange(batch), len(points) // batch)[:, None]
    weights: Array = np.ones(pixel_indices.shape, FLOAT)
    # Build the flat indices axis by axis. The grid lists a point's coordinates in reverse: x, y.
    for size, coordinates in zip(sizes, points.T[::-1], strict=True):
        taps, tap_weights = _grid_sample_taps(node, rewriter, size, coordinates)
        pixel_indices = (pixel_indices[:, :, None] * size + taps[:, None]).reshape(len(points), -1)
        weights = (weights[:, :, None] * tap_weights[:, None]).reshape(len(points), -1)
    return rewriter.const(pixel_indices), rewriter.const(weights[:, :, None])


def _computed_neighbours(node: Node, rewriter: Rewriter) -> tuple[str, str]:
    """Add nodes that find the pixels that GridSample reads for a computed grid, and their weights.

    Returns their names. The shapes are [point, neighbour] and [point, neighbour, 1].
    """
    (batch, _, *sizes) = rewriter.shape(node.input[0])
    op = rewriter.add_op
    points = reshape(rewriter, node.input[1], [-1, 1, len(sizes)])
    count = rewriter.shape(points)[0]
    pixel_indices = rewriter.const(
        np.repeat(np.arange(batch, dtype=np.int32), count // batch)[:, None, None]
    )
    weights = ""
    for size, coordinates in zip(
        sizes, split(rewriter, points, [1] * len(sizes), 2)[::-1], strict=True
    ):
        taps, tap_weights = _computed_taps(node, rewriter, size, coordinates)
        pixel_indices = op(
            "Add", op("Mul", pixel_indices, rewriter.const(np.array(size, np.int32))), taps
        )
        pixel_indices = reshape(rewriter, pixel_indices, [count, -1, 1])
        weights = reshape(
            rewriter, op("Mul", weights, tap_weights) if weights else tap_weights, [count, -1, 1]
        )
    return reshape(rewriter, pixel_indices, [count, -1]), weights


def _computed_taps(node: Node, rewriter: Rewriter, size: int, coordinates: str) -> tuple[str, str]:
    """Add nodes for the int32 indices and the weights with which GridSample interpolates one axis.

    `coordinates` names the grid's values on an axis of length `size`. Both results have the shape
    [point, 1, neighbour].
    """
    attrs = attributes(node)

    def op(name: str, *operands: str | float) -> str:
        return rewriter.add_op(
            name, *(x if isinstance(x, str) else add_float(rewriter, x) for x in operands)
        )

    aligned = attrs.get("align_corners", 0)
    mode = attrs.get("mode", "linear")
    # Convert the grid's coordinates, which run from -1 to 1, to positions in pixels.
    if aligned:
        x = op("Mul", op("Add", coordinates, 1), (size - 1) / 2)
    else:
        x = op("Mul", op("Sub", op("Mul", op("Add", coordinates, 1), size), 1), 0.5)
    if mode == "nearest":
        taps = op("Round", x)
        weights = rewriter.const(np.ones(rewriter.shape(x), FLOAT))
    else:
        cubic = mode.endswith("cubic")
        offsets = np.array([-1, 0, 1, 2] if cubic else [0, 1], FLOAT)
        taps = op("Add", op("Floor", x), rewriter.const(offsets))
        distance = op("Abs", op("Sub", x, taps))
        # Each tap has its own polynomial in its distance; these are the rows of coefficients.
        # They are those of Keys' cubic convolution, highest power first, for Horner's rule.
        near = [_CUBIC + 2, -_CUBIC - 3, 0, 1]
        outer = _CUBIC * np.array([1, -5, 8, -4])
        rows = np.array([outer, near, near, outer] if cubic else [[-1, 1]], FLOAT).T
        weights, *lower_terms = (rewriter.const(np.ascontiguousarray(row)) for row in rows)
        for coefficients in lower_terms:
            weights = op("Add", op("Mul", distance, weights), coefficients)
    padding = attrs.get("padding_mode", "zeros")
    if padding == "reflection" and size > 1:
        period = 2 * (size - aligned)
        # Take the index modulo the period, and mirror the second half of the period.
        wrapped = op("Sub", taps, op("Mul", op("Floor", op("Div", taps, period)), period))
        taps = op("Min", wrapped, op("Sub", period - 1 + aligned, wrapped))
    inside = op("Clip", taps, 0, size - 1)
    if padding == "zeros":
        weights = op("Where", op("Equal", inside, taps), weights, 0)
    return rewriter.cast(inside, np.int32), weights


def _grid_sample_taps(
    node: Node, rewriter: Rewriter, size: int, coordinates: Array
) -> tuple[Array, Array]:
    """Return the input indices and the weights with which GridSample interpolates one axis.

    `coordinates` holds the grid's values on an axis of length `size`. Both results have the shape
    (points, taps). They are measured by running the node in onnxruntime on a unit impulse at each
    index, which covers every interpolation and padding mode.
    """
    from onnx import TypeProto, helper, numpy_helper

    # Channel i of this image is 1 in column i, and 0 elsewhere. All points lie in its middle row.
    inputs = {
        node.input[0]: np.repeat(np.eye(size, dtype=FLOAT)[None, :, None], 3, axis=2),
        node.input[1]: np.stack([coordinates, 0 * coordinates], axis=1)[None, None].astype(FLOAT),
    }
    result = helper.make_value_info(node.output[0], TypeProto())
    tensors = [numpy_helper.from_array(value, name) for name, value in inputs.items()]
    graph = helper.make_graph([node], "taps", [], [result], tensors)
    model = helper.make_model(
        graph, opset_imports=rewriter.opsets, ir_version=rewriter.model.ir_version
    )
    weights = OnnxReference(model.SerializeToString()).run([])[0][0, :, 0].T
    count = max(np.count_nonzero(weights, axis=1).max(), 1)
    taps = np.argsort(-np.abs(weights), axis=1, kind="stable")[:, :count]
    return taps, np.take_along_axis(weights, taps, axis=1)


def deform_conv(node: Node, rewriter: Rewriter) -> None:
    """Rewrite DeformConv with constant offsets as a GridSample and a pointwise convolution."""
    x = node.input[0]
    kernel = node.input[1]
    attrs = attributes(node)
    if (offsets := rewriter.constant(node.input[2])) is None:
        return
    (batch, channels, *sizes) = rewriter.shape(x)
    (count, _, *extent) = rewriter.shape(kernel)
    rank = len(sizes)
    groups = batch * attrs.get("offset_group", 1)
    shape = offsets.shape[2:]
    strides, dilations = (attrs.get(key, [1] * rank) for key in ("strides", "dilations"))
    taps, starts = (np.indices(dims).reshape(rank, -1).T for dims in (extent, shape))
    # The position that an ordinary convolution reads, as [tap, output position, axis].
    undeformed = (
        (taps * dilations)[:, None] + starts * strides - attrs.get("pads", [0] * rank)[:rank]
    )
    points = undeformed + offsets.reshape(groups, len(taps), rank, -1).swapaxes(2, 3)
    # GridSample takes coordinates from -1 to 1, with the last axis first.
    grid = rewriter.const(((2 * points + 1) / sizes - 1)[..., ::-1].astype(FLOAT))
    samples = rewriter.add_op("GridSample", reshape(rewriter, x, [groups, -1, *sizes]), grid)
    # Input 4 is the optional mask, which weights each sample. Input 3 is the bias.
    if input_at(node, 4):
        samples = rewriter.add_op(
            "Mul", samples, reshape(rewriter, node.input[4], [groups, 1, len(taps), -1])
        )
    columns = reshape(rewriter, samples, [batch, channels * len(taps), *shape])
    flat = reshape(rewriter, kernel, [count, -1, *[1] * rank])
    bias = filter(None, node.input[3:4])
    rewriter.add_op("Conv", columns, flat, *bias, outputs=node.output, group=attrs.get("group", 1))
