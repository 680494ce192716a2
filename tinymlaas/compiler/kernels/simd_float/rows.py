"""Writes the vector kernels that combine many floats: softmax, normalisation, means and pools."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from math import prod

from tinymlaas.compiler.kernels.common.code import Constant, KernelCode, body_of
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.vectors import simd_set_of
from tinymlaas.compiler.kernels.simd_float.functions import (
    Function,
    gains_from_wide,
    make_kernel,
    render_function,
)
from tinymlaas.compiler.layers.float32 import (
    UNBOUNDED,
    PoolF32Layer,
    ReduceF32Layer,
    SoftmaxF32Layer,
)
from tinymlaas.compiler.layers.indexing import MinMaxLayer
from tinymlaas.compiler.layers.normalisation import LayerNormF32Layer
from tinymlaas.compiler.strides import merge
from tinymlaas.contract.tensors import DType

_MAX_GROUP_VECTORS = 4  # that are combined side by side, so that none waits for its last result


def softmax(layer: SoftmaxF32Layer, function: str, context: KernelContext) -> KernelCode | None:
    """Return the kernel; None if the sum must keep its order, or an exponent may be positive."""
    if layer.in_order:
        return context.decline("a dynamic-range layer depends on the order of its sum")
    if layer.beta <= 0:
        return None
    snippet = render_function(
        "simd_float/softmax.c.j2", "softmax", simd_set_of(context), layer=layer
    )
    return replace(_call(snippet, function, context), in_place=True)


def layer_norm(layer: LayerNormF32Layer, function: str, context: KernelContext) -> KernelCode:
    """Return the kernel of a layer normalisation."""
    vectors = simd_set_of(context)
    snippet = render_function("simd_float/layer_norm.c.j2", "layer_norm", vectors, layer=layer)
    arrays = {f"{function}_gains": layer.gains, f"{function}_offsets": layer.offsets}
    constants = [Constant(name, data) for name, data in arrays.items() if data is not None]
    names = ", ".join("NULL" if data is None else name for name, data in arrays.items())
    call = f"{snippet.fastest}((const float *)in, {names}, (float *)out);"
    return make_kernel(function, body_of([call]), vectors, [snippet], constants, in_place=True)


def reduce(
    layer: ReduceF32Layer | MinMaxLayer, function: str, context: KernelContext
) -> KernelCode | None:
    """Return the kernel of a sum, mean or extreme; None unless it is over one run of axes.

    Either the terms of a result, or the results, must lie side by side in the input.
    """
    if isinstance(layer, MinMaxLayer):
        if layer.dtype is not DType.FLOAT32 or layer.index:
            return None
        kind = "largest" if layer.largest else "smallest"
    else:
        kind = "mean" if layer.mean else "sum"
    vectors = simd_set_of(context)
    counts, (steps,) = merge([n for n, _ in layer.kept], [step for _, step in layer.kept])
    terms, (term_steps,) = merge([n for n, _ in layer.reduced], [step for _, step in layer.reduced])
    if len(terms) != 1 or not prod(counts) * terms[0]:
        return None
    render_reduction = partial(
        render_function, kind=kind, counts=counts, steps=steps, terms=terms[0]
    )
    if steps[-1:] == (1,) and counts[-1] >= vectors.lanes:
        is_pairwise = isinstance(layer, ReduceF32Layer) and layer.pairwise
        snippet = render_reduction(
            "simd_float/reduce_columns.c.j2",
            "reduce",
            vectors,
            term_step=term_steps[0],
            is_pairwise=is_pairwise,
            group=_count_group_vectors(counts[-1], vectors.lanes),
        )
    elif term_steps == (1,) and terms[0] >= vectors.lanes and not getattr(layer, "in_order", False):
        snippet = render_reduction("simd_float/reduce_rows.c.j2", "reduce", vectors)
    else:
        return None
    return _call(snippet, function, context)


def pool(layer: PoolF32Layer, function: str, context: KernelContext) -> KernelCode | None:
    """Return the kernel; None if the channels fill no vector, or a part of an image is long."""
    vectors = simd_set_of(context)
    images, height, width, channels = layer.input_shape
    is_global = layer.window == (height, width) and layer.output_shape[1:3] == (1, 1)
    is_plain = layer.bounds == UNBOUNDED and not any(layer.padding)
    if layer.kind == "average" and is_global and is_plain:
        output_axes = ((images, height * width * channels), (channels, 1))
        mean = ReduceF32Layer(output_axes, ((height * width, channels),), True, not layer.pairwise)
        return reduce(mean, function, context)
    if channels < vectors.lanes or layer.pairwise:
        return None
    snippet = render_function(
        "simd_float/pool.c.j2",
        "pool",
        vectors,
        wide=gains_from_wide(vectors, channels),
        layer=layer,
        count_group_vectors=partial(_count_group_vectors, channels),
    )
    return _call(snippet, function, context)


def _count_group_vectors(channels: int, lanes: int) -> int:
    """Return the size of the fewest equal groups of vectors that cover `channels`."""
    whole_vectors = channels // lanes
    groups = -(-channels // (min(whole_vectors, _MAX_GROUP_VECTORS) * lanes))
    return -(-channels // (groups * lanes))


def _call(snippet: Function, function: str, context: KernelContext) -> KernelCode:
    call = f"{snippet.fastest}((const float *)in, (float *)out);"
    return make_kernel(function, body_of([call]), simd_set_of(context), [snippet])
