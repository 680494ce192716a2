"""Fast kernels that move data: elements that lie apart, and on some cores whole rows too.

A layer copies *regions*. Each is nested loops with counts and strides, which `merge` simplifies.
Their last loop is a *row*.
"""

from __future__ import annotations

from dataclasses import replace

from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.isa import Family, Isa
from tinymlaas.compiler.kernels.common.rescale.requant import HELIUM
from tinymlaas.compiler.kernels.common.snippets import types_snippet
from tinymlaas.compiler.kernels.common.templates import render_kernel, render_shared
from tinymlaas.compiler.layers import MoveLayer
from tinymlaas.compiler.strides import merge

_LANES = 8
_MIN_ROW_BYTES = 8  # gcc copies shorter ones without a call
_MAX_SHORT_ROW = 16  # elements; up to here, a call costs more than copying them one by one
_MAX_GATHERED_STEP = 1 << 13  # bytes; so that the offsets of eight lanes fit 16 bits


def is_strided(layer: MoveLayer) -> bool:
    """Return whether `layer` copies one region whose elements are not adjacent."""
    region = layer.regions[0]
    _, steps = merge(region.counts, region.source_strides, region.target_strides)
    alone = len(layer.regions) == 1 and layer.fill is None
    return alone and any(step[-1:] != (1,) for step in steps)


def has_own_copy(layer: MoveLayer, isa: Isa) -> bool:
    """Return whether our own loops copy the rows of `layer` faster than the C library does."""
    # The elements in a row of each region; 0 if the region has no loop.
    row_lengths = [
        sum(merge(r.counts, r.source_strides, r.target_strides)[0][-1:]) for r in layer.regions
    ]
    long = all(row * layer.itemsize >= _MIN_ROW_BYTES for row in row_lengths)
    short = all(1 < row <= _MAX_SHORT_ROW for row in row_lengths)
    # ARMv6-M has no unaligned loads, so gcc calls memcpy even for two bytes.
    return isa.family is Family.MVE or (isa.rv32 and long) or (short and not isa.long_multiply)


def move(layer: MoveLayer, function: str, context: KernelContext) -> KernelCode:
    """Return the fast kernel of a layer that `is_strided` or `has_own_copy`."""
    if not is_strided(layer):
        helium = context.isa.family is Family.MVE
        # Our own loops replace memcpy and memset. Rows of up to `short` elements need no call.
        own_copy = helium or context.isa.rv32
        short = 0 if helium else _MAX_SHORT_ROW
        code = render_kernel("movement/move.c.j2", layer, function, own_copy=own_copy, short=short)
        template = "movement/fast_vectors.c.j2" if helium else "movement/fast_words.c.j2"
        called = (name for name in ("tk_copy_bytes", "tk_fill_bytes") if name in code.source())
        copies = [render_shared(template, name) for name in called]
        includes = HELIUM if helium else code.includes
        return replace(code, includes=includes, snippets=(types_snippet(), *copies))
    region = layer.regions[0]
    counts, (reads, writes) = merge(region.counts, region.source_strides, region.target_strides)
    # Helium can gather eight bytes that lie apart, and store them side by side.
    vectors = context.isa.family is Family.MVE and layer.itemsize == writes[-1] == 1
    vectors &= counts[-1] >= _LANES and 0 < reads[-1] < _MAX_GATHERED_STEP
    code = render_kernel("movement/fast_move.c.j2", layer, function, vectors=vectors)
    return replace(code, includes=HELIUM) if vectors else code
