"""The matrix product of the fast convolution on Arm's dual MAC: two channels by four pixels.

The usual form rescales sums that hold their bias with one multiplication. Where those could
overflow, the bias is added afterwards, for two more instructions a result. Very long rows and
extreme scales take a third form, which sums in assembly and rescales in C.

The dual MAC adds two products of int16 in one instruction. Two weights are stored in one int16, so
its sums are 2^8 times too large. A weight of −128 may *wrap* there, and then needs a *correction*
at run time; see `packers.weight_pairs`.
"""

from __future__ import annotations

from weakref import WeakKeyDictionary

import numpy as np

from tinymlaas.compiler.kernels.common.any_weights import (
    StandIn,
    name_outputs,
    output_arguments,
    pack_int8_constants,
)
from tinymlaas.compiler.kernels.common.code import Constant, Snippet
from tinymlaas.compiler.kernels.common.isa import Isa
from tinymlaas.compiler.kernels.common.pack import round_up, unroll_factor
from tinymlaas.compiler.kernels.common.rescale import requant
from tinymlaas.compiler.kernels.common.rescale.scale import Scale, any_scale, scale_of
from tinymlaas.compiler.kernels.common.snippets import dsp_snippets
from tinymlaas.compiler.kernels.common.templates import render_shared
from tinymlaas.compiler.packers import weight_pairs as pairs
from tinymlaas.compiler.packers.fold import FoldedLayer
from tinymlaas.compiler.packers.int8_dual_mac import (
    lay_out_conv,
    order_taps,
    pack_conv,
    pack_conv_in_parts,
)

Product = tuple[tuple[Constant, ...], tuple[Snippet, ...], tuple[str, ...]]
"""A product's constants, its C function after those that it calls, and its further arguments."""

# With more channels, an instruction's offset does not reach the results of all four pixels.
_MAX_NEAR_CHANNELS = 1023
_MAX_CHANNELS = 0xFFFF  # one instruction loads their number
MAX_SHARED_TAPS = 0xFFFF // 8
"""Of two quads whose columns overlap. One instruction loads the bytes of their shared columns."""
# The planner of memory asks for the same product with each scratch budget and height of strips.
# A layer's products, by their other arguments, are kept only as long as the layer.
_products = WeakKeyDictionary[FoldedLayer, dict[tuple[object, ...], Product | None]]()


def write_product(
    folded: FoldedLayer, run: int, function: str, isa: Isa, *, brief: bool, step: int
) -> Product | None:
    """Return the constants and the C of a convolution's matrix product for the dual MAC.

    The result is None if too many weights are −128, since these need a correction at run time.

    `run` is the number of a window's inputs that are contiguous in memory. `brief` asks for a
    shorter loop, for layers with few weights and at most eight pixels per call. If `step` is not 0,
    the columns of a quad begin so many groups of four taps after those of the one before.
    """
    if isinstance(folded, StandIn):
        return _write_for_any_weights(folded, run, isa, function, brief=brief, step=step)
    products = _products.setdefault(folded, {})
    key = (run, function, isa, brief, step)
    if key not in products:
        products[key] = _write_for_known_weights(folded, run, isa, function, brief=brief, step=step)
    return products[key]


def _write_for_known_weights(
    folded: FoldedLayer, run: int, isa: Isa, function: str, *, brief: bool, step: int
) -> Product | None:
    """Return the product in the fastest form that the layer's weights and scales allow."""
    weights = order_taps(folded.weights, run)
    wrapped = pairs.find_wrapped_weights(weights)
    if pairs.is_mostly_wrapped(wrapped):
        return None
    # The one-step rescaling of sums that are 2^8 times too large; None if they could overflow.
    scale = scale_of(folded, 8)
    corrected = bool(wrapped.any())
    # The second form is possible if the sums without their bias fit the 24 bits that are left.
    late_bias = folded.narrow and pairs.sums_fit_24_bits(weights)
    if len(weights) <= _MAX_CHANNELS and (scale or late_bias):
        # That form doubles a sum before it multiplies, so the bias is doubled too.
        late_bias_numbers = np.column_stack([folded.multipliers, 2 * folded.bias, folded.right - 1])
        bias, numbers = (
            (scale.bias, scale.numbers) if scale else (0 * folded.bias, late_bias_numbers)
        )
        words = pairs.pack_weight_pairs(weights, bias)
        stream = lay_out_conv(words, numbers, wrapped if corrected else None)
        snippets = _write_in_assembly(
            folded, scale, isa, corrected=corrected, brief=brief, step=step
        )
    else:
        parts = pairs.split_into_parts(weights)
        stream = lay_out_conv(parts.words, folded.params(), wrapped)
        snippets = _write_in_parts(folded, parts, isa, step)
    return (Constant(f"{function}_weights", stream),), snippets, ()


