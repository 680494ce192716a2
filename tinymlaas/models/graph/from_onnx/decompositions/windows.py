"""Decompositions of operators with sliding windows: convolutions, pools, LRN and Col2Im.

An array of `taps` gives, for one spatial axis, the input index that each tap reads at each output
position. Gathering by it makes the windows an axis of their own.
"""

from __future__ import annotations

from collections.abc import Sequence
from math import prod

import numpy as np

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.arrays import Array
from tinymlaas.models.graph.from_onnx.decompositions.graph_pieces import (
    add_float,
    add_ints,
    is_constant,
    per_channel_view,
    reduce,
    reshape,
    set_output,
)
from tinymlaas.models.graph.operators import MIN_NONZERO_WEIGHTS
from tinymlaas.models.onnx.graph_walk import Rewriter
from tinymlaas.models.onnx.node_fields import Node, attributes, count_used_outputs, input_at


def explicit_pool_pads(node: Node, rewriter: Rewriter) -> None:
    """Give a pooling node explicit pads in place of ``auto_pad`` and ``ceil_mode``.

    For SAME, TVM's importer rounds the number of windows down, or ignores dilations. The Indices
    output of MaxPool is rejected.
    """
    if count_used_outputs(node) > 1:
        raise UnsupportedModel("MaxPool: its second output (Indices) is not supported")
    x = node.input[0]
    attrs = attributes(node)
    scheme = attrs.pop("auto_pad", "NOTSET")
    ceiling = attrs.pop("ceil_mode", 0)
    if not (ceiling or scheme.startswith("SAME")):
        return
    sizes = np.array(rewriter.shape(x)[2:])
    counts = np.array(rewriter.infer_shape(node)[2:])
    window_spans = (np.array(attrs["kernel_shape"]) - 1) * attrs.get("dilations", 1) + 1
    total_pads = np.maximum((counts - 1) * attrs.get("strides", 1) + window_spans - sizes, 0)
    # `declared` is the padding that the node states for the end of each axis, and `after` the
    # padding that its last window needs there.
    before, declared = np.reshape(attrs.pop("pads", [0] * 2 * len(sizes)), (2, -1))
    if scheme.startswith("SAME"):
        before = (total_pads + (scheme == "SAME_LOWER")) // 2
        declared = total_pads
    after = np.maximum(total_pads - before, 0)
    if attrs.get("count_include_pad") and (after > declared).any():
        # A mean counts the declared padding, but not what its last window has beyond it.
        counted_pads = np.minimum(after, declared)
        x = rewriter.add_op("Pad", x, add_ints(rewriter, 0, 0, *before, 0, 0, *counted_pads))
        before = 0 * before
        after = after - counted_pads
        attrs["count_include_pad"] = 0
    pads = [*before.tolist(), *after.tolist()]
    rewriter.keep_node(
        rewriter.make_node(node.op_type, x, outputs=node.output[:1], pads=pads, **attrs)
    )


