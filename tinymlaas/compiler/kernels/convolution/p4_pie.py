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
from tinymlaas.compiler.kernels.common.pie.rescale import (
    shorten_long_shifts,
    wide_rescale_snippets,
)
from tinymlaas.compiler.kernels.common.templates import render_body, render_shared
from tinymlaas.compiler.kernels.common.updatable import unmasked
from tinymlaas.compiler.kernels.convolution.pie import (
    choose_alignment,
    choose_tile,
    find_padding_byte,
    find_unsuited_shape,
    plan_gather,
)
from tinymlaas.compiler.kernels.convolution.segments import copy_run_snippet
from tinymlaas.compiler.layers import ConvLayer
from tinymlaas.compiler.packers.pie import VECTOR_BYTES, pack_for_p4

LANES = VECTOR_BYTES
_SUM_BYTES = 4 * LANES  # of a pixel, in scratch
_VECTORS_A_TURN = 2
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
    if reason := find_unsuited_shape(layer) or find_idle_lanes(layer):
        return context.decline(reason)
    g = geometry_of(layer)
    taps = layer.weights[0].size
    column = round_up(taps, VECTOR_BYTES)
    pixel_bytes = column + _SUM_BYTES
    if pixel_bytes > context.budget.max_bytes:
        return None
    tile = choose_tile(g, column, pixel_bytes, context.budget.free_bytes, context.budget.max_bytes)
    rescale = wide_rescale_snippets(layer.quant, context)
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
        routine="",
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
        vector_constants(
            function, pack_for_p4, shorten_long_shifts(unmasked(layer), context), context
        ),
        scratch_bytes=tile * pixel_bytes,
        snippets=(*p4.base_snippets(), *copies, *rescale, *dots),
        alignment=choose_alignment(g),
        in_place=g.pointwise,
    )


def find_idle_lanes(layer: ConvLayer) -> str:
    """Return why a layer would leave too many of 16 lanes idle; empty if it does not."""
    is_short = layer.weights[0].size <= _MAX_TAPS_OF_FEW_CHANNELS
    fewest = _MIN_CHANNELS if is_short else _FEW_CHANNELS
    return f"it has fewer than {fewest} output channels" if len(layer.weights) < fewest else ""


@cache
def _dot_snippets(taps: int) -> tuple[Snippet, ...]:
    """Return the C that sums `taps` products for 16 channels. The last is the function to call."""
    turns, rest = divmod(taps, _VECTORS_A_TURN * VECTOR_BYTES)
    # For each pixel, a6 walks through the weights, whose first two vectors are loaded ahead.
    pixel = ["mov a6, a3", "ee.vld.128.ip q0, a6, 16", "ee.vld.128.ip q1, a6, 16", "ee.zero.qacc"]
    turn = _multiply_inputs(_VECTORS_A_TURN * VECTOR_BYTES)
    pixel += p4.repeat("a8", turn) if turns > 1 else turn * turns
    pixel += [*_multiply_inputs(rest), *p4.store_sums("a4", "a5")]
    statement = p4.write_statement(
        p4.repeat_until("a4", "a9", pixel),
        a2="columns",
        a3="weights",
        a4="sums",
        a5="sums + 8 * pixels",
        a8=turns,
        a9="sums + 8 * pixels",
    )
    name = f"tk_pie_dot_{taps}"
    return (
        render_shared("convolution/fast_p4_scalar_dot.c.j2", "tk_pie_scalar_dot"),
        render_shared("convolution/fast_p4_dot.c.j2", name, statement=statement, taps=taps),
    )


def _multiply_inputs(count: int) -> list[str]:
    """Return the assembly for the next `count` inputs of a column.

    Weights alternate between q0 and q1, so that each is loaded two instructions before its use.
    """
    lines = []
    for tap in range(count):
        lane = tap % VECTOR_BYTES
        lines += [] if lane else ["ee.vld.128.ip q2, a2, 16"]
        lines.append(f"ee.vsmulas.s8.qacc.ld.incp q{tap % 2}, a6, q{tap % 2}, q2, {lane}")
    return lines
