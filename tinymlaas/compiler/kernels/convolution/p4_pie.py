"""CONV_2D and FULLY_CONNECTED on the ESP32-P4's vector unit, at 16 MACs an instruction.

Windows are copied into columns as for the ESP32-S3. Here each lane sums one output channel: an
instruction multiplies one input with its 16 weights, and loads later weights straight from flash.

A *column* is one pixel's window in scratch, and a *tile* the pixels that are computed at a time.
QACC is the accumulator that has a sum for each lane.
"""

from __future__ import annotations

from functools import cache

from tinymlaas.compiler.kernels.common.code import KernelCode, Snippet
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.geometry import geometry_of
from tinymlaas.compiler.kernels.common.pack import round_up
from tinymlaas.compiler.kernels.common.pie import p4
from tinymlaas.compiler.kernels.common.pie.assembly import vector_constants
from tinymlaas.compiler.kernels.common.templates import render_body, render_shared
from tinymlaas.compiler.kernels.convolution.pie import (
    choose_tile,
    find_padding_byte,
    find_unsuited_shape,
    plan_gather,
)
from tinymlaas.compiler.kernels.convolution.segments import copy_run_snippet
from tinymlaas.compiler.layers import ConvLayer
from tinymlaas.compiler.packers.p4_pie import LANES, pack_weighted
from tinymlaas.compiler.packers.pie import VECTOR_BYTES

# Idle lanes take flash and time as if they were channels.
_MIN_CHANNELS = 3
_FEW_CHANNELS = LANES // 2
# A layer with more taps than this needs at least `_FEW_CHANNELS` output channels.
_MAX_TAPS_OF_FEW_CHANNELS = 512


def conv(
    layer: ConvLayer, function: str, context: KernelContext, *, in_segment: bool = False
) -> KernelCode | None:
    """Return the vector unit's convolution; None if its scratch is too large.

    With `in_segment`, the layer is the part of `segments.py`.
    """
    if reason := find_unsuited_shape(layer):
        return context.decline(reason)
    g = geometry_of(layer)
    taps = layer.weights[0].size
    fewest = _MIN_CHANNELS if taps <= _MAX_TAPS_OF_FEW_CHANNELS else _FEW_CHANNELS
    if g.out_channels < fewest:
        return context.decline(f"it has fewer than {fewest} output channels")
    column = round_up(taps, VECTOR_BYTES)
    pixel_bytes = column + p4.SUM_BYTES
    if pixel_bytes > context.budget.max_bytes:
        return None
    tile = choose_tile(g, column, pixel_bytes, context.budget.free_bytes, context.budget.max_bytes)
    rescale = p4.rescale_snippets(layer.quant, context)
    dots = _dot_snippets(taps)
    copies, gather = plan_gather(g, p4.copy_snippet(), in_segment=in_segment)
    if in_segment:
        copies = (copy_run_snippet(),)
        gather["by_words"] = True
    body = render_body(
        "convolution/fast_pie_layer.c.j2",
        function=function,
        g=g,
        tile=tile,
        column=column,
        taps=taps,
        lanes=LANES,
        copies_windows=True,
        widens=False,
        # The bytes of one channel's weights, which are not padded here.
        stored=taps,
        dot=dots[-1].name,
        rescale=rescale[-1].name,
        zero=find_padding_byte(layer, context),
        **gather,
    )
    return KernelCode(
        function,
        body,
        vector_constants(function, pack_weighted, layer, context),
        scratch_bytes=tile * pixel_bytes,
        library=p4.LIBRARY,
        snippets=(*p4.base_snippets(), *copies, *rescale, *dots),
        alignment=p4.choose_alignment(g.channels),
        in_place=g.pointwise,
    )


@cache
def _dot_snippets(taps: int) -> tuple[Snippet, ...]:
    """Return the C that sums `taps` products for 16 channels. The last is the function to call."""
    vectors, rest = divmod(taps, VECTOR_BYTES)
    # For each pixel, a4 walks through the weights, whose first two vectors are loaded ahead. t0
    # counts the column's whole vectors, and a5 is the step of 16 bytes.
    pixel = [
        "mv a4, a1",
        "esp.vld.128.xp q0, a4, a5",
        "esp.vld.128.xp q1, a4, a5",
        "esp.zero.qacc",
    ]
    full_vector_macs = _multiply_inputs(VECTOR_BYTES)
    pixel += (
        [f"li t0, {vectors}", *p4.repeat("t0", full_vector_macs)]
        if vectors > 1
        else full_vector_macs * vectors
    )
    pixel += _multiply_inputs(rest) if rest else []
    statement = p4.write_statements(
        p4.repeat("a3", [*pixel, *p4.STORE_SUMS]),
        a0="columns",
        a1="weights",
        a2="sums",
        a3="pixels",
        a4=0,
        a5=VECTOR_BYTES,
        t0=0,
    )
    name = f"tk_pie_dot_{taps}"
    return (
        render_shared("convolution/fast_p4_scalar_dot.c.j2", "tk_pie_scalar_dot"),
        render_shared("convolution/fast_p4_dot.c.j2", name, statement=statement, taps=taps),
    )


def _multiply_inputs(count: int) -> list[str]:
    """Return the assembly for the first `count` inputs of the next vector of a column.

    Weights alternate between q0 and q1, so that each is loaded two instructions before its use.
    """
    products = (
        f"esp.vsmulas.s8.qacc.ld.incp q{n % 2}, a4, q{n % 2}, q2, {n}" for n in range(count)
    )
    return ["esp.vld.128.xp q2, a0, a5", *products]
