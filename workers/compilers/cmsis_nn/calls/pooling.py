"""Generates the CMSIS-NN calls for int8 and int16 pooling and softmax."""

from __future__ import annotations

from dataclasses import replace
from math import prod

from tinymlaas.compiler import layers
from tinymlaas.compiler.kernels.common.code import braces
from tinymlaas.compiler.kernels.pooling.generic import pool_s8
from tinymlaas.compiler.layers.lookup_tables_s16 import exponential, reciprocal
from tinymlaas.workers.compilers.cmsis_nn.calls.call import (
    IN_S16,
    OUT_S16,
    Call,
    CallSite,
    NoKernel,
    in_loops,
    pointer_at,
)
from tinymlaas.workers.compilers.source_trees.arm_tree import (
    FIXED_SOFTMAX_S16,
    MAX_SOFTMAX_S16_SIZE,
)


def pool(layer: layers.PoolLayer | layers.PoolS16Layer, site: CallSite) -> Call:
    """Generate a CMSIS-NN pooling call for each image, since older releases take no batch."""
    if isinstance(layer, layers.PoolS16Layer):
        # An int16 layer wraps an ordinary one, which has the shapes and the window.
        layer = layer.pool
        bits = 16
        source = IN_S16
        target = OUT_S16
    else:
        bits = 8
        source = "in"
        target = "out"
    kernel = site.require(f"arm_{'avgpool' if layer.kind == 'average' else 'max_pool'}_s{bits}")
    (batch, *input_image) = layer.input_shape
    output_image = layer.output_shape[1:]
    single_image_layer = replace(
        layer, input_shape=(1, *layer.input_shape[1:]), output_shape=(1, *output_image)
    )
    loops = (batch,) if batch > 1 else ()
    if loops:
        source = pointer_at(source, (prod(input_image),))
        target = pointer_at(target, (prod(output_image),))
    statement = f"{kernel}(&ctx, &params, &input, {source}, &filter, &output, {target});"
    # Only an average needs scratch memory.
    size = site.buffer_size(kernel, "output.w, output.c") if layer.kind == "average" else "0"
    return replace(
        # Only the parameter structs of our int8 call are used, which are the same for int16.
        Call.of(pool_s8(single_image_layer, site.function), size),
        statements=in_loops(loops, statement),
    )


def softmax(layer: layers.SoftmaxLayer, site: CallSite) -> Call:
    """Generate the CMSIS-NN call for an int8 softmax."""
    numbers = f"{layer.rows}, {layer.size}, {layer.multiplier}, {layer.shift}, {layer.diff_min}"
    return Call([f"{site.require('arm_softmax_s8')}(in, {numbers}, out);"], in_place=True)


def softmax_s16(layer: layers.SoftmaxS16Layer, site: CallSite) -> Call:
    """Generate the CMSIS-NN call for an int16 softmax, using TFLite's lookup tables."""
    can_overflow = not 1 < layer.size <= MAX_SOFTMAX_S16_SIZE
    if can_overflow and not site.tree.source_contains(*FIXED_SOFTMAX_S16):
        rows = "one element" if layer.size == 1 else f"over {MAX_SOFTMAX_S16_SIZE} elements"
        raise NoKernel(f"before CMSIS-NN 8.1, arm_softmax_s16 can overflow for rows of {rows}")
    numbers = f"{layer.rows}, {layer.size}, {layer.multiplier}, {layer.shift}"
    # The C names of the two arrays below: the tables of the exponential and of the reciprocal.
    tables = braces(f"{site.function}_e", f"{site.function}_r")
    statements = [
        f"const cmsis_nn_softmax_lut_s16 tables = {tables};",
        f"{site.require('arm_softmax_s16')}({IN_S16}, {numbers}, &tables, {OUT_S16});",
    ]
    return Call(statements, arrays={"e": exponential(), "r": reciprocal()}, in_place=True)
