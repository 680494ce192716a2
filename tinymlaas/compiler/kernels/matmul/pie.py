"""BATCH_MATMUL of int8 on the ESP32-S3's vector unit, at eight MACs an instruction.

Both operands have a zero point, so they are copied to scratch as int16, without it. Eight columns
of the second stay there while the rows of the first pass in tiles.

The *depth* is the number of products in one sum, and a *tile* the rows that are in scratch
together.
"""

from __future__ import annotations

from dataclasses import replace
from functools import cache

from tinymlaas.compiler.kernels.common.code import KernelCode, Snippet
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.masked_fields import mask_fields
from tinymlaas.compiler.kernels.common.pie.assembly import (
    base_snippets,
    load_unaligned,
    repeat,
    vector_constants,
    write_statement,
)
from tinymlaas.compiler.kernels.common.pie.dot import pad_column, write_dot_products
from tinymlaas.compiler.kernels.common.pie.rescale import SUM_BYTES, rescale_snippets
from tinymlaas.compiler.kernels.common.templates import render_kernel, render_shared
from tinymlaas.compiler.layers.matmul import MatMulLayer
from tinymlaas.compiler.packers.pie import LANES, pack_scale, requantisation_of

_MAX_DEPTH = 1 << 15  # its sums fit 32 bits
# The fewest MACs that repay the calls: of one row with up to eight columns, and of all rows.
_MIN_ROW_MACS = 16
_MIN_BAND_MACS = 128
_WORTH_RAM_ROWS = 16  # the rows of a tile for which this kernel may enlarge the arena


def matmul(layer: MatMulLayer, function: str, context: KernelContext) -> KernelCode | None:
    """Return the kernel, or None if it is unsuited or over the budget."""
    row_macs = min(layer.columns, LANES) * layer.depth
    if row_macs < _MIN_ROW_MACS or layer.rows * row_macs < _MIN_BAND_MACS:
        return context.decline("its matrices are too small")
    if layer.depth > _MAX_DEPTH:
        return context.decline(f"a result has over {_MAX_DEPTH:,} inputs")
    # In bytes: `line` is a row or column as int16, `band` is eight columns, and `row_bytes` is a
    # row with its sums.
    line = pad_column(2 * layer.depth)
    band = LANES * line
    row_bytes = line + SUM_BYTES
    room = min(
        context.budget.max_bytes - band,
        max(context.budget.free_bytes - band, _WORTH_RAM_ROWS * row_bytes),
    )
    if room < row_bytes or room // row_bytes * row_macs < _MIN_BAND_MACS:
        return None
    # Take the fewest tiles that fit, and make them equally tall.
    tiles = -(-layer.rows // (room // row_bytes))
    tile = -(-layer.rows // tiles)
    rescale = rescale_snippets(requantisation_of(layer), context)
    dot = _dot_snippet(line)
    # In an updatable module, `masked` has C expressions that read its trained scalars from
    # `numbers`.
    masked, numbers = mask_fields(layer, function, context)
    code = render_kernel(
        "matmul/fast_pie.c.j2",
        masked,
        function,
        tile=tile,
        width=line // 2,
        dot=dot.name,
        rescale=rescale[-1].name,
    )
    # Only an operand whose stride along the depth is 1 is widened by the vector unit.
    contiguous = any(layer.steps(position)[1] == 1 for position in (0, 1))
    return replace(
        code,
        constants=(*vector_constants(function, pack_scale, layer, context), *numbers),
        scratch_bytes=band + tile * row_bytes,
        snippets=(*base_snippets(), *([_centre_snippet()] if contiguous else []), *rescale, dot),
        alignment=4 if layer.columns % LANES else LANES,
    )


@cache
def _dot_snippet(line: int) -> Snippet:
    statement = write_dot_products(line, bits=16)
    width = line // 2
    name = f"tk_pie_dot16_{width}"
    return render_shared("matmul/fast_pie_dot.c.j2", name, statement=statement, width=width)


@cache
def _centre_snippet() -> Snippet:
    """Return the C function that widens rows of int8 to int16, and subtracts their zero point."""
    # A row is read in pieces of 16 bytes. Comparing with the zeros in q2 and zipping sign-extends
    # them, and adding q3 takes the zero point off.
    widen = ["ee.vcmp.lt.s8 q1, q0, q2", "ee.vzip.8 q0, q1", "ee.vadds.s16 q0, q0, q3"]
    full_piece = [*load_unaligned("a2", "a8", "a9"), *widen, "ee.vadds.s16 q1, q1, q3"]
    full_piece += ["ee.vst.128.ip q0, a3, 16", "ee.vst.128.ip q1, a3, 16"]
    # If the last piece has only one vector, its first store is overwritten by the second.
    last_piece = [*load_unaligned("a2", "a6", "a9"), *widen, "ee.vadds.s16 q1, q1, q3"]
    last_piece += ["add a12, a3, a10", "ee.vst.128.ip q1, a12, 0", "ee.vst.128.xp q0, a3, a11"]
    line = ["loopnez a5, 1f", *full_piece, "1:", *last_piece]
    statement = write_statement(
        ["ee.vld.128.ip q3, a3, 0", "ee.zero.q q2", *repeat("a4", line)],
        a2="from",
        a3="to",
        a4="count",
        a5="(depth - 1) >> 4",  # the pieces before the last
        a6="(depth - 1) & 15",
        a8=15,
        a9=1,
        a10="2 * ((depth - 1) & 8)",
        a11="2 * (width - ((depth - 1) & ~15))",
        a12=0,
    )
    return render_shared("matmul/fast_pie_centre.c.j2", "tk_pie_centre", statement=statement)
