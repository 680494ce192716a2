"""C snippets that turn an int32 accumulator into an int8, exactly as TFLM does.

TFLM rounds twice: y = round(acc × m / 2^31) with halves upwards, then y / 2^right with halves
away from zero. As halves-upwards shifts that is
``(2 × acc × m + 2^31) >> 32`` and ``(y − (y < 0) + 2^(right−1)) >> right``; with t = y − (y < 0),
``((t >> (right − 1)) + 1) >> 1`` needs no second constant, and adding the zero point costs nothing:
``((t >> (right − 1)) + 1 + 2 × zero) >> 1``.

Of Helium's instructions, vqrdmulh rounds exactly as the first rounding does. vrshl rounds halves
upwards. Adding −1 to negative values first makes it exact for right shifts except 0.

Here m is a channel's multiplier, and `right` its shift. A layer *saturates* if its activation's
bounds are those of int8.
"""

from __future__ import annotations

from tinymlaas.compiler.kernels.common.code import Snippet
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.isa import Family, Isa
from tinymlaas.compiler.kernels.common.snippets import types_snippet
from tinymlaas.compiler.kernels.common.templates import render_shared
from tinymlaas.compiler.packers.fold import FoldedLayer

HELIUM = ("<stdint.h>", "<arm_mve.h>")


def snippets(narrow: bool, isa: Isa) -> tuple[Snippet, ...]:
    """Return the C helper functions that the requantisation of `expression` calls."""
    dsp = isa.family is not Family.PLAIN
    short_form = render_shared(
        "common/rescale/rescale_narrow.c.j2", "tk_scale", dsp=dsp, long_multiply=isa.long_multiply
    )
    if narrow:
        return types_snippet(), short_form
    any_form = render_shared("common/rescale/rescale_wide.c.j2", "tk_scale_any")
    return types_snippet(), short_form, any_form


def gains_from_relu(folded: FoldedLayer, context: KernelContext) -> bool:
    """Return whether a layer should be rescaled by ``tk_scale_relu``, from `relu_snippet`."""
    is_slow = not context.isa.long_multiply and context.switches.for_speed
    return is_slow and folded.narrow and not folded.signed


def relu_snippet() -> Snippet:
    """Return the C of ``tk_scale_relu``, which follows that of `snippets`."""
    return render_shared("common/rescale/rescale_relu.c.j2", "tk_scale_relu")


def int16_snippets() -> tuple[Snippet, ...]:
    """Return the C helper function that saturates to int16."""
    return types_snippet(), render_shared("common/rescale/saturate_s16.c.j2", "tk_saturate16")


def expression(folded: FoldedLayer, acc: str, multiplier: str, shift: str) -> str:
    """Return a C expression that requantises the accumulator `acc` to int8.

    It uses the name `zero` and, where the activation clamps, `low` and `high`.
    """
    if folded.narrow and folded.saturates:
        return f"(int8_t)tk_scale8({acc}, {multiplier}, {shift}, zero)"
    if folded.narrow:
        value = f"tk_scale({acc}, {multiplier}, {shift}, zero)"
    else:
        # the value may be so large that adding the zero point overflows
        value = f"(int32_t)((uint32_t)tk_scale_any({acc}, {multiplier}, {shift}) + (uint32_t)zero)"
    return f"(int8_t)tk_clamp({value}, {'-128, 127' if folded.saturates else 'low, high'})"


def vector_snippets(narrow: bool) -> tuple[Snippet, ...]:
    """Return the C helper functions that Helium requantisation (`vector_expression`) calls."""
    scale = render_shared(
        "common/rescale/mve_rescale.c.j2", "tk_scale4" if narrow else "tk_scale4_any", narrow=narrow
    )
    return types_snippet(), scale, render_shared("common/rescale/mve_finish.c.j2", "tk_finish4")


def vector_expression(folded: FoldedLayer, acc: str, multiplier: str, right: str) -> str:
    """Return Helium C that requantises four accumulators of one channel.

    It uses the C variables ``zero``, ``low`` and ``high``.
    """
    if folded.narrow:
        value = f"tk_scale4({acc}, {multiplier}, {right})"
    else:
        value = f"tk_scale4_any({acc}, vdupq_n_s32({multiplier}), vdupq_n_s32({right}))"
    return f"tk_finish4({value}, zero, low, high)"
