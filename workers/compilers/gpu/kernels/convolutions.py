"""Describes convolutions, dense layers and products of two tensors as matrix products."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from math import prod

import numpy as np

from tinymlaas.compiler import layers
from tinymlaas.compiler.layers.float32 import ConvolutionF32
from tinymlaas.compiler.layers.matmul import MatMulF32Layer, MatMulLayer
from tinymlaas.compiler.layers.scales import RANGES
from tinymlaas.models.arrays import Array
from tinymlaas.workers.compilers.gpu.kernels.channels import (
    list_weights,
    load_float_finisher,
    load_requantiser,
    multiply_add,
)
from tinymlaas.workers.compilers.gpu.kernels.epilogue import Epilogue
from tinymlaas.workers.compilers.gpu.kernels.fixed_point import rescale
from tinymlaas.workers.compilers.gpu.kernels.product import (
    Finisher,
    Product,
    Reader,
    write_product,
)
from tinymlaas.workers.compilers.gpu.kernels.tiles import ProductShape
from tinymlaas.workers.compilers.gpu.kernels.windows import Window
from tinymlaas.workers.compilers.gpu.language.expressions import (
    WORD_BYTES,
    Condition,
    Expr,
    all_of,
    call,
    clamp,
    is_below,
    offset,
)
from tinymlaas.workers.compilers.gpu.language.kernel import GpuKernel
from tinymlaas.workers.compilers.gpu.language.tensors import GpuTensor, pack_elements


def describe_window(layer: layers.Convolution | ConvolutionF32) -> Window:
    """Return the window of a convolution."""
    return Window(
        input_shape=layer.input_shape,
        output_shape=layer.output_shape,
        size=layer.weights.shape[1:3],
        stride=layer.stride,
        padding=layer.padding[:2],
        dilation=layer.dilation,
    )


def count_group_channels(layer: layers.Convolution | ConvolutionF32) -> int:
    """Return the output channels of one group of a convolution."""
    channels, *_, depth = layer.weights.shape
    return int(channels * depth // layer.input_shape[3])


def write_float_convolution(
    k: GpuKernel,
    layer: ConvolutionF32,
    epilogue: Epilogue,
    x: GpuTensor,
    *further_inputs: GpuTensor,
) -> None:
    """Write a float convolution or dense layer. In a dynamic-range layer, `x` has integers."""
    window = describe_window(layer)
    depth = layer.weights.shape[3]

    def read(group: Expr, pixel: Expr, tap: Expr, word: Expr, guard: Condition) -> Expr:
        input_pixel, is_inside = window.locate(k, pixel, tap)
        index = input_pixel * layer.input_shape[3] + group * depth + word
        return x.read(index, all_of(guard, is_inside))

    _write_convolution(
        k,
        epilogue,
        window,
        weights=list_weights(layer),
        groups=layer.input_shape[3] // depth,
        read=read,
        add_product=partial(multiply_add, in_order=layer.in_order),
        load_finisher=partial(load_float_finisher, k, layer, further_inputs),
        in_order=layer.in_order and layer.scales is None,
    )


def write_int8_convolution(
    k: GpuKernel, layer: layers.ConvLayer, epilogue: Epilogue, x: GpuTensor
) -> None:
    """Write an int8 convolution, which may have groups."""
    _write_int8_layer(k, epilogue, x, describe_window(layer), layer)


def write_int8_dense(
    k: GpuKernel, layer: layers.DenseLayer, epilogue: Epilogue, x: GpuTensor
) -> None:
    """Write an int8 dense layer, as a convolution over images of one pixel."""
    channels, depth = layer.weights.shape
    window = Window(
        input_shape=(layer.batch, 1, 1, depth),
        output_shape=(layer.batch, 1, 1, channels),
        size=(1, 1),
    )
    _write_int8_layer(k, epilogue, x, window, layer)


def write_int8_transposed(
    k: GpuKernel, layer: layers.TransposeConvLayer, epilogue: Epilogue, x: GpuTensor
) -> None:
    """Write an int8 transposed convolution. A tap between two input pixels counts as padding."""
    window = Window(
        input_shape=layer.input_shape,
        output_shape=layer.output_shape,
        size=layer.weights.shape[1:3],
        stride=layer.stride,
        padding=layer.padding,
        is_transposed=True,
    )
    _write_int8_layer(k, epilogue, x, window, layer)


def _write_int8_layer(
    k: GpuKernel,
    epilogue: Epilogue,
    x: GpuTensor,
    window: Window,
    layer: layers.ConvLayer | layers.DenseLayer | layers.TransposeConvLayer,
) -> None:
    """Write an int8 layer that multiplies four bytes at a time.

    The sum of w × (x - zero point) is the sum of w × x, less a constant that joins the bias.
    Padding then has to read as the zero point.
    """
    depth = layer.weights.shape[-1]
    input_depth = window.input_shape[3]
    zero_point = layer.quant.input_zero_point
    filters = layer.weights.reshape(len(layer.weights), window.taps, depth)
    bias = layer.bias - zero_point * filters.sum(axis=(1, 2), dtype=np.int64)
    padded_filters = np.pad(filters, ((0, 0), (0, 0), (0, -depth % WORD_BYTES)))
    zero_word = int(np.full(WORD_BYTES, zero_point, np.int8).view(np.int32)[0])

    def read(group: Expr, pixel: Expr, tap: Expr, word: Expr, guard: Condition) -> Expr:
        input_pixel, is_inside = window.locate(k, pixel, tap)
        guard = all_of(guard, is_inside)
        if x.is_packed and depth % WORD_BYTES == 0:
            index = input_pixel * (input_depth // WORD_BYTES) + group * (depth // WORD_BYTES) + word
            return x.read_word(index, guard, zero_word)
        channels = [word * WORD_BYTES + byte for byte in range(WORD_BYTES)]
        start = input_pixel * input_depth + group * depth
        end = padded_filters.shape[2]
        return pack_elements(
            [
                x.read(start + channel, all_of(guard, is_below(channel, depth, end)), zero_point)
                for channel in channels
            ]
        )

    _write_convolution(
        k,
        epilogue,
        window,
        weights=np.ascontiguousarray(padded_filters).view(np.int32),
        groups=input_depth // depth,
        read=read,
        add_product=partial(call, "dot_bytes"),
        load_finisher=lambda _, channel: load_requantiser(k, layer.quant, bias, channel),
    )


def _write_convolution(
    k: GpuKernel,
    epilogue: Epilogue,
    window: Window,
    *,
    weights: Array,
    groups: int,
    read: Reader,
    add_product: Callable[[Expr, Expr, Expr], Expr],
    load_finisher: Callable[[Expr, Expr], Finisher],
    in_order: bool = False,
) -> None:
    """Write a convolution as a product for each group; `load_finisher` takes pixel and channel."""
    channels = window.output_shape[3]
    shape = ProductShape(
        batches=groups,
        rows=prod(window.output_shape[:3]),
        columns=channels // groups,
        taps=window.taps,
        depth=weights.shape[-1],
        in_order=in_order,
        needs_vectors=epilogue.needs_vectors,
    )
    product = Product(
        shape=shape,
        left=read,
        right=weights.reshape(groups, shape.columns, shape.taps, shape.depth),
        zero=0.0 if weights.dtype.kind == "f" else 0,
        multiply_add=add_product,
        locate=lambda group, pixel, column: pixel * channels + group * shape.columns + column,
        load_finisher=lambda group, pixel, column: load_finisher(
            pixel, group * shape.columns + column
        ),
    )
    write_product(k, product, epilogue)


def write_matmul(
    k: GpuKernel, layer: MatMulLayer, epilogue: Epilogue, *operands: GpuTensor
) -> None:
    """Write a product of two tensors of float32 or int8."""
    is_float = isinstance(layer, MatMulF32Layer)
    in_order = isinstance(layer, MatMulF32Layer) and layer.in_order

    def read(side: int, batch: Expr, line: Expr, _: Expr, word: Expr, guard: Condition) -> Expr:
        matrix = offset(k.unravel_index(batch, layer.outer), layer.strides[side])
        matrix_size = (layer.rows, layer.columns)[side] * layer.depth
        index = matrix * matrix_size + offset((line, word), layer.steps(side))
        if is_float:
            return operands[side].read(index, guard)
        return operands[side].read(index, guard, layer.zero_points[side]) - layer.zero_points[side]

    def finish(total: Expr) -> Expr:
        if is_float:
            return total
        return clamp(rescale(k, total, *layer.factor) + layer.zero_points[2], *RANGES[layer.dtype])

    shape = ProductShape(
        batches=prod(layer.outer),
        rows=layer.rows,
        columns=layer.columns,
        taps=1,
        depth=layer.depth,
        in_order=in_order,
        needs_vectors=epilogue.needs_vectors,
    )
    product = Product(
        shape=shape,
        left=partial(read, 0),
        right=partial(read, 1),
        zero=0.0 if is_float else 0,
        multiply_add=partial(multiply_add, in_order=in_order),
        locate=lambda batch, row, column: (batch * layer.rows + row) * layer.columns + column,
        load_finisher=lambda *_: finish,
    )
    write_product(k, product, epilogue)
