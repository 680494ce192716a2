"""Depthwise convolutions with three taps in a row or a column, straight from the input.

A kernel walks along each line of the image, with one channel or, on Helium, with four. Each input
is loaded once, and added to the sums of all outputs that see it. So no scratch is needed, and a
result may overwrite the input at its place.

A *turn* is one iteration of the walk: it takes as many new inputs as the stride, and finishes one
output.

A `sweep` is the layer as the kernel sees it; it is `turned`, that is transposed, if its taps lie in
a column.
"""

from __future__ import annotations

from dataclasses import dataclass

from tinymlaas.compiler.kernels.common.any_weights import add_general_fallback, pack_int8_constants
from tinymlaas.compiler.kernels.common.code import KernelCode, Snippet, body_of
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.geometry import Geometry, geometry_of
from tinymlaas.compiler.kernels.common.isa import Family, Isa
from tinymlaas.compiler.kernels.common.rescale import requant
from tinymlaas.compiler.kernels.common.snippets import dsp_snippets, types_snippet
from tinymlaas.compiler.kernels.common.templates import render_shared
from tinymlaas.compiler.kernels.depthwise.sweep import DepthwiseView
from tinymlaas.compiler.layers import DepthwiseLayer
from tinymlaas.compiler.packers.fold import FoldedLayer
from tinymlaas.compiler.packers.int8_plain import pack_compact, pack_depthwise_vectors

_TAPS = 3
_LANES = 4
_MIN_OUTPUTS = 2  # of a walk; a single one would pay for the sums of two more
# On a dual-issue core, an image of at least `_MANY_LINES` lines needs longer walks.
_MIN_OUTPUTS_WITH_DUAL_ISSUE = 8
_MANY_LINES = 16


@dataclass(frozen=True)
class Walk:
    """The outputs of a line that share their inputs: all, or with a dilation every so many.

    Attributes:
        first_input: The position in the line of the first input that is no padding.
        start: For each input before those of the first turn, whether it is loaded or is padding.
        turns: How many outputs in a row have the same new inputs, and whether each is loaded.
    """

    first_input: int
    start: tuple[bool, ...]
    turns: tuple[tuple[int, tuple[bool, ...]], ...]


def _plan_walk(g: Geometry, first_output: int, early: bool) -> Walk:
    """Plan the walk from `first_output` on; an `early` one loads each input a turn ahead."""
    outputs = len(range(first_output, g.out_width, g.dilation_x))
    count = (outputs - 1) * g.step_x + _TAPS
    input_positions = [first_output - g.left + n * g.dilation_x for n in range(count)]
    loaded = [0 <= position < g.width for position in input_positions] + [False] * early
    # The inputs that are read before the first turn.
    preloaded = _TAPS - g.step_x + early
    turns = list[tuple[int, tuple[bool, ...]]]()
    for start in range(preloaded, len(loaded), g.step_x):
        new_inputs = tuple(loaded[start : start + g.step_x])
        # Run-length encoding: equal turns in a row become one loop.
        repeats = turns.pop()[0] if turns and turns[-1][1] == new_inputs else 0
        turns.append((repeats + 1, new_inputs))
    first_input = next((position for position in input_positions if 0 <= position < g.width), 0)
    return Walk(first_input, tuple(loaded[:preloaded]), tuple(turns))


def _plan_walks(g: Geometry, *, early: bool) -> list[tuple[int, int, Walk]]:
    """Return the walks of a line as (first output, count, walk); neighbours share their code."""
    walks = list[tuple[int, int, Walk]]()
    for first_output in range(min(g.dilation_x, g.out_width)):
        walk = _plan_walk(g, first_output, early)
        if walks:
            first, count, last = walks[-1]
            # A walk that is the one before, moved by one position, joins its loop.
            if walk == Walk(last.first_input + count, last.start, last.turns):
                walks[-1] = (first, count + 1, last)
                continue
        walks.append((first_output, 1, walk))
    return walks


def _is_suited(g: Geometry, isa: Isa) -> bool:
    """Return whether the taps lie in a row that is long enough, on a core that gains from this."""
    in_a_row = (g.window_height, g.window_width) == (1, _TAPS)
    same_rows = g.top == 0 and g.out_height == g.height and (g.step_y == 1 or g.height == 1)
    suits_stride = g.step_x == 1 or (g.step_x, g.dilation_x) == (2, 1)
    if not isa.long_multiply or (isa.family is Family.MVE and g.channels % _LANES):
        return False
    # With dual issue, tiles across many short lines are as fast.
    has_many_lines = isa.dual_issue and g.height >= _MANY_LINES
    is_long_enough = (
        g.out_width
        >= (_MIN_OUTPUTS_WITH_DUAL_ISSUE if has_many_lines else _MIN_OUTPUTS) * g.dilation_x
    )
    return (
        in_a_row and same_rows and suits_stride and is_long_enough and g.channels == g.out_channels
    )


def _works_in_place(sweep: DepthwiseView) -> bool:
    """Return whether each result lands on an input that has been read by then."""
    g = sweep.g
    if not g.output_fits or g.left >= _TAPS * g.dilation_x:
        return False
    lines_stay = sweep.turned or g.height == 1 or g.out_width == g.width
    return g.dilation_x == 1 or (g.left % g.dilation_x == 0 and lines_stay)


def kernel(layer: DepthwiseLayer, function: str, context: KernelContext) -> KernelCode | None:
    """Return the kernel for three taps, or None if the layer or the core suits another better."""
    isa = context.isa
    helium = isa.family is Family.MVE
    g = geometry_of(layer)
    turned = g.window_width == 1
    # Layers share the code of the other kernels more often, so those take less flash.
    if not (context.switches.for_speed and _is_suited(g.turned() if turned else g, isa)):
        return None
    if (sweep := DepthwiseView.from_layer(layer, context)) is None:
        return None
    sweep = sweep.transpose() if turned else sweep
    in_place = _works_in_place(sweep)
    if g.output_fits and not in_place:  # the other kernels would save a tensor's RAM
        return None
    folded = sweep.numbers
    assert isinstance(folded, FoldedLayer)  # noqa: S101 - for the type checker
    name = f"tk_three_taps_{sweep.name}"
    walks = _plan_walks(sweep.g, early=not helium)
    snippets: tuple[Snippet, ...]
    if helium:
        # A channel's three weights lie side by side, so they need no transposing.
        constants = pack_int8_constants(
            function, pack_depthwise_vectors, folded, places=[0, 1, 2], turned=0
        )
        operands = [f"(const int32_t *){function}_weights"]
        routine = render_shared(
            "depthwise/fast_three_taps_helium.c.j2", name, sweep=sweep, walks=walks
        )
        snippets = (types_snippet(), routine)
    else:
        pairs = isa.family is Family.DSP
        constants = pack_int8_constants(function, pack_compact, folded)
        operands = [f"{function}_weights", f"{function}_params"]
        routine = render_shared(
            "depthwise/fast_three_taps.c.j2", name, sweep=sweep, walks=walks, pairs=pairs
        )
        snippets = (
            *(dsp_snippets() if pairs else ()),
            *requant.snippets(folded.narrow, isa),
            routine,
        )
    arguments = ", ".join(["in", "out", *operands, *sweep.runtime_numbers])
    code = KernelCode(
        function,
        body_of([f"{name}({arguments});"]),
        constants,
        includes=requant.HELIUM if helium else ("<stdint.h>",),
        snippets=snippets,
        in_place=in_place,
    )
    return add_general_fallback(code, folded)