def explicit_transposed_pads(node: Node, rewriter: Rewriter) -> None:
    """Replace ``output_shape`` of a ConvTranspose by pads."""
    attrs = attributes(node)
    output_shape = attrs.pop("output_shape", None)
    if output_shape is None:
        return
    sizes = rewriter.shape(node.input[0])[2:]
    kernel = attrs.get("kernel_shape") or rewriter.shape(node.input[1])[2:]
    rank = len(sizes)
    strides = attrs.get("strides") or [1] * rank
    dilations = attrs.get("dilations") or [1] * rank
    extra = list(attrs.get("output_padding") or [0] * rank)
    upper = attrs.pop("auto_pad", "NOTSET") == "SAME_UPPER"
    begins = []
    ends = []
    for i, size in enumerate(output_shape[-rank:]):
        full = strides[i] * (sizes[i] - 1) + extra[i] + (kernel[i] - 1) * dilations[i] + 1
        total = full - size
        if total < 0:  # the output is larger than the inputs produce: append zeros
            extra[i] -= total
            total = 0
        begins.append(total // 2 if upper else total - total // 2)
        ends.append(total - begins[-1])
    attrs.update(pads=begins + ends, output_padding=extra)
    rewriter.add_op("ConvTranspose", *node.input, outputs=node.output, **attrs)


def col2im(node: Node, rewriter: Rewriter) -> None:
    """Rewrite Col2Im as a transposed convolution whose weights put each block element in
    its place.
    """
    image, block = map(rewriter.constant, node.input[1:])
    if image is None or block is None:
        return
    attrs = attributes(node)
    rank = len(block)
    size = int(block.prod())
    strides, dilations = (np.array(attrs.get(key, [1] * rank)) for key in ("strides", "dilations"))
    pads = np.reshape(attrs.get("pads", [0] * 2 * rank), (2, rank))
    # For each axis: the index of the last block, and the number of elements that lie beyond it.
    last_window, output_padding = np.divmod(
        image + pads.sum(axis=0) - dilations * (block - 1) - 1, strides
    )
    batch, depth, _ = rewriter.shape(node.input[0])
    blocks = reshape(
        rewriter, node.input[0], [batch * depth // size, size, *(last_window + 1).tolist()]
    )
    one_hot_weights = rewriter.const(np.eye(size, dtype=np.float32).reshape(size, 1, *block))
    planes = rewriter.add_op(
        "ConvTranspose", blocks, one_hot_weights, output_padding=output_padding.tolist(), **attrs
    )
    set_output(node, rewriter, reshape(rewriter, planes, [batch, depth // size, *image.tolist()]))


def has_computed_bias(node: Node, rewriter: Rewriter) -> bool:
    """Return whether the third input of a Conv, ConvTranspose or Gemm is computed at run time."""
    return bool(input_at(node, 2)) and not is_constant(rewriter, node.input[2])


def convolution(node: Node, rewriter: Rewriter) -> None:
    """Rewrite a Conv or ConvTranspose whose bias or weights are computed at run time.

    Such a bias becomes a separate Add, and such weights a MatMul with a copy of all windows.
    """
    if has_computed_bias(node, rewriter):
        result = rewriter.add_op(node.op_type, *node.input[:2], **attributes(node))
    elif not is_constant(rewriter, node.input[1]):
        result = _convolution_as_matmul(node, rewriter)
    else:
        return
    if bias := input_at(node, 2):
        result = rewriter.add_op("Add", result, per_channel_view(rewriter, bias, result))
    set_output(node, rewriter, result)


def is_sparse_without_stride(node: Node, rewriter: Rewriter) -> bool:
    """Return whether a ConvTranspose would mostly multiply zeros, and a Conv would not.

    TFLite's transposed convolution has no groups or dilations, so zero weights stand for them.
    """
    attrs = attributes(node)
    weights = rewriter.constant(node.input[1])
    if weights is None or has_computed_bias(node, rewriter) or max(attrs.get("strides", [1])) > 1:
        return False
    kernel = np.array(weights.shape[2:])
    spans = (kernel - 1) * attrs.get("dilations", 1) + 1
    return bool(kernel.prod() < MIN_NONZERO_WEIGHTS * attrs.get("group", 1) * spans.prod())


def transposed_convolution(node: Node, rewriter: Rewriter) -> None:
    """Rewrite a ConvTranspose as a Conv with mirrored weights, which has groups and dilations.

    A stride becomes zeros between the input's elements. A node with computed weights or a computed
    bias is left to `convolution`.
    """
    weights = rewriter.constant(node.input[1])
    if weights is None or has_computed_bias(node, rewriter):
        convolution(node, rewriter)
        return
    attrs = attributes(node)
    groups = attrs.get("group", 1)
    kernel = weights.shape[2:]
    dilations = attrs.get("dilations", [1] * len(kernel))
    x = node.input[0]
    pads = np.zeros((2, len(kernel)), np.int64)
    for axis, taps in enumerate(_window_taps(node, rewriter, kernel)):
        # The input position for each element of the padded row that the mirrored window slides
        # over.
        positions = np.full(taps.shape[1] + (len(taps) - 1) * dilations[axis], -1)
        for tap, row in enumerate(taps[::-1]):
            positions[tap * dilations[axis] :][: len(row)] = row
        size = rewriter.shape(x)[2 + axis]
        if (inside := np.flatnonzero((positions >= 0) & (positions < size))).size:
            pads[:, axis] = inside[0], len(positions) - 1 - inside[-1]
            positions = positions[inside[0] : inside[-1] + 1]
        # With a large dilation, no window reads some elements; they may hold anything.
        is_read = positions >= 0
        if len(positions) != size or (positions != np.arange(size))[is_read].any():
            x = _gather_or_zero(rewriter, x, 2 + axis, positions)
    # ConvTranspose's weights are [input, output of the group, ...], and Conv's the other way round.
    by_output = weights.reshape(groups, -1, *weights.shape[1:]).swapaxes(1, 2)
    mirrored = np.flip(by_output.reshape(-1, *by_output.shape[2:]), tuple(range(2, weights.ndim)))
    rewriter.add_op(
        "Conv",
        x,
        rewriter.const(np.ascontiguousarray(mirrored)),
        *node.input[2:],
        outputs=node.output,
        group=groups,
        dilations=dilations,
        pads=pads.ravel().tolist(),
    )


def _convolution_as_matmul(node: Node, rewriter: Rewriter) -> str:
    """Add nodes that compute a convolution, without bias, by im2col; return the result's name."""
    (x, weights) = node.input[:2]
    groups = attributes(node).get("group", 1)
    shape = rewriter.infer_shape(node)
    kernel = rewriter.shape(weights)[2:]
    rank = len(kernel)
    filters = shape[1] // groups
    for axis, taps in reversed(list(enumerate(_window_taps(node, rewriter, kernel), start=2))):
        x = _gather_or_zero(rewriter, x, axis, taps)
    order = [0, 1, *range(2, 2 + 2 * rank, 2), *range(3, 2 + 2 * rank, 2)]  # taps before positions
    x = rewriter.add_op("Transpose", x, perm=order)
    columns = reshape(rewriter, x, [shape[0], groups, -1, prod(shape[2:])])
    if node.op_type == "ConvTranspose":
        by_input = reshape(rewriter, weights, [groups, -1, filters, prod(kernel)])
        weights = rewriter.add_op("Transpose", by_input, perm=[0, 2, 1, 3])
    rows = reshape(rewriter, weights, [groups, filters, -1])
    return reshape(rewriter, rewriter.add_op("MatMul", rows, columns), shape)


def _window_taps(node: Node, rewriter: Rewriter, kernel: Sequence[int]) -> list[Array]:
    """Return for each spatial axis the input positions [tap, output position] that `node` reads.

    Those outside the input are padding.
    """
    attrs = attributes(node)
    rank = len(kernel)
    transposed = node.op_type == "ConvTranspose"
    sizes = rewriter.shape(node.input[0])[2:]
    counts = rewriter.infer_shape(node)[2:]
    taps_by_axis = []
    for axis, (size, count, length) in enumerate(zip(sizes, counts, kernel, strict=True)):
        stride, dilation = (attrs.get(key, [1] * rank)[axis] for key in ("strides", "dilations"))
        offsets = np.arange(length)[:, None] * dilation
        before = attrs.get("pads", [0] * rank)[axis]
        if (scheme := attrs.get("auto_pad", "")).startswith("SAME"):
            windows, covered = (size, count) if transposed else (count, size)
            covered -= attrs.get("output_padding", [0] * rank)[axis]
            needed = max((windows - 1) * stride + int(offsets.max()) + 1 - covered, 0)
            before = (needed + (scheme == "SAME_LOWER")) // 2
        if transposed:
            input_indices, remainders = np.divmod(np.arange(count) + before - offsets, stride)
            # With a remainder, the tap falls between two inputs. -1 marks it as padding.
            taps_by_axis.append(np.where(remainders, -1, input_indices))
        else:
            taps_by_axis.append(np.arange(count) * stride + offsets - before)
    return taps_by_axis


def _gather_or_zero(rewriter: Rewriter, x: str, axis: int, positions: Array) -> str:
    """Add a Gather of `positions` along `axis` of `x`; return the name of its result.

    An index that is negative or too large gives 0, like zero padding.
    """
    shape = rewriter.shape(x)
    outside = (positions < 0) | (positions >= shape[axis])
    if outside.any():
        pads = np.zeros((2, len(shape)), np.int64)
        pads[1, axis] = 1
        x = rewriter.add_op("Pad", x, rewriter.const(pads.ravel()))
    inside = np.where(outside, shape[axis], positions).astype(np.int64)
    return rewriter.add_op("Gather", x, rewriter.const(inside), axis=axis)


def _sum_windows(rewriter: Rewriter, x: str, axis: int, taps: Array) -> str:
    """Add nodes that sum each window of `x` along `axis`; return the name of the sums."""
    return rewriter.add_op(
        "ReduceSum", _gather_or_zero(rewriter, x, axis, taps), add_ints(rewriter, axis), keepdims=0
    )


def max_pool(node: Node, rewriter: Rewriter) -> None:
    """Rewrite MaxPool as a Gather and a ReduceMax for each spatial axis.

    A node whose indices are used is kept. Raises UnsupportedModel if a window has only padding.
    """
    if count_used_outputs(node) > 1:
        return
    x = node.input[0]
    for axis, taps in enumerate(_window_taps(node, rewriter, attributes(node)["kernel_shape"]), 2):
        shape = rewriter.shape(x)
        inside = (taps >= 0) & (taps < shape[axis])
        if not inside.any(axis=0).all():
            raise UnsupportedModel("MaxPool: a window lies wholly in the padding. Use less padding")
        # A tap in the padding repeats another one of its window, which changes no maximum.
        input_indices = np.where(inside, taps, np.where(inside, taps, 0).max(axis=0)).astype(
            np.int64
        )
        windows = rewriter.add_op("Gather", x, rewriter.const(input_indices), axis=axis)
        pooled = [*shape[:axis], taps.shape[1], *shape[axis + 1 :]]
        x = reshape(rewriter, reduce(rewriter, "ReduceMax", windows, [axis]), pooled)
    set_output(node, rewriter, x)


def average_pool(node: Node, rewriter: Rewriter) -> None:
    """Rewrite AveragePool as a Gather, a ReduceSum and a Div for each spatial axis."""
    x = node.input[0]
    attrs = attributes(node)
    rank = len(attrs["kernel_shape"])
    for axis, taps in enumerate(_window_taps(node, rewriter, attrs["kernel_shape"]), 2):
        size = rewriter.shape(x)[axis]
        if not attrs.get("count_include_pad"):
            is_counted = (taps >= 0) & (taps < size)
        elif attrs.get("auto_pad", "").startswith("SAME"):
            is_counted = np.ones_like(taps)
        else:  # with ceil_mode, the last window may reach beyond the padding
            is_counted = taps < size + attrs.get("pads", [0] * 2 * rank)[rank + axis - 2]
        counts = np.maximum(is_counted.sum(axis=0), 1).reshape(-1, *[1] * (rank + 1 - axis))
        divisor = rewriter.const(counts.astype(rewriter.dtype(x)))
        x = rewriter.add_op("Div", _sum_windows(rewriter, x, axis, taps), divisor)
    set_output(node, rewriter, x)


def lp_pool(node: Node, rewriter: Rewriter) -> None:
    """Rewrite LpPool or GlobalLpPool as the root of each window's sum of powers."""
    x = node.input[0]
    attrs = attributes(node)
    power = attrs.pop("p", 2)
    sums = rewriter.add_op("Pow", rewriter.add_op("Abs", x), add_float(rewriter, power))
    kernel = attrs.setdefault("kernel_shape", rewriter.shape(x)[2:])
    if attrs.get("ceil_mode") or "dilations" in attrs:  # AveragePool's windows would differ
        for axis, taps in enumerate(_window_taps(node, rewriter, kernel), 2):
            sums = _sum_windows(rewriter, sums, axis, taps)
    else:
        means = rewriter.add_op("AveragePool", sums, count_include_pad=1, **attrs)
        sums = rewriter.add_op("Mul", means, add_float(rewriter, prod(kernel)))
    set_output(node, rewriter, rewriter.add_op("Pow", sums, add_float(rewriter, 1 / power)))


def lrn(node: Node, rewriter: Rewriter) -> None:
    """Rewrite LRN, which divides by a power of the sum of squares of neighbouring channels."""
    x = node.input[0]
    op = rewriter.add_op
    attrs = attributes(node)
    size = attrs["size"]
    taps = np.arange(rewriter.shape(x)[1]) + np.arange(size)[:, None] - (size - 1) // 2
    sums = _sum_windows(rewriter, op("Mul", x, x), 1, taps)
    scaled = op("Mul", sums, add_float(rewriter, attrs.get("alpha", 1e-4) / size))
    base = op("Add", scaled, add_float(rewriter, attrs.get("bias", 1.0)))
    op("Div", x, op("Pow", base, add_float(rewriter, attrs.get("beta", 0.75))), outputs=node.output)
