"""Writes the integer kernels of float dense layers, convolutions, matrix products and gates.

They are for cores without an FPU. Products are added in fixed point, and only their sum becomes a
float. `packers.soft_float` explains how the weights are stored for that.

A *run* is the adjacent inputs of a window that one call multiplies. At most `MAX_TAPS` products are
added as integers before their sum is rounded.
"""

from __future__ import annotations

from dataclasses import replace
from math import inf, prod

import numpy as np

from tinymlaas.compiler.kernels.common import curves
from tinymlaas.compiler.kernels.common.code import KernelCode, Snippet
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.templates import render_body, render_shared
from tinymlaas.compiler.kernels.common.updatable import packed_constants
from tinymlaas.compiler.layers.float32 import (
    UNBOUNDED,
    Bounds,
    ConvF32Layer,
    DepthwiseF32Layer,
    RecurrentF32Layer,
)
from tinymlaas.compiler.layers.matmul import MatMulF32Layer
from tinymlaas.compiler.packers.float32 import count_first_rows, pack_depthwise
from tinymlaas.compiler.packers.soft_float import MAX_TAPS, pack_conv, pack_recurrent
from tinymlaas.targets.core_record import CoreFamily, CoreRecord

# A fixed-point sum is recomputed more precisely if the magnitudes of its terms add up to a number
# with fewer bits than this.
_MIN_SUM_BITS = 23
_SUMS = "nn_sum"  # the snippet that all these kernels need
# If a window has fewer contiguous inputs than this, it is faster to copy it to scratch than to add
# up partial sums.
_MIN_CONTIGUOUS_INPUTS = 48


def convolution(layer: ConvF32Layer, function: str, context: KernelContext) -> KernelCode:
    """Return the kernel of a dense layer or convolution.

    It reads each window directly from the input, or copies it to scratch if its rows are short.
    """
    constants = packed_constants(function, pack_conv, layer, context)
    layer = _as_1d_convolution(layer)
    channels, rows, columns, depth = layer.weights.shape
    taps = rows * columns * depth
    run = columns * depth if layer.dilation[1] == 1 else depth
    copies = run < min(taps, _MIN_CONTIGUOUS_INPUTS)
    if copies:
        run = taps
    # Unless one call computes a pixel, its results start as the biases and each call adds to them.
    accumulates = run < taps or run > MAX_TAPS or layer.residual or _may_have_empty_window(layer)
    clamp_call, clamp_snippets = _write_clamp_call(layer.bounds)
    facts = {"run": run, "copies": copies, "accumulates": accumulates, "most_taps": MAX_TAPS}
    return KernelCode(
        function,
        render_body(
            "soft_float/convolution.c.j2", name=function, layer=layer, bounding=clamp_call, **facts
        ),
        constants,
        scratch_bytes=4 * ((channels if accumulates else 0) + (taps if copies else 0)),
        snippets=(summation_snippet(context.core), _matmul_snippet(context.core), *clamp_snippets),
        in_place=layer.residual,
        # A residual is added in place, but the output must not overlap input 0, the image.
        preserved=(0,),
    )


def depthwise(layer: DepthwiseF32Layer, function: str, context: KernelContext) -> KernelCode:
    """Return a depthwise kernel. Channels share no inputs, so it uses no shared exponent."""
    clamp_call, clamp_snippets = _write_clamp_call(layer.bounds)
    return KernelCode(
        function,
        render_body("soft_float/depthwise.c.j2", name=function, layer=layer, bounding=clamp_call),
        packed_constants(function, pack_depthwise, layer, context, block=1),
        snippets=(
            summation_snippet(context.core),
            render_shared("soft_float/dot.c.j2", "nn_dot"),
            *clamp_snippets,
        ),
    )


def matmul(layer: MatMulF32Layer, function: str, context: KernelContext) -> KernelCode:
    """Return the kernel for a product of two matrices, neither of which need be constant."""
    snippets = summation_snippet(context.core), render_shared("soft_float/dot.c.j2", "nn_dot")
    return KernelCode(
        function, render_body("soft_float/matmul.c.j2", layer=layer), snippets=snippets
    )


