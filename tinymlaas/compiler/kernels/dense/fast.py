"""The fast int8 dense kernel for Arm's DSP instructions: eight channels share each input load.

Two weights are stored in one int16, so the sums are 2^8 times too large. A weight of −128 may
*wrap* there, and then needs a *correction* at run time. If a layer has no one-step `scale` for such
sums, its rows are summed in *parts*. `packers.weight_pairs` has details.
"""

from __future__ import annotations

from tinymlaas.compiler.kernels.common.any_weights import (
    add_general_fallback,
    fold_layer,
    pack_int8_constants,
)
from tinymlaas.compiler.kernels.common.code import Constant, KernelCode
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.rescale import requant
from tinymlaas.compiler.kernels.common.rescale.scale import Scale, any_scale, scale_of
from tinymlaas.compiler.kernels.common.snippets import dsp_snippets
from tinymlaas.compiler.kernels.common.templates import render_body, render_shared
from tinymlaas.compiler.layers import DenseLayer
from tinymlaas.compiler.packers import weight_pairs as pairs
from tinymlaas.compiler.packers.fold import FoldedLayer
from tinymlaas.compiler.packers.int8_dual_mac import DENSE_BLOCK, pack_dense
from tinymlaas.compiler.packers.layouts import as_words, interleave

_MIN_TAPS = 32  # with fewer, saving all registers costs more than they gain


def dense(layer: DenseLayer, function: str, context: KernelContext) -> KernelCode | None:
    """Return the fast kernel of a one-row int8 dense layer, or None if the layer is unsuited."""
    channels, taps = layer.weights.shape
    if taps % 4 or taps < _MIN_TAPS:
        return context.decline(
            f"its {taps:,} inputs are fewer than {_MIN_TAPS}, or no multiple of 4"
        )
    # A short last block overlaps the one before, so some channels are computed twice.
    if DENSE_BLOCK * (-channels % DENSE_BLOCK) > channels:
        return context.decline(f"its {channels} outputs are few, and no multiple of {DENSE_BLOCK}")
    folded = fold_layer(layer, context)
    wrapped = pairs.find_wrapped_weights(folded.weights)
    if pairs.is_mostly_wrapped(wrapped):
        return context.decline(pairs.MOSTLY_WRAPPED)
    # The 8 is the exponent of that factor 2^8. Later weights are unknown, so only the rows' length
    # decides for an updatable module.
    if updatable := context.updatable:
        scale = any_scale(8, signed=True) if taps <= pairs.MAX_WHOLE_TAPS else None
    else:
        scale = scale_of(folded, 8)
    parts = None if scale else pairs.split_into_parts(folded.weights, for_any_weights=updatable)
    uniform = scale and folded.uniform and (scale.numbers == scale.numbers[0]).all()
    if updatable:
        room = pairs.room_for_corrections(folded.weights)
        constants = pack_int8_constants(
            function, pack_dense, folded, in_parts=not scale, corrections=room
        )
    else:
        # If all channels share one scale, it is written into the code, and its array is left out.
        constants = _lay_out(folded, scale, parts, function)[: 1 if uniform else 2]
    # The loop takes `unroll` groups of four taps in a turn, and must leave none over.
    unroll = next(n for n in (4, 3, 2, 1) if (parts.taps if parts else taps) // 4 % n == 0)
    name = f"tk_sums_8x1_by_{4 * unroll}"
    body = render_body(
        "dense/fast_8x1_s8.c.j2" if scale else "dense/fast_8x1_parts_s8.c.j2",
        function=function,
        channels=channels,
        taps=taps,
        sums=name,
        scales=constants[-1].name,
        corrected=updatable or bool(wrapped.any()),
        scale=scale,
        uniform=tuple(as_words(scale.numbers)[0]) if scale and uniform else None,
        folded=folded,
        parts=parts,
        # In the C, ``own`` has the channel's bias, multiplier and shift.
        result=requant.expression(folded, "(int32_t)totals[i]", "own[1]", "own[2]"),
    )
    snippets = (
        *dsp_snippets(),
        *(() if scale else requant.snippets(folded.narrow, context.isa)),
        render_shared(
            "dense/fast_sums_8x1_s8.c.j2", name, unroll=unroll, paired=context.isa.dual_issue
        ),
    )
    return add_general_fallback(KernelCode(function, body, constants, snippets=snippets), folded)


def _lay_out(
    folded: FoldedLayer, scale: Scale | None, parts: pairs.Parts | None, function: str
) -> tuple[Constant, ...]:
    """Return the weights and scales of an ordinary module, with corrections if it needs any."""
    bias = scale.bias if scale else folded.bias
    words = parts.words if parts else pairs.pack_weight_pairs(folded.weights, bias)
    stream = interleave(DENSE_BLOCK, words)
    wrapped = pairs.find_wrapped_weights(folded.weights)
    if wrapped.any():
        stream = pairs.append_corrections(stream, DENSE_BLOCK, wrapped)
    scales = as_words(scale.numbers) if scale else folded.params()
    return Constant(f"{function}_weights", stream), Constant(f"{function}_scales", scales)
