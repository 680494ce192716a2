"""Computes outputs and gradients of convolutions and dense layers in NumPy, for compression.

A layer is a matrix product over the windows of its input (im2col). In a backward function,
`further` asks for the gradient of the input too. The einsum axes are n for the sample, h for the
row, i and j for the kernel's row and column, and x for columns and channels merged.

Weights have TFLite's layouts: (outputs, height, width, inputs) for a convolution, (1, height,
width, outputs) for a depthwise one, and (outputs, inputs) for a dense layer. A layer's "source" is
its input, and its "sums" are its results before the activation.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.models.graph import FLOAT
from tinymlaas.models.graph.operators import VALID
from tinymlaas.prepare.compression.network import CONV, DENSE, DEPTHWISE, TRANSPOSED, Node
from tinymlaas.prepare.compression.windows import KernelWindow


def weights_as_matrix(node: Node) -> Array:
    """Return the weights as (groups, outputs, inputs); a depthwise channel is a group."""
    if node.name == DEPTHWISE:
        return node.weight_array.reshape(-1, len(node.bias_array)).T[:, None]
    return node.weight_array.reshape(node.groups, len(node.bias_array) // node.groups, -1)


def from_matrix(node: Node, weights: Array) -> Array:
    """Reshape weights from (groups, outputs, inputs) back to the layout of `node`."""
    ordered = weights[:, 0].T if node.name == DEPTHWISE else weights
    return np.ascontiguousarray(ordered.reshape(node.weight_array.shape), FLOAT)


def broadcast_outputs(node: Node, per_channel: Array) -> Array:
    """Return a number for each output channel in a shape that broadcasts with the weights."""
    return (
        per_channel
        if node.name == DEPTHWISE
        else per_channel.reshape(-1, *[1] * (node.weight_array.ndim - 1))
    )


def broadcast_inputs(node: Node, per_channel: Array) -> Array:
    """Reshape one number for each input channel so that it broadcasts with the layer's weights."""
    depth = node.weight_array.shape[-1]
    if node.groups > 1:
        return per_channel.reshape(node.groups, 1, 1, depth).repeat(
            len(node.bias_array) // node.groups, axis=0
        )
    return (
        np.repeat(per_channel, depth // len(per_channel))
        if node.name == DEPTHWISE
        else np.resize(per_channel, depth)
    )


def sum_per_output(node: Node, weights: Array) -> Array:
    """Return the sum of `weights` for each output channel."""
    depth = len(node.bias_array)
    rows = weights.reshape(-1, depth).T if node.name == DEPTHWISE else weights.reshape(depth, -1)
    return np.asarray(rows.sum(axis=1))


def input_patches(node: Node, x: Array) -> Array:
    """Return the input windows of a layer as a 6-D view: three axes of position, three
    of window.
    """
    if node.name == DENSE:
        return x.reshape(-1, 1, 1, 1, 1, node.weight_array.shape[1])
    if node.name == TRANSPOSED:
        return input_patches(_as_convolution(node), _insert_zeros(node, x)[0])[:, :, :, ::-1, ::-1]
    images = _depthwise_input_images(node, x)
    return KernelWindow.of(node.options, node.weight_array.shape[1:3], images).patches(images)


def _depthwise_input_images(node: Node, x: Array) -> Array:
    images = x.reshape(-1, *x.shape[-3:])
    # With a depth multiplier, each input channel is repeated for all of its output channels.
    copies = node.weight_array.shape[3] // x.shape[-1]
    return images if copies <= 1 else np.repeat(images, copies, axis=3)


def _as_convolution(node: Node) -> Node:
    """Return the plain convolution that equals a transposed one on a zero-stuffed input."""
    options = {"stride_h": 1, "stride_w": 1, "padding": VALID}
    return replace(node, name=CONV, options=options, weights=node.weight_array[:, ::-1, ::-1])


def _insert_zeros(node: Node, x: Array) -> tuple[Array, tuple[slice, ...]]:
    """Return the source of a transposed convolution with zeros between and around its pixels.

    The second result selects those pixels again.
    """
    images = _depthwise_input_images(node, x)
    kernel = node.weight_array.shape[1:3]
    # Its padding is that of the convolution from the result back to the source.
    window = KernelWindow.of(node.options, kernel, np.empty((0, *node.size, 0)))
    pixel_slices = [slice(None)]
    sides = []
    for axis, stride in enumerate(window.stride):
        first = kernel[axis] - 1 - window.pads[axis][0]
        pixel_slices.append(slice(first, first + stride * (images.shape[1 + axis] - 1) + 1, stride))
        sides.append(node.size[axis] + kernel[axis] - 1)
    zero_stuffed = np.zeros((len(images), *sides, images.shape[3]), FLOAT)
    zero_stuffed[tuple(pixel_slices)] = images
    return zero_stuffed, tuple(pixel_slices)


def _merge_axes(view: Array) -> Array:
    """Merge the column and channel axes of a view of windows, since long NumPy loops are faster."""
    count, height, _, *kernel, _ = view.shape
    return view.transpose(0, 1, 3, 4, 2, 5).reshape(count, height, *kernel, -1)


def _apply_depthwise_kernel(rows: Array, kernel: Array) -> Array:
    """Apply a depthwise `kernel` to the windows `rows`, and return (pixels, channels)."""
    wide = np.tile(kernel, rows.shape[-1] // kernel.shape[-1])
    return np.asarray(np.einsum("nhijx,ijx->nhx", rows, wide)).reshape(-1, kernel.shape[-1])


Back = Callable[[Array, bool], tuple[Array | None, Array, Array]]
"""Maps the result's gradient to those of the input (if asked for), the weights and the bias."""


def run_layer(node: Node, x: Array) -> tuple[Array, Back]:
    """Return a layer's output before activation as (pixels, channels), and its
    gradient function.
    """
    if node.name == TRANSPOSED:
        return _forward_transposed_conv(node, x)
    if node.groups > 1:
        return _forward_grouped_conv(node, x)
    view = input_patches(node, x)
    depth = len(node.bias_array)
    if node.name == DEPTHWISE:
        windows = _merge_axes(view)
        result = _apply_depthwise_kernel(windows, node.weight_array[0])
    else:
        windows = view.reshape(-1, node.weight_array[0].size)
        result = windows @ node.weight_array.reshape(depth, -1).T
    result += node.bias_array

    def back(gradient: Array, further: bool) -> tuple[Array | None, Array, Array]:
        flat = gradient.reshape(-1, depth)
        images = flat.reshape(*view.shape[:3], depth)
        if node.name == DEPTHWISE:
            wide = np.einsum("nhijx,nhx->ijx", windows, flat.reshape(*view.shape[:2], -1))
            weights = wide.reshape(*view.shape[3:5], -1, depth).sum(axis=2)
        else:
            weights = flat.T @ windows
        source = _input_gradient(node, x, images).reshape(x.shape) if further else None
        return source, weights.reshape(node.weight_array.shape), np.ones(len(flat), FLOAT) @ flat

    return result, back


def _forward_transposed_conv(node: Node, x: Array) -> tuple[Array, Back]:
    zero_stuffed, pixels = _insert_zeros(node, x)
    result, convolution_back = run_layer(_as_convolution(node), zero_stuffed)

    def back(gradient: Array, further: bool) -> tuple[Array | None, Array, Array]:
        source, weights, bias = convolution_back(gradient, further)
        source = None if source is None else source[pixels].reshape(x.shape)
        return source, weights[:, ::-1, ::-1], bias

    return result, back


def _forward_grouped_conv(node: Node, x: Array) -> tuple[Array, Back]:
    count = node.groups
    parts = zip(
        np.split(node.weight_array, count),
        np.split(node.bias_array, count),
        np.split(x, count, -1),
        strict=True,
    )
    group_runs = [
        run_layer(replace(node, weights=w, bias=b, groups=1), part) for w, b, part in parts
    ]

    def back(gradient: Array, further: bool) -> tuple[Array | None, Array, Array]:
        pairs = zip(group_runs, np.split(gradient, count, -1), strict=True)
        sources, weights, biases = zip(
            *(group_back(d, further) for (_, group_back), d in pairs), strict=True
        )
        source = np.concatenate(sources, -1) if further else None
        return source, np.concatenate(weights), np.concatenate(biases)

    return np.concatenate([result for result, _ in group_runs], -1), back


def _input_gradient(node: Node, x: Array, gradient: Array) -> Array:
    """Return the gradient at a layer's input `x`, given the `gradient` at its sums."""
    flat = gradient.reshape(-1, gradient.shape[3])
    if node.name == DENSE:
        return np.asarray(flat @ node.weight_array)
    images = _depthwise_input_images(node, x)
    window = KernelWindow.of(node.options, node.weight_array.shape[1:3], images)
    # With stride 1, the gradient is a convolution with the flipped kernel. With other strides, it
    # is added up for one kernel position (tap) at a time.
    flipped = node.weight_array[:, ::-1, ::-1]
    if node.name == DEPTHWISE:
        if window.stride == (1, 1):
            image_gradient = _apply_depthwise_kernel(
                _merge_axes(window.backprop_window().patches(gradient)), flipped[0]
            )
        else:
            image_gradient = window.sum_tap_grads(
                images, lambda row, column: gradient * node.weight_array[0, row, column]
            )
        copies = images.shape[3] // x.shape[-1]
        return (
            image_gradient if copies == 1 else image_gradient.reshape(*x.shape, copies).sum(axis=-1)
        )
    if window.stride == (1, 1):
        weights = flipped.transpose(1, 2, 0, 3).reshape(-1, x.shape[-1])
        return np.asarray(
            window.backprop_window().patches(gradient).reshape(-1, len(weights)) @ weights
        )
    shape = (*gradient.shape[:3], -1)
    return window.sum_tap_grads(
        images, lambda row, column: (flat @ node.weight_array[:, row, column]).reshape(shape)
    )
