"""DEPTHWISE_CONV_2D: one channel of the NHWC image at a time, copied into a padded plane.

Borders need no special case there, and a channel's weights are loaded once for the whole plane. A
channel is read before it is written, so the kernels work in place.

With vectors, each tap of four outputs of a row is one widening load and one multiply-accumulate.
Rows shorter than four are cut off by predication; longer ones end in a vector that overlaps the one
before.

For the dual MAC the plane is of int16, so two neighbours form an operand. Registers hold for each
row the pairs of weights that begin at an even tap, and those that begin at an odd one. So two
neighbouring outputs read the same words.

On ARMv6-M, where only unsigned bytes load in one instruction, the plane holds x + 128.

The dual MAC is the DSP instruction that adds two products of int16.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace

from tinymlaas.compiler.kernels.common.code import KernelCode, Snippet, body_of
from tinymlaas.compiler.kernels.common.draft import KernelBuilder
from tinymlaas.compiler.kernels.common.geometry import Geometry
from tinymlaas.compiler.kernels.common.isa import Family
from tinymlaas.compiler.kernels.common.pack import copy_unroll_factor, round_up
from tinymlaas.compiler.kernels.common.rescale import requant
from tinymlaas.compiler.kernels.depthwise.plane import PaddedChannel, shape_suffix

# The largest window of the kernels for Helium and for the dual MAC.
_MAX_TAPS = 25
_LANES = 4
_MAX_CHANNELS = 1 << 16  # eight times the channels must be less: gathers have 16-bit offsets


def kernels(draft: KernelBuilder, g: Geometry) -> Iterator[KernelCode]:
    """Yield the int8 depthwise kernels for one image: Helium or DSP if suited, then plain C."""
    plane = PaddedChannel(g)
    core_builder = replace(draft, family=draft.isa.family)
    if reads_input_directly(g):
        yield _direct_input_kernel(core_builder if core_builder.family is Family.MVE else draft, g)
        return
    size = plane.width * plane.height
    small = g.window_height * g.window_width <= _MAX_TAPS
    if small and core_builder.family is Family.MVE and g.channels * 8 < _MAX_CHANNELS:
        # The fill is in whole vectors; loads of a short row reach beyond its end.
        room = round_up(size + _LANES * g.step_x, 16)
        yield _render(core_builder, "depthwise/mve_depthwise_s8.c.j2", "tk_mve", plane, room)
    if small and core_builder.family is Family.DSP and g.dilation_y == g.dilation_x == 1:
        wide = PaddedChannel(g, align=2)
        registers = _assign_weight_registers(g)
        # The last pair reads beyond the plane's end.
        room = 2 * (wide.width * wide.height + round_up(g.window_width, 2))
        products = [[*_row_macs(g, output, registers)] for output in range(2)]
        yield _render(
            core_builder,
            "depthwise/depthwise_pairs_s8.c.j2",
            "tk",
            wide,
            room,
            held=registers,
            products=products,
        )
    flipped = not draft.isa.signed_loads
    relu = draft.gains_from_relu
    yield _render(
        draft,
        "depthwise/depthwise_plain_s8.c.j2",
        "tk_plain" + "_relu" * relu,
        plane,
        size,
        helpers=[requant.relu_snippet()] * relu,
        flipped=flipped,
        relu=relu,
    )


def reads_input_directly(g: Geometry) -> bool:
    """Return whether a depthwise layer has so few pixels that it should read its input uncopied."""
    return g.pixels <= 2 and g.output_fits and not g.padded


def _direct_input_kernel(draft: KernelBuilder, g: Geometry) -> KernelCode:
    """Return the kernel that reads its few windows from the input tensor, without a plane."""
    name = f"tk_direct_depthwise_{shape_suffix(g)}_of_{g.channels}"
    kernel = draft.kernel("depthwise/depthwise_direct_s8.c.j2", name, g=g, family=draft.family)
    layout = {"order": "blocks", "params": "columns"} if draft.family is Family.MVE else {}
    call = f"{kernel.name}(in, out, {draft.operands()}, {draft.ending()});"
    return draft.code(body_of([call]), [kernel], layout, in_place=True)


def _render(
    draft: KernelBuilder,
    template: str,
    prefix: str,
    plane: PaddedChannel,
    size: int,
    helpers: Sequence[Snippet] = (),
    **values: object,
) -> KernelCode:
    """Return the kernel of `template`, whose `plane` takes `size` bytes of scratch.

    `prefix` begins the name of its C function, which calls `helpers`. `values` go to the template.
    """
    g = plane.geometry
    name = f"{prefix}_depthwise_{shape_suffix(g)}"
    unroll = copy_unroll_factor(g.width)
    kernel = draft.kernel(template, name, g=g, plane=plane, size=size, unroll=unroll, **values)
    numbers = f"{g.channels}, {draft.folded.input_zero}, {draft.ending()}"
    call = f"{kernel.name}(in, out, (void *)scratch, {draft.operands()}, {numbers});"
    layout = {"unsigned_input": bool(values.get("flipped"))}
    return draft.code(
        body_of([call]), [*helpers, kernel], layout, scratch_bytes=size, in_place=g.output_fits
    )


def _assign_weight_registers(g: Geometry) -> dict[int, bool]:
    """Map each position in a depthwise window row where a weight register begins to whether it
    holds a pair.
    """
    taps = g.window_width
    # With an odd stride, every second output begins in the middle of a word of inputs.
    odd = g.out_width > 1 and g.step_x % 2 == 1
    registers = {tap: True for tap in range(taps - 1) if tap % 2 == 0 or odd}
    # If no pair holds the last tap, it gets a register of its own.
    if not any(tap in registers for tap in (taps - 1, taps - 2)):
        registers[taps - 1] = False
    return registers


def _row_macs(
    g: Geometry, output: int, registers: dict[int, bool]
) -> Iterator[tuple[str, int, int]]:
    """Yield the DSP multiplications of one window row, for output pixel 0 or 1 of a pair.

    Each is (halves, input word, weight position). The halves are both ("d"), or the bottom or top
    of each operand.
    """
    tap = 0
    while tap < g.window_width:
        # The tap's input is the bottom or the top half of a word.
        word, top = divmod(output * g.step_x + tap, 2)
        if not top and tap + 1 < g.window_width:
            yield "d", word, tap
            tap += 2
        else:
            start, side = (tap, "b") if tap in registers else (tap - 1, "t")
            yield "bt"[top] + side, word, start
            tap += 1
