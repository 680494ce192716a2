"""Generates the inner loops of GPU convolutions, pools and reductions, one thread per output.

`k` is the kernel builder and `x` the input.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from math import prod

from tvm import tirx

from tinymlaas.compiler.layers import Convolution, DepthwiseLayer, PoolLayer, ReduceLayer
from tinymlaas.compiler.layers.float32 import (
    ConvolutionF32,
    DepthwiseF32Layer,
    PoolF32Layer,
    ReduceF32Layer,
)
from tinymlaas.workers.compilers.gpu.kernel import Expr, GpuKernel, GpuTensor, offset


@contextmanager
def loop_over_window(
    k: GpuKernel,
    layer: Convolution | ConvolutionF32 | PoolLayer | PoolF32Layer,
    coordinates: Sequence[Expr],
    size: Sequence[int],
    dilation: Sequence[int] = (1, 1),
) -> Iterator[tuple[Expr, Expr]]:
    """Loop over the sliding window of the output at `coordinates`, in a GPU kernel.

    Yields the index of the filter tap, and the offset of its input pixel. Padding is skipped.
    """
    _, height, width, depth = layer.input_shape
    with k.nested_loops(size) as taps:
        y, x = (
            k.let(coordinates[1 + n] * layer.stride[n] + taps[n] * dilation[n] - layer.padding[n])
            for n in (0, 1)
        )
        with k.if_block(y >= 0, y < height, x >= 0, x < width):
            yield (
                taps[0] * size[1] + taps[1],
                k.let(((coordinates[0] * height + y) * width + x) * depth),
            )


def emit_convolution_loops(
    k: GpuKernel,
    layer: Convolution | ConvolutionF32,
    x: GpuTensor,
    coordinates: Sequence[Expr],
    zero: int = 0,
) -> Expr:
    """Generate the GPU loops that accumulate one convolution output; return the accumulator.

    `zero` is the input's zero point. The weights' last axis, `depth`, is the output channels of a
    depthwise layer. Otherwise it is the input channels of one group.
    """
    _, rows, columns, depth = layer.weights.shape
    weights = k.constant(layer.weights)
    channel = coordinates[3]
    total = k.declare(0.0 if x.dtype.kind == "f" else 0)
    with loop_over_window(k, layer, coordinates, (rows, columns), layer.dilation) as (tap, pixel):
        if isinstance(layer, DepthwiseLayer | DepthwiseF32Layer):
            input_channel = tirx.truncdiv(channel, depth // layer.input_shape[3])
            total.value += (x[pixel + input_channel] - zero) * weights[tap * depth + channel]
        else:
            filter_start = k.let((channel * (rows * columns) + tap) * depth)
            outputs_per_group = (
                len(layer.weights) * depth // layer.input_shape[3]
            )  # output channels
            input_start = k.let(pixel + tirx.truncdiv(channel, outputs_per_group) * depth)
            with k.loop(depth) as i:
                total.value += (x[input_start + i] - zero) * weights[filter_start + i]
    return total.value


def emit_pool(
    k: GpuKernel, layer: PoolLayer | PoolF32Layer, x: GpuTensor, item: Expr
) -> tuple[Expr, Expr]:
    """Generate the GPU loops over a pooling window; return its maximum or sum, and pixel count."""
    coordinates = k.unravel_index(item, layer.output_shape)
    total = k.declare(0.0 if x.dtype.kind == "f" else 0)
    pixels = k.declare(0)
    with loop_over_window(k, layer, coordinates, layer.window) as (_, pixel):
        value = k.let(x[pixel + coordinates[3]])
        if layer.kind == "max":
            # The first pixel starts the maximum.
            with k.if_block(tirx.any(pixels.value < 1, value > total.value)):
                total.value = value
        else:
            total.value += value
        pixels.value += 1
    return total.value, pixels.value


def emit_sum(
    k: GpuKernel, layer: ReduceLayer | ReduceF32Layer, x: GpuTensor
) -> tuple[Expr, Expr, int]:
    """Generate a GPU reduction; return a thread's output index, its sum, and the term count."""
    # `kept` and `reduced` list the axes that remain and that are summed, as (count, stride).
    output_shape, counts = ([count for count, _ in axes] for axes in (layer.kept, layer.reduced))
    item = k.set_thread_count(prod(output_shape))
    coordinates = k.unravel_index(item, output_shape)
    total = k.declare(0.0 if x.dtype.kind == "f" else 0)
    with k.nested_loops(counts) as inner:
        total.value += x[
            offset([*coordinates, *inner], [s for _, s in (*layer.kept, *layer.reduced)])
        ]
    return item, total.value, prod(counts)
