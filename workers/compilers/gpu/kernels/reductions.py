"""Writes the GPU kernels in which each output gathers terms of its own.

These are depthwise convolutions, pools, and reductions over axes.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from math import prod
from operator import add

from tinymlaas.compiler import layers
from tinymlaas.compiler.layers.float32 import DepthwiseF32Layer, PoolF32Layer, ReduceF32Layer
from tinymlaas.compiler.layers.indexing import MinMaxLayer
from tinymlaas.compiler.layers.scales import RANGES
from tinymlaas.workers.compilers.gpu.kernels.channels import (
    list_weights,
    load_float_finisher,
    load_requantiser,
    multiply_add,
)
from tinymlaas.workers.compilers.gpu.kernels.convolutions import describe_window
from tinymlaas.workers.compilers.gpu.kernels.epilogue import Epilogue
from tinymlaas.workers.compilers.gpu.kernels.fixed_point import rescale
from tinymlaas.workers.compilers.gpu.kernels.float_elements import bound, larger, smaller
from tinymlaas.workers.compilers.gpu.kernels.product import Finisher
from tinymlaas.workers.compilers.gpu.kernels.teams import (
    Team,
    choose_team_size,
    list_lanes,
    write_each_element,
)
from tinymlaas.workers.compilers.gpu.kernels.windows import Window
from tinymlaas.workers.compilers.gpu.language.expressions import (
    FLOAT,
    Expr,
    Operand,
    as_expr,
    call,
    clamp,
    offset,
    select,
    to_float,
)
from tinymlaas.workers.compilers.gpu.language.kernel import GpuKernel
from tinymlaas.workers.compilers.gpu.language.tensors import GpuTensor, constant


def _write_reduction(
    k: GpuKernel,
    epilogue: Epilogue,
    *,
    terms: int,
    start: Callable[[Expr], Operand],
    take_term: Callable[[Expr, Expr, Expr], Expr],
    load_finisher: Callable[[Expr], Finisher],
    merge: Callable[[Expr, Expr], Expr] = add,
    in_order: bool = False,
    has_adjacent_terms: bool = False,
) -> None:
    """Write a kernel in which a team of threads reduces the `terms` of each output.

    The first argument of `start`, `take_term` and `load_finisher` is an output's index.
    `take_term` also gets a term and the total so far, and returns the new total.
    """
    lanes = epilogue.usual_lanes
    items = epilogue.group.size // lanes
    size = choose_team_size(items, terms, in_order=in_order)
    team = Team(k, items, size, is_interleaved=not has_adjacent_terms)
    indices = list_lanes(team.item, lanes)
    finishers = [load_finisher(index) for index in indices]
    for index in indices:
        epilogue.prefetch(index)
    totals = team.fold(
        terms,
        [start(index) for index in indices],
        lambda term, totals: [
            take_term(index, term, total) for index, total in zip(indices, totals, strict=True)
        ],
        merge,
    )
    elements = [finish(total) for finish, total in zip(finishers, totals, strict=True)]
    epilogue.write(indices, elements, team.is_writer)


def _find_zero(x: GpuTensor) -> int | float:
    return 0.0 if x.dtype.kind == "f" else 0


def write_depthwise(
    k: GpuKernel,
    layer: layers.DepthwiseLayer | DepthwiseF32Layer,
    epilogue: Epilogue,
    x: GpuTensor,
    *further_inputs: GpuTensor,
) -> None:
    """Write a depthwise convolution of int8 or float32."""
    window = describe_window(layer)
    channels = layer.output_shape[3]
    input_channels = layer.input_shape[3]
    weights = constant(
        k, list_weights(layer) if isinstance(layer, DepthwiseF32Layer) else layer.weights
    )
    zero_point = 0 if isinstance(layer, DepthwiseF32Layer) else layer.quant.input_zero_point
    in_order = isinstance(layer, DepthwiseF32Layer) and layer.in_order

    def split_index(index: Expr) -> list[Expr]:
        return k.unravel_index(index, (prod(layer.output_shape[:3]), channels))

    def take_term(index: Expr, tap: Expr, total: Expr) -> Expr:
        pixel, channel = split_index(index)
        input_pixel, is_inside = window.locate(k, pixel, tap)
        input_index = input_pixel * input_channels + channel // (channels // input_channels)
        value = x.read(input_index, is_inside, zero_point)
        value = value - zero_point if zero_point else value
        return multiply_add(value, weights[tap * channels + channel], total, in_order=in_order)

    def load_finisher(index: Expr) -> Finisher:
        pixel, channel = split_index(index)
        if isinstance(layer, DepthwiseF32Layer):
            return load_float_finisher(k, layer, further_inputs, pixel, channel)
        return load_requantiser(k, layer.quant, layer.bias, channel)

    _write_reduction(
        k,
        epilogue,
        terms=window.taps,
        start=lambda _: _find_zero(x),
        take_term=take_term,
        load_finisher=load_finisher,
        in_order=in_order,
    )


def write_pool(
    k: GpuKernel, layer: layers.PoolLayer | PoolF32Layer, epilogue: Epilogue, x: GpuTensor
) -> None:
    """Write a max pool or an average pool. An average of integers rounds halves away from zero."""
    window = Window(
        input_shape=layer.input_shape,
        output_shape=layer.output_shape,
        size=layer.window,
        stride=layer.stride,
        padding=layer.padding[:2],
    )
    channels = layer.output_shape[3]
    shape = (prod(layer.output_shape[:3]), channels)

    def read_nearest(index: Expr, tap: Expr) -> Expr:
        pixel, channel = k.unravel_index(index, shape)
        return k.let(x[window.locate_nearest(k, pixel, tap) * channels + channel])

    def add_pixel(index: Expr, tap: Expr, total: Expr) -> Expr:
        pixel, channel = k.unravel_index(index, shape)
        input_pixel, is_inside = window.locate(k, pixel, tap)
        return total + x.read(input_pixel * channels + channel, is_inside)

    def finish(index: Expr, value: Expr) -> Expr:
        if layer.kind == "average":
            pixels = window.count_pixels(k, k.unravel_index(index, shape)[0])
            value = _average(k, value, pixels)
        if isinstance(layer, PoolF32Layer):
            return bound(k, value, layer.bounds)
        return clamp(value, layer.activation_min, layer.activation_max)

    reduce = partial(
        _write_reduction,
        k,
        epilogue,
        terms=window.taps,
        load_finisher=lambda index: partial(finish, index),
    )
    if layer.kind == "average":
        in_order = isinstance(layer, PoolF32Layer) and layer.in_order
        reduce(start=lambda _: _find_zero(x), take_term=add_pixel, in_order=in_order)
    else:
        reduce(
            start=lambda index: read_nearest(index, as_expr(0)),
            take_term=lambda index, tap, total: larger(total, read_nearest(index, tap)),
            merge=larger,
        )


def _average(k: GpuKernel, total: Expr, count: Expr) -> Expr:
    if total.type == FLOAT:
        return total / to_float(count)
    sign = k.let(select(total < 0, -1, 1))
    return sign * ((sign * total + (count >> 1)) / call("max", count, 1))


_OverAxes = layers.ReduceLayer | ReduceF32Layer | MinMaxLayer


def _read_term(k: GpuKernel, layer: _OverAxes, x: GpuTensor, index: Expr, term: Expr) -> Expr:
    """Return a term of the output `index` of a reduction over axes."""
    coordinates = k.unravel_index(index, [count for count, _ in layer.kept])
    coordinates += k.unravel_index(term, [count for count, _ in layer.reduced])
    return k.let(x[offset(coordinates, [stride for _, stride in (*layer.kept, *layer.reduced)])])


def _count_terms(layer: _OverAxes) -> int:
    return prod(count for count, _ in layer.reduced)


def _has_adjacent_terms(layer: _OverAxes) -> bool:
    return any(stride == 1 and count > 1 for count, stride in layer.reduced)


def write_sum(
    k: GpuKernel, layer: layers.ReduceLayer | ReduceF32Layer, epilogue: Epilogue, x: GpuTensor
) -> None:
    """Write a mean or a sum over axes."""
    terms = _count_terms(layer)

    def finish(total: Expr) -> Expr:
        if isinstance(layer, ReduceF32Layer):
            return total / float(terms) if layer.mean else total
        value = rescale(k, total - layer.input_zero_point * terms, layer.multiplier, layer.shift)
        return clamp(value + layer.output_zero_point, *RANGES[layer.dtype])

    _write_reduction(
        k,
        epilogue,
        terms=terms,
        start=lambda _: _find_zero(x),
        take_term=lambda index, term, total: total + _read_term(k, layer, x, index, term),
        load_finisher=lambda _: finish,
        in_order=isinstance(layer, ReduceF32Layer) and layer.in_order,
        has_adjacent_terms=_has_adjacent_terms(layer),
    )


def write_extreme(k: GpuKernel, layer: MinMaxLayer, epilogue: Epilogue, x: GpuTensor) -> None:
    """Write a maximum or a minimum over axes, or the position of the first such element."""
    read = partial(_read_term, k, layer, x)

    def choose(a: Expr, b: Expr) -> Expr:
        extreme = larger(a, b) if layer.largest else smaller(a, b)
        return select(b.equals(b), extreme, b) if b.type == FLOAT else extreme  # NaN stays

    def find_position(index: Expr) -> Expr:
        best = k.declare(read(index, as_expr(0)))
        position = k.declare(0)
        with k.loop(_count_terms(layer)) as term:
            value = read(index, term)
            with k.branch(value > best if layer.largest else value < best):
                k.assign(best, value)
                k.assign(position, term)
        return position

    if layer.index is not None:
        write_each_element(k, epilogue, find_position)
        return
    _write_reduction(
        k,
        epilogue,
        terms=_count_terms(layer),
        start=lambda index: read(index, as_expr(0)),
        take_term=lambda index, term, total: choose(total, read(index, term)),
        merge=choose,
        load_finisher=lambda _: k.let,
        has_adjacent_terms=_has_adjacent_terms(layer),
    )
