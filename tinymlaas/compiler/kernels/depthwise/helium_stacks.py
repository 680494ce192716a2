"""Small int8 depthwise windows for Helium, with one load and one `vmladav` for each result.

A *stack* is a word with the last four inputs of one column and channel, the newest in its lowest
byte. Scratch has a row of stacks for each of four channels, and each input row is pushed onto them.
A window of up to 4×4 taps then lies within one vector, where the planes of `helium.py` need a
vector for each of its rows. The four channels' sums are rescaled without passing through memory.
"""

from __future__ import annotations

from itertools import product

import numpy as np

from tinymlaas.compiler.kernels.common.any_weights import (
    add_general_fallback,
    fold_layer,
    pack_int8_constants,
)
from tinymlaas.compiler.kernels.common.code import KernelCode, body_of
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.geometry import Geometry, geometry_of
from tinymlaas.compiler.kernels.common.pack import round_up
from tinymlaas.compiler.kernels.common.rescale import requant
from tinymlaas.compiler.kernels.common.snippets import types_snippet
from tinymlaas.compiler.kernels.common.templates import render_shared
from tinymlaas.compiler.kernels.depthwise.sweep import DepthwiseView
from tinymlaas.compiler.layers import DepthwiseLayer
from tinymlaas.compiler.packers.int8_plain import pack_depthwise_vectors

_LANES = 4  # the channels of a block, the rows in a stack, and the stacks in a vector
_MAX_ROW_BYTES = 508  # a load's offset must reach from one channel's stacks to the next
_MAX_CHANNELS = 4095  # an addition's immediate steps from one result to the next
_MAX_STRIDE = 2  # beyond it, most of the pushed inputs are in no window
_MIN_OUT_WIDTH = 6  # narrower planes have several rows in a vector, and no work for each row


def kernel(layer: DepthwiseLayer, function: str, context: KernelContext) -> KernelCode | None:
    """Return the kernel for a window of up to 4×4, or None if planes suit the layer better."""
    g = geometry_of(layer)
    # The last window's vector reaches up to three stacks beyond it.
    row_bytes = 4 * round_up(g.reach_x - g.window_width + _LANES, _LANES)
    scratch = _LANES * row_bytes
    if not _is_suited(g) or row_bytes > _MAX_ROW_BYTES or scratch > context.budget.max_bytes:
        return None
    folded = fold_layer(layer, context)
    sweep = DepthwiseView(g, np.moveaxis(layer.weights[0], 2, 0), folded)
    taps = product(range(g.window_height), range(g.window_width))
    byte_offsets = [_LANES * x + g.window_height - 1 - y for y, x in taps]
    routine = render_shared(
        "depthwise/fast_helium_stacks.c.j2",
        f"tk_stacks_{sweep.name}",
        sweep=sweep,
        row_bytes=row_bytes,
        span=max(byte_offsets) + 1,
    )
    weights = f"(const int32_t *){function}_weights"
    arguments = ", ".join(("in", "out", "scratch", weights, *sweep.runtime_numbers))
    code = KernelCode(
        function,
        body_of([f"{routine.name}({arguments});"]),
        pack_int8_constants(
            function, pack_depthwise_vectors, folded, places=byte_offsets, turned=0
        ),
        scratch_bytes=scratch,
        includes=requant.HELIUM,
        snippets=(types_snippet(), routine),
        in_place=g.output_fits,
    )
    return add_general_fallback(code, folded)


def _is_suited(g: Geometry) -> bool:
    """Return whether stacks hold the window, and results land only on inputs that were pushed."""
    suits_window = 1 < g.window_height <= _LANES and g.window_width <= _LANES
    suits_steps = max(g.step_y, g.step_x) <= _MAX_STRIDE and g.dilation_y == g.dilation_x == 1
    suits_channels = g.out_channels == g.channels <= _MAX_CHANNELS and g.channels % _LANES == 0
    writes_behind_reads = g.out_width <= g.width and g.top < g.window_height
    is_wide = g.out_width >= _MIN_OUT_WIDTH
    return suits_window and suits_steps and suits_channels and writes_behind_reads and is_wide
