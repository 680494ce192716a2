"""DEPTHWISE_CONV_2D on the ESP32-P4's vector unit, for 16 channels at a time.

It works in the same bands of rows as on the ESP32-S3, but its lanes stay bytes.

A *band* is the padded input rows that are in scratch together; there each pixel is one vector, with
a channel in each lane. A *tap* is one position of the window, and the *pitch* the pixels of a row
of the band.
"""

from __future__ import annotations

from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.geometry import Geometry
from tinymlaas.compiler.kernels.common.pie import p4
from tinymlaas.compiler.kernels.common.templates import render_shared
from tinymlaas.compiler.kernels.depthwise.pie import VectorUnit, count_band_pitch, write_kernel
from tinymlaas.compiler.layers import DepthwiseLayer
from tinymlaas.compiler.packers.p4_pie import LANES, pack_weighted
from tinymlaas.compiler.packers.pie import VECTOR_BYTES


def kernel(layer: DepthwiseLayer, function: str, context: KernelContext) -> KernelCode | None:
    """Return the depthwise kernel for the vector unit; None if it does not suit the layer."""
    unit = VectorUnit(
        lanes=LANES,
        snippets=(*p4.base_snippets(), p4.copy_snippet()),
        load=render_shared("depthwise/fast_pie_rows.c.j2", "tk_pie_copy_rows"),
        write_windows=_write_windows,
        rescale=p4.rescale_snippets(layer.quant, context),
        packer=pack_weighted,
        library=p4.LIBRARY,
        chosen_at_run_time=True,
    )
    return write_kernel(layer, function, context, unit)


def _write_windows(g: Geometry) -> str:
    """Return the inline assembly that computes the sums of several output rows."""
    # a0 and a1 walk through a window's inputs and weights, and t4 counts a row's pixels down.
    # The steps in bytes are: a4 to the next tap of a row, a5 from its last tap to the next row,
    # t2 to the next window, and t3 from the end of an output row to the start of the next.
    pitch = count_band_pitch(g)
    row = ["mv t4, t5", *p4.repeat("t4", [*_sum_window(g), "add t0, t0, t2"]), "add t0, t0, t3"]
    return p4.write_statements(
        p4.repeat("t6", row),
        a0=0,
        a1=0,
        a2="sums",
        a3=VECTOR_BYTES,
        a4=VECTOR_BYTES * g.dilation_x,
        a5=VECTOR_BYTES * (g.dilation_y * pitch - (g.window_width - 1) * g.dilation_x),
        t0="band",
        t1="weights",
        t2=VECTOR_BYTES * g.step_x,
        t3=VECTOR_BYTES * (g.step_y * pitch - g.out_width * g.step_x),
        t4=0,
        t5=g.out_width,
        t6="rows",
    )


def _sum_window(g: Geometry) -> list[str]:
    """Return the assembly that sums the window at t0 with the weights at t1, and stores the sums.

    Inputs alternate between q4 and q5, and weights between q0 and q1. The last product loads the
    vector after the weights, which is the band's first.
    """
    taps = g.window_height * g.window_width

    def load(tap: int) -> str:
        return f"esp.vld.128.xp q{4 + tap % 2}, a0, {'a4' if (tap + 1) % g.window_width else 'a5'}"

    lines = ["mv a0, t0", "mv a1, t1", "esp.vld.128.xp q0, a1, a3", load(0), "esp.zero.qacc"]
    for tap in range(taps):
        lines += [load(tap + 1)] if tap + 1 < taps else []
        lines.append(f"esp.vmulas.s8.qacc.ld.xp q{1 - tap % 2}, a1, a3, q{4 + tap % 2}, q{tap % 2}")
    return [*lines, *p4.STORE_SUMS]