def _write_for_any_weights(
    folded: FoldedLayer, run: int, isa: Isa, function: str, *, brief: bool, step: int
) -> Product:
    """Return the product for an updatable module, whose form depends only on the layer's sizes."""
    (channels, taps) = folded.weights.shape
    # The number of corrections that later weights may need.
    room = pairs.room_for_corrections(folded.weights)
    if channels <= _MAX_CHANNELS and taps <= pairs.MAX_WHOLE_TAPS:
        # With `signed=None`, the kernel learns at run time whether a ReLU follows.
        scale = any_scale(8, signed=None)
        snippets = _write_in_assembly(folded, scale, isa, corrected=True, brief=brief, step=step)
        return (
            pack_int8_constants(function, pack_conv, folded, run=run, corrections=room),
            snippets,
            (),
        )
    parts = pairs.split_into_parts(folded.weights, for_any_weights=True)
    constants = pack_int8_constants(function, pack_conv_in_parts, folded, run=run, corrections=room)
    return constants, _write_in_parts(folded, parts, isa, step), output_arguments(folded)


def _write_in_assembly(
    folded: FoldedLayer, scale: Scale | None, isa: Isa, *, corrected: bool, brief: bool, step: int
) -> tuple[Snippet, ...]:
    """Return the product that sums and rescales in assembly, after the snippets that it needs.

    Without a `scale`, the bias is added after the sums. With `corrected`, the code corrects the
    weights of −128 that wrap when they are packed in pairs.
    """
    channels = len(folded.weights)
    groups = round_up(folded.weights.shape[1], 4) // 4
    kind = scale.name if scale else f"_late_bias{name_outputs(folded)}"
    # The loop must fit a 1 KiB instruction cache, as on STM32. With `brief`, its caller must fit
    # too. Dual-issue cores have larger caches.
    brief &= not isa.dual_issue
    has_short_rescaling = scale and folded.saturates and not scale.signed
    # The largest unroll factor, in groups of four taps. Longer rescaling code leaves less room.
    max_unroll = (
        4 if brief else (8 if has_short_rescaling else 6) - (corrected and not isa.dual_issue)
    )
    kind += "_brief" * brief + "_corrected" * corrected + (f"_by_{step}" if step else "")
    code = render_shared(
        "convolution/fast_product_2x4_s8.c.j2",
        f"tk_product_2x4_{4 * groups}_to_{channels}{kind}",
        groups=groups,
        step=step or groups,
        unroll=unroll_factor(groups, max_unroll),
        channels=channels,
        far=channels > _MAX_NEAR_CHANNELS,
        scale=scale,
        folded=folded,
        corrected=corrected,
        paired=isa.dual_issue,
    )
    # A late bias is used only in a narrow layer, hence the True.
    return *dsp_snippets(), *(() if scale else requant.snippets(True, isa)), code


def _write_in_parts(
    folded: FoldedLayer, parts: pairs.Parts, isa: Isa, step: int
) -> tuple[Snippet, ...]:
    """Return the product that sums each of the `parts` of a row in assembly, and rescales in C."""
    channels = len(folded.weights)
    taps = round_up(folded.weights.shape[1], 4)
    sums = render_shared(
        "convolution/fast_sums_2x4_s8.c.j2",
        f"tk_sums_2x4_{parts.taps}",
        groups=parts.taps // 4,
        unroll=unroll_factor(parts.taps // 4, 4),
        paired=isa.dual_issue,
    )
    kind = f"_in_{parts.count}_parts{'' if folded.narrow else '_wide'}{name_outputs(folded)}"
    kind += f"_by_{step}" if step else ""
    code = render_shared(
        "convolution/fast_product_2x4_parts_s8.c.j2",
        f"tk_product_2x4_{taps}_to_{channels}{kind}",
        groups=taps // 4,
        step=step or taps // 4,
        channels=channels,
        parts=parts,
        sums=sums.name,
        folded=folded,
        result=requant.expression(folded, "(int32_t)own[pixel]", "multiplier", "shift"),
    )
    return *dsp_snippets(), *requant.snippets(folded.narrow, isa), sums, code