def recurrent(layer: RecurrentF32Layer, function: str, context: KernelContext) -> KernelCode:
    """Return the kernel of an LSTM or GRU with at most `MAX_TAPS` inputs and units.

    The matrix products and the activations use integers, and the few other operations floats.
    """
    # The recurrent weights have a row for each gate of each unit. The `first` rows can be
    # multiplied before any gate is known.
    rows = len(layer.weights[1])
    first = count_first_rows(layer)
    functions = {kind: curves.curve_snippet(kind, helium=False) for kind in ("logistic", "tanh")}
    functions["product"] = render_shared("soft_float/gates.c.j2", "nn_multiply_gates")
    names = {"exponentials": ""} | {role: snippet.name for role, snippet in functions.items()}
    # Rows are computed singly, and no matrix is rounded to int8. The product with the hidden state
    # lies at ``back_at`` in scratch, behind the gates' sums.
    facts = {"first": first, "width": 1, "back_at": rows, "rounded": {}}
    return KernelCode(
        function,
        render_body("recurrent/recurrent_f32.c.j2", name=function, layer=layer, **facts, **names),
        packed_constants(function, pack_recurrent, layer, context),
        scratch_bytes=4 * (rows + first),
        snippets=(
            summation_snippet(context.core),
            _matmul_snippet(context.core),
            *functions.values(),
        ),
        library=curves.activation_headers(helium=False),
    )


def is_soft_float_kernel(code: KernelCode) -> bool:
    """Return whether `code` is a float kernel that computes in integer arithmetic."""
    return any(snippet.name == _SUMS for snippet in code.snippets)


def summation_snippet(core: CoreRecord) -> Snippet:
    """Return the C for sums of floats, which all these kernels need."""
    return render_shared("soft_float/sums.c.j2", _SUMS, long_multiply=core.long_multiply)


def _matmul_snippet(core: CoreRecord) -> Snippet:
    """Return the matrix product, which takes as many inputs at a time as fit the registers."""
    has_many_registers = core.family is CoreFamily.RV32
    group = 4 if has_many_registers else 2 if core.long_multiply else 1
    limits = {"most_taps": MAX_TAPS, "least_bits": _MIN_SUM_BITS}
    return render_shared(
        "soft_float/matrix.c.j2", "nn_multiply", group=group, in_pairs=has_many_registers, **limits
    )


def _write_clamp_call(bounds: Bounds) -> tuple[str, tuple[Snippet, ...]]:
    """Return the C call that clamps the results at ``y`` to `bounds`, and the helper it needs.

    The call has a ``%d`` placeholder for the number of results. Both are empty without bounds.
    """
    if bounds == UNBOUNDED:
        return "", ()
    if bounds == (0.0, inf):
        return "nn_rectify(y, %d);", (
            render_shared("soft_float/bounds.c.j2", "nn_rectify", relu=True),
        )
    # The bounds are passed as their bit patterns, so that no float is compared.
    low, high = np.array(bounds, np.float32).view(np.uint32).tolist()
    call = f"nn_bound(y, %d, {low:#x}u, {high:#x}u);"
    return call, (render_shared("soft_float/bounds.c.j2", "nn_bound", relu=False),)


def _as_1d_convolution(layer: ConvF32Layer) -> ConvF32Layer:
    """Reshape a convolution whose window spans the image's width into a 1-D convolution.

    Each image row becomes one pixel, so longer runs of inputs are contiguous. Any other layer is
    returned unchanged.
    """
    images, height, width, depth = layer.input_shape
    channels, rows, columns, _ = layer.weights.shape
    top, left, bottom, right = layer.padding
    if columns != width or left or right:
        return layer
    return replace(
        layer,
        input_shape=(images, 1, height, width * depth),
        output_shape=(images, 1, prod(layer.output_shape[1:3]), channels),
        weights=layer.weights.reshape(channels, 1, rows, width * depth),
        stride=(1, layer.stride[0]),
        dilation=(1, layer.dilation[0]),
        padding=(0, top, 0, bottom),
    )


def _may_have_empty_window(layer: ConvF32Layer) -> bool:
    """Return whether a window may lie wholly in the padding."""
    rows, columns = layer.weights.shape[1:3]
    top, left, bottom, right = layer.padding
    return bool(max(top, bottom) >= rows or max(left, right) >= columns)
