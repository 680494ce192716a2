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
from tinymlaas.compiler.kernels.common.pie.rescale import (
    shorten_long_shifts,
    wide_rescale_snippets,
)
from tinymlaas.compiler.kernels.common.pie.units import Unit
from tinymlaas.compiler.kernels.depthwise.pie import (
    VectorUnit,
    copy_rows_snippet,
    count_band_pitch,
    write_kernel,
)
from tinymlaas.compiler.layers import DepthwiseLayer
from tinymlaas.compiler.packers.pie import VECTOR_BYTES, pack_for_p4


def kernel(layer: DepthwiseLayer, function: str, context: KernelContext) -> KernelCode | None:
    """Return the depthwise kernel for the vector unit; None if it does not suit the layer."""
    unit = VectorUnit(
        lanes=VECTOR_BYTES,
        snippets=(*p4.base_snippets(), p4.copy_snippet()),
        load=copy_rows_snippet(Unit.P4),
        write_windows=_write_windows,
        rescale=wide_rescale_snippets(layer.quant, context),
        packer=pack_for_p4,
    )
    return write_kernel(shorten_long_shifts(layer, context), function, context, unit)


def _write_windows(g: Geometry) -> str:
    """Return the inline assembly that computes the sums of several output rows."""
    # a2 and a3 walk through a window's inputs and weights. The steps in bytes are: a8 to the next
    # tap of a row, a9 from its last tap to the next row, a10 from a window's last tap to the next
    # window, and a11 from the end of an output row to the start of the next.
    pitch = count_band_pitch(g)
    to_last_column = (g.window_width - 1) * g.dilation_x
    to_last_row = (g.window_height - 1) * g.dilation_y * pitch
    row = ["add a13, a4, a12", *p4.repeat_until("a4", "a13", _sum_window(g)), "add a2, a2, a11"]
    return p4.write_statement(
        p4.repeat("a6", row),
        a2="band",
        a4="sums",
        a5=f"sums + {8 * g.out_width} * rows",
        a6="rows",
        a8=VECTOR_BYTES * g.dilation_x,
        a9=VECTOR_BYTES * (g.dilation_y * pitch - to_last_column),
        a10=VECTOR_BYTES * (g.step_x - to_last_row - to_last_column),
        a11=VECTOR_BYTES * (g.step_y * pitch - g.out_width * g.step_x),
        a12=32 * g.out_width,
        a14="weights",
    )


def _sum_window(g: Geometry) -> list[str]:
    """Return the assembly that sums the window at a2 with the weights at a14, and stores the sums.

    Inputs alternate between q4 and q5, and weights between q0 and q1. The last product loads the
    vector after the weights, which is the band's first.
    """
    taps = g.window_height * g.window_width

    def load(tap: int) -> str:
        step = "a10" if tap == taps - 1 else "a8" if (tap + 1) % g.window_width else "a9"
        return f"ee.vld.128.xp q{4 + tap % 2}, a2, {step}"

    lines = ["mov a3, a14", "ee.vld.128.ip q0, a3, 16", load(0), "ee.zero.qacc"]
    for tap in range(taps):
        lines += [load(tap + 1)] if tap + 1 < taps else []
        lines.append(f"ee.vmulas.s8.qacc.ld.ip q{1 - tap % 2}, a3, 16, q{4 + tap % 2}, q{tap % 2}")
    return [*lines, *p4.store_sums("a4", "a5")]
