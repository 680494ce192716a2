"""CONV_2D and FULLY_CONNECTED of int16 on the ESP32-S3's vector unit.

Each window is split into its high and its low bytes, and both pass through the dot products of
int8. So the weights are read from flash as they are, and a sum may have more than 32 bits.

A *tile* is the pixels that are computed at a time. The scratch has their sums, and then their
windows.
"""

from __future__ import annotations

from dataclasses import replace
from functools import cache

from tinymlaas.compiler.kernels.common.code import KernelCode, Snippet
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.geometry import geometry_of
from tinymlaas.compiler.kernels.common.pie.assembly import (
    base_snippets,
    copy_snippet,
    repeat,
    vector_constants,
    write_statement,
)
from tinymlaas.compiler.kernels.common.pie.dot import count_spare_bytes, pad_column
from tinymlaas.compiler.kernels.common.pie.rescale import SUM_BYTES, int16_rescale_snippets
from tinymlaas.compiler.kernels.common.templates import render_body, render_shared
from tinymlaas.compiler.kernels.convolution.pie import (
    choose_tile,
    dot_snippets,
    find_unsuited_shape,
    plan_gather,
)
from tinymlaas.compiler.layers import ConvS16Layer
from tinymlaas.compiler.packers.pie import LANES, VECTOR_BYTES
from tinymlaas.compiler.packers.pie_int16 import pack_conv_s16


def conv(
    layer: ConvS16Layer, function: str, context: KernelContext, *, in_segment: bool = False
) -> KernelCode | None:
    """Return the kernel; None if its scratch is too large.

    With `in_segment`, the layer is the part of `segments.py`.
    """
    if reason := find_unsuited_shape(layer):
        return context.decline(reason)
    g = geometry_of(layer)
    taps = layer.weights[0].size
    # In bytes: a channel's padded weights; a window of int16; and a pixel's sums of eight channels,
    # for the high and for the low bytes.
    row_bytes = pad_column(taps)
    window_bytes = 2 * row_bytes
    sum_bytes = 2 * SUM_BYTES
    # The split needs room for one more window.
    fixed_bytes = max(0, window_bytes - sum_bytes) + VECTOR_BYTES
    if window_bytes + sum_bytes + fixed_bytes > context.budget.max_bytes:
        return None
    tile = choose_tile(
        g,
        row_bytes,
        window_bytes + sum_bytes,
        context.budget.free_bytes - fixed_bytes,
        context.budget.max_bytes - fixed_bytes,
    )
    # The sums end in the place of the first window, which the split leaves free.
    windows_at = max(0, tile * sum_bytes - window_bytes)
    # The code that copies windows counts bytes, so each int16 channel counts as two.
    in_bytes = replace(g, channels=2 * g.channels)
    copies, gather = plan_gather(in_bytes, copy_snippet(), in_segment=in_segment)
    dots = dot_snippets(row_bytes)
    body = render_body(
        "convolution/fast_pie_layer_s16.c.j2",
        function=function,
        g=in_bytes,
        tile=tile,
        taps=2 * taps,
        column=window_bytes,
        windows_at=windows_at,
        dot=dots[-1].name,
        zero=0,
        # A `short` scaling follows the rule of int8 layers, as TFLite does for an int32 bias.
        short_sums=layer.scaling.short,
        **gather,
    )
    rescale = int16_rescale_snippets(in_halves=True)
    spare = count_spare_bytes(row_bytes, g.out_channels)
    return KernelCode(
        function,
        body,
        vector_constants(function, pack_conv_s16, layer, context, column=row_bytes, spare=spare),
        # The dot products of long columns load a vector beyond the last.
        scratch_bytes=windows_at + (tile + 1) * window_bytes + VECTOR_BYTES,
        snippets=(*base_snippets(), *copies, _split_snippet(), *rescale, *dots),
        alignment=4 if g.out_channels % LANES else VECTOR_BYTES,
        library=("nn_scaling_s16.h",),
    )


@cache
def _split_snippet() -> Snippet:
    """Return the C that splits each window of int16 into its high and its low bytes."""
    # Unzipping 16 inputs puts their low bytes into q0, and their high bytes into q1. The XOR makes
    # the low bytes signed, by subtracting 128.
    split_vector = [
        "ee.vld.128.ip q0, a2, 16",
        "ee.vld.128.ip q1, a2, 16",
        "ee.vunzip.8 q0, q1",
        "ee.xorq q0, q0, q2",
        "ee.vst.128.ip q1, a3, 16",
        "ee.vst.128.ip q0, a4, 16",
    ]
    # The windows are split from the last to the first, each into the place of the next.
    window = ["add a4, a3, a8", *repeat("a6", split_vector), "sub a3, a2, a9", "sub a2, a3, a9"]
    statement = write_statement(
        ["ee.vld.128.ip q2, a3, 0", *repeat("a5", window)],
        a2="end - 2 * column",
        a3="end",  # the high bytes
        a4=0,  # the low bytes
        a5="pixels",
        a6="column >> 4",
        a8="column",
        a9="2 * column",
    )
    return render_shared("convolution/fast_pie_split.c.j2", "tk_pie_split", statement=statement)
