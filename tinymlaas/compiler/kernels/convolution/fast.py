"""The fast CONV_2D kernel: copies the windows of four pixels (a quad), then multiplies matrices.

This is im2col, for one *tile* of output pixels at a time. A *tap* is one input of a window, and a
*column* is a pixel's window in scratch. The columns' layout depends on the core: ``pairs`` for
Arm's dual MAC, ``vectors`` for Helium, ``halves`` for cores without fast signed loads, ``bytes``
for those with many registers, and ``packed``, with two pixels in a word, for RV32.
With `in_segment`, the layer is the part of `segments.py`: Helium then reads its windows in place,
and the dual MAC's quads share their columns.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from itertools import product
from math import ceil, inf

from tinymlaas.compiler.kernels.common.any_weights import (
    add_general_fallback,
    fold_layer,
    name_outputs,
    output_arguments,
    pack_int8_constants,
)
from tinymlaas.compiler.kernels.common.code import (
    Constant,
    KernelCode,
    Snippet,
    body_of,
    signed_name,
)
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.geometry import Geometry, geometry_of
from tinymlaas.compiler.kernels.common.int16 import (
    add_int16_fallback,
    is_narrow,
    pack_int16_constants,
    usual_scaling,
)
from tinymlaas.compiler.kernels.common.isa import Family, Isa
from tinymlaas.compiler.kernels.common.pack import copy_unroll_factor, round_up, unroll_factor
from tinymlaas.compiler.kernels.common.rescale import requant
from tinymlaas.compiler.kernels.common.snippets import types_snippet
from tinymlaas.compiler.kernels.common.templates import render_body, render_shared
from tinymlaas.compiler.kernels.convolution import dual_mac
from tinymlaas.compiler.layers import ConvLayer, ConvS16Layer
from tinymlaas.compiler.packers import packed_pixels
from tinymlaas.compiler.packers.fold import FoldedLayer
from tinymlaas.compiler.packers.int8_plain import pack_1x4, pack_4x4, pack_vectors
from tinymlaas.compiler.packers.layouts import pad_taps
from tinymlaas.compiler.packers.weight_pairs import MOSTLY_WRAPPED

_PRODUCT_TEMPLATES = {
    "1x4": "convolution/fast_product_1x4_s8.c.j2",
    "1x4_tiles": "convolution/fast_product_1x4_s8.c.j2",
    "4x4": "convolution/fast_product_4x4_s8.c.j2",
    "vectors": "convolution/fast_product_vectors_s8.c.j2",
}
_MAX_QUADS = 8  # in an ordinary tile, which is the pixels that are computed at a time
# The most quads in a long tile (see `ScratchBudget.long_tiles`), for each layout of the columns.
# With so many, reading serial flash takes about a tenth of the products' time.
_MAX_LONG_QUADS = {"halves": 8, "bytes": 12, "packed": 16, "pairs": 20, "vectors": 64}
# The bytes of columns for which this kernel may enlarge the arena. Rows of weights that would need
# more outgrow a small cache anyway.
_WORTH_RAM = 1856
_WORTH_RAM_IF_CACHED = 320  # the same, if all weights stay in the flash's cache
_BRIEF = 4096  # a layer with fewer weights may get a product with a shorter loop
# A last, partial quad writes its results to spare scratch. With more output channels than this,
# `_overlaps_last_quad` tries to save that scratch.
_MAX_SPARE_CHANNELS = 512
# The most inputs of one result.
_MAX_TAPS = 1 << 16
_MANY_REGISTERS = 24  # what the product of four channels by four pixels needs
# Cycles on RV32 for one MAC in each layout, and for fetching one weight from serial flash. Each
# tile fetches the weights again, unless they fit a cache of 16 KiB like that of the ESP32-C3.
_RV32_PRODUCT = {"packed": 2.2, "bytes": 2.7}
_RV32_FETCH = 9.5
_RV32_CACHED = 14 * 1024


@dataclass(frozen=True, eq=False)
class _Matmul:
    """The matrix multiplication at the core of a fast int8 convolution, with its packed weights.

    The last of `snippets` is its C function. It reads the input windows of a group of pixels (a
    quad), stored in `quad_words` words in `layout`.

    It uses each weight for up to `max_quads` quads, while the flash's cache has it. In the layout
    ``packed`` a quad has only two pixels. If several layers share the product's C function,
    `arguments` are the layer's own values that each call passes to it. If it has a `step`, it reads
    overlapping windows, each of which begins so many bytes of the input after the one before.
    """

    layout: str
    quad_words: int
    constants: tuple[Constant, ...]
    snippets: tuple[Snippet, ...]
    arguments: tuple[object, ...] = ()
    max_quads: int = _MAX_QUADS
    step: int = 0
    spare_bytes: int = 0  # of the constants, which are room for later weights

    @property
    def is_cached(self) -> bool:
        """Whether the weights stay in the flash's cache of an RV32."""
        return self.constants[-1].data.nbytes - self.spare_bytes <= _RV32_CACHED

    @property
    def pixels(self) -> int:
        """The number of output pixels that the convolution's matrix product computes together."""
        return 2 if self.layout == "packed" else 4


def conv(
    layer: ConvLayer, function: str, context: KernelContext, *, in_segment: bool = False
) -> KernelCode | None:
    """Return the fast int8 convolution kernel, or None if none suits the layer and the core."""
    g = _normalised_geometry(layer)
    rows = layer.weights.reshape(g.out_channels, -1)
    if reason := _find_unsuited_shape(g, context.isa):
        return context.decline(reason)
    folded = fold_layer(layer, context)
    # With few weights and at most two quads in a tile, the calling loop runs often. So it should
    # share the instruction cache with a shorter product.
    # A quad takes 8 bytes for each tap, so the second test is that three quads do not fit.
    brief = rows.size < _BRIEF and context.budget.bytes_to_use(_WORTH_RAM) < 3 * 8 * rows.shape[1]
    # On RV32 the packed product competes with the ordinary one, and the lower estimate wins.
    step = g.step_x if in_segment else 0
    matmul = _choose_matmul(folded, g, function, context, brief=brief, step=step)
    if matmul is None:
        return None
    # The packed product rescales all channels alike, in a loop that has no register to spare.
    packed = (
        _packed_pixels_matmul(folded, function, context)
        if context.isa.rv32 and folded.narrow
        else None
    )
    choices = [
        _lengthen_tiles(candidate) if context.budget.long_tiles else candidate
        for candidate in (packed, matmul)
        if candidate
    ]
    if packed:
        choices.sort(key=lambda choice: _estimate_rv32_cycles(choice, g, context))
    kernel = _quad_kernel(choices[0], g, folded.input_zero, function, context)
    return kernel and add_general_fallback(kernel, folded)


def _find_unsuited_shape(g: Geometry, isa: Isa) -> str:
    """Return why a convolution of this shape has no fast kernel; empty if it may have one."""
    if g.pixels < 4 and isa.family is not Family.MVE:
        return "it computes fewer than 4 pixels at a time"
    if g.out_channels < 4:
        return "it has fewer than 4 output channels"
    if g.window_height * g.window_width * g.channels > _MAX_TAPS:
        return f"a result has over {_MAX_TAPS:,} inputs"
    return ""


def _lengthen_tiles(matmul: _Matmul) -> _Matmul:
    return replace(matmul, max_quads=_MAX_LONG_QUADS[matmul.layout])


def conv_s16(
    layer: ConvS16Layer, function: str, context: KernelContext, *, in_segment: bool = False
) -> KernelCode | None:
    """Return the fast int16 convolution kernel for Helium, or None."""
    g = _normalised_geometry(layer)
    scaling = usual_scaling(layer, context)
    rows = layer.weights.reshape(g.out_channels, -1)
    if context.isa.family is not Family.MVE:
        return None
    if reason := _find_unsuited_shape(g, context.isa):
        return context.decline(reason)
    # For int16, narrow means that sums fit 32 bits. A `short` scaling follows the rule of int8.
    narrow = is_narrow(layer, context)
    vectors = pad_taps(rows, 8).reshape(len(rows), -1, 8)
    bounds = "_".join(map(signed_name, (scaling.activation_min, scaling.activation_max)))
    kind = "" if narrow else "_short" if scaling.short else "_wide"
    step = 2 * g.step_x if in_segment else 0
    code = render_shared(
        "convolution/fast_product_vectors_s16.c.j2",
        f"tk_product_s16_{rows.shape[1]}_to_{len(rows)}{kind}_{bounds}{_name_step(step)}",
        step=step,
        channels=len(rows),
        vectors=vectors.shape[1],
        scaling=scaling,
        narrow=narrow,
    )
    constants = pack_int16_constants(function, layer, "vectors", context, wide=not narrow)
    # Four windows of int16 take two words for each tap. The first constant has the weights.
    matmul = _Matmul(
        "vectors", 2 * vectors[0].size, constants[:1], (types_snippet(), code), step=step
    )
    matmul = _lengthen_tiles(matmul) if context.budget.long_tiles else matmul
    # The code that copies windows counts bytes, so each int16 channel counts as two.
    as_bytes = replace(g, channels=2 * g.channels, out_channels=2 * g.out_channels)
    kernel = _quad_kernel(matmul, as_bytes, 0, function, context)
    library = () if narrow else ("nn_scaling_s16.h",)
    return kernel and add_int16_fallback(
        replace(kernel, constants=constants, library=library), layer, context
    )


def _name_step(step: int) -> str:
    """Return the end of the name of a product with that `_Matmul.step`."""
    return f"_by_{step}" if step else ""


def _normalised_geometry(layer: ConvLayer | ConvS16Layer) -> Geometry:
    """Return the convolution's geometry, with the meaningless dilation of a 1-wide window reset."""
    g = geometry_of(layer)
    return replace(g, dilation_x=1) if g.window_width == 1 else g


def _choose_tile(matmul: _Matmul, g: Geometry, context: KernelContext) -> tuple[int, int]:
    """Return how many output pixels a convolution computes at a time, and its scratch bytes."""
    quad_bytes = 4 * matmul.quad_words
    room = context.budget.bytes_to_use(_WORTH_RAM)
    if matmul.layout == "vectors":  # a column is the window itself, and the product takes any count
        tile = max(1, min(4 * room // quad_bytes, g.pixels, 4 * matmul.max_quads))
        return tile, tile * quad_bytes // 4
    taps = g.window_height * g.window_width * g.channels
    # Loads that run ahead read a word beyond the columns.
    extra_bytes = round_up(taps, 4) if g.padded else 4 * context.isa.dual_issue
    if matmul.layout == "packed":
        return _packed_tile(matmul, g, room, context.budget.free_bytes, extra_bytes)
    # As many quads as fit the scratch, the image, and the product's limit.
    quads = max(1, min((room - extra_bytes) // quad_bytes, g.pixels // 4, matmul.max_quads))
    if quads > _MAX_QUADS:  # as many tiles, in less RAM
        quads = ceil(g.pixels // 4 / ceil(g.pixels // 4 / quads))
    spare_bytes = 4 * g.out_channels if g.pixels % 4 and not _overlaps_last_quad(g) else 0
    return 4 * quads, max(quads * quad_bytes + extra_bytes, quad_bytes + spare_bytes)


def _overlaps_last_quad(g: Geometry) -> bool:
    """Return whether the last quad repeats pixels, so that its results need no spare scratch.

    It is computed first. In place, its results must not reach the inputs of the other quads.
    """
    spares_other_inputs = (g.pixels - 4) * g.out_channels >= (g.pixels - g.pixels % 4) * g.channels
    return (
        g.pointwise
        and g.out_channels > max(g.channels, _MAX_SPARE_CHANNELS)
        and spares_other_inputs
    )


def _packed_tile(
    matmul: _Matmul, g: Geometry, room: int, free: int, window: int
) -> tuple[int, int]:
    """Return the pixels in a tile and the bytes of scratch for the ``packed`` layout.

    `room` is the scratch that the kernel may use, and `free` the scratch that does not enlarge the
    arena. `window` is the bytes that it needs besides the columns.
    """
    pair_bytes = 4 * matmul.quad_words
    extra_bytes = window
    max_pairs = 2 * matmul.max_quads
    if _is_1d_convolution(g):  # its columns overlap
        step = 4 * g.step_x * g.channels
        pair_bytes, extra_bytes = step, pair_bytes - step
    if matmul.is_cached:  # then longer tiles save next to nothing
        room = min(room, max(free, _WORTH_RAM_IF_CACHED))
        max_pairs = _MAX_QUADS
    pairs = max(1, min((room - extra_bytes) // pair_bytes, max_pairs))
    tiles = ceil(g.pixels / (2 * pairs))
    pairs = ceil(g.pixels / (2 * tiles))  # as many tiles, in less RAM
    return 2 * pairs, pairs * pair_bytes + extra_bytes


def _estimate_rv32_cycles(matmul: _Matmul, g: Geometry, context: KernelContext) -> float:
    """Estimate the RV32 cycles per weight, including flash reads; inf if scratch is too small."""
    tile, scratch = _choose_tile(matmul, g, context)
    if scratch > context.budget.max_bytes:
        return inf
    rest = g.pixels % 4 if matmul.layout == "bytes" else 0  # these pixels are a tile of their own
    tiles = ceil((g.pixels - rest) / tile) + min(rest, 1)
    fetches = 1 if matmul.is_cached else tiles
    return _RV32_PRODUCT[matmul.layout] * round_up(g.pixels, matmul.pixels) + _RV32_FETCH * fetches


def _quad_kernel(
    matmul: _Matmul, g: Geometry, zero: int, function: str, context: KernelContext
) -> KernelCode | None:
    """Return the kernel that copies windows into columns and calls `matmul`; None if over budget.

    `zero` is the input's zero point, which fills the padding.
    """
    if matmul.step:
        write = _in_place_kernel if matmul.layout == "vectors" else _overlapping_quads_kernel
        return write(matmul, g, function, context)
    tile, scratch = _choose_tile(matmul, g, context)
    if scratch > context.budget.max_bytes:
        return None
    if matmul.layout == "packed" and _is_1d_convolution(g):
        return _conv_1d_kernel(matmul, g, zero, function, tile, scratch)
    run = _contiguous_window_elements(g)
    column = {
        "g": g,
        "quad_words": matmul.quad_words,
        "layout": matmul.layout,
        "leftovers": _leftover_window_elements(g),
        "unroll": _gather_unroll(matmul.layout, run),
    }
    gather = None
    if matmul.layout == "pairs" and g.height == 1 and not (g.padded or g.pointwise):
        # The layers of a temporal network differ in their dilation alone, and share this.
        name = f"tk_columns_{g.window_width}x{g.channels}_by_{g.step_x}"
        if g.dilation_x > 1:
            name += "_dilated"
        gather = render_shared("convolution/fast_sequence_columns.c.j2", name, **column)
    source = render_body(
        "convolution/fast_quads_s8.c.j2",
        function=function,
        zero=zero,
        tile=tile,
        gather=gather and gather.name,
        product=matmul.snippets[-1].name,
        arguments=matmul.arguments,
        n=matmul.pixels,
        overlaps=_overlaps_last_quad(g),
        **column,
    )
    return KernelCode(
        function=function,
        body=source,
        constants=matmul.constants,
        scratch_bytes=scratch,
        includes=("<stdint.h>", *(["<arm_mve.h>"] if context.isa.family is Family.MVE else [])),
        snippets=(*matmul.snippets[:-1], *filter(None, [gather]), matmul.snippets[-1]),
        in_place=g.pointwise,
    )


def _in_place_kernel(
    matmul: _Matmul, g: Geometry, function: str, context: KernelContext
) -> KernelCode:
    """Return Helium's kernel for a segment, whose windows are the columns."""
    end = f"in + {g.pixels * matmul.step}"
    arguments = ", ".join(map(str, ("in", f"{function}_weights", end, "out", *matmul.arguments)))
    return KernelCode(
        function=function,
        body=body_of([f"{matmul.snippets[-1].name}({arguments});"]),
        constants=matmul.constants,
        includes=requant.HELIUM,
        snippets=matmul.snippets,
    )


def _overlapping_quads_kernel(
    matmul: _Matmul, g: Geometry, function: str, context: KernelContext
) -> KernelCode | None:
    """Return the dual MAC's kernel for a segment; None if not even one quad fits the budget."""
    # Each quad adds `step` groups of 32 bytes. Loads that run ahead read a word beyond the columns.
    quad_bytes = 32 * matmul.step
    fixed_bytes = 4 * matmul.quad_words - quad_bytes + 4 * context.isa.dual_issue
    max_quads = (context.budget.max_bytes - fixed_bytes) // quad_bytes
    if max_quads < 1:
        return None
    # Take the fewest tiles that fit, and make them equally long.
    quads = ceil(g.pixels // 4 / ceil(g.pixels // 4 / max_quads))
    body = render_body(
        "convolution/fast_overlapping_quads.c.j2",
        function=function,
        g=g,
        tile=4 * quads,
        product=matmul.snippets[-1].name,
        arguments=matmul.arguments,
    )
    return KernelCode(
        function=function,
        body=body,
        constants=matmul.constants,
        scratch_bytes=fixed_bytes + quads * quad_bytes,
        snippets=matmul.snippets,
    )


def _is_1d_convolution(g: Geometry) -> bool:
    """Return whether a convolution's input can be read as one row, with no gaps between windows."""
    one_row = g.height == g.out_height == g.window_height == 1 and not g.top
    return g.pointwise or (one_row and g.dilation_x == 1 and g.window_width >= g.step_x)


def _conv_1d_kernel(
    matmul: _Matmul, g: Geometry, zero: int, function: str, tile: int, scratch: int
) -> KernelCode:
    """Return a 1-D kernel that packs each input position once for all windows of a tile."""
    gather = render_shared("convolution/fast_packed_sequence.c.j2", "tk_packed_sequence")
    source = render_body(
        "convolution/fast_packed_sequence_layer.c.j2",
        function=function,
        g=g,
        zero=zero,
        tile=tile,
        gather=gather.name,
        product=matmul.snippets[-1].name,
        arguments=matmul.arguments,
    )
    return KernelCode(
        function=function,
        body=source,
        constants=matmul.constants,
        scratch_bytes=scratch,
        includes=("<stdint.h>",),
        snippets=(*matmul.snippets, gather),
        in_place=g.pointwise,
    )


def _choose_matmul(
    folded: FoldedLayer,
    g: Geometry,
    function: str,
    context: KernelContext,
    *,
    brief: bool,
    step: int,
) -> _Matmul | None:
    """Return the matrix product for the core's instructions, or None if there is none.

    `step` is that of the windows in a segment, or 0. The product has it if it can use it.
    """
    if context.isa.family is Family.DSP:
        return _dsp_matmul_2x4(folded, g, function, context, brief=brief, step=step)
    if context.isa.family is Family.MVE:
        return _helium_matmul(folded, function, context, step)
    if not context.isa.signed_loads:
        return _matmul_1x4(
            folded, function, _MAX_LONG_QUADS["halves"] if context.budget.long_tiles else 1, context
        )
    return (
        _matmul_4x4(folded, function, context) if context.isa.registers >= _MANY_REGISTERS else None
    )


def _gather_unroll(layout: str, run: int) -> int:
    """Return the unroll factor of the loop that copies `run` contiguous inputs into a column."""
    if layout == "packed":  # it has a loop for each of the two pixels
        return max(n for n in (1, 2, 3, 4, 5) if run % n == 0)
    return copy_unroll_factor(max(run // 4, 1) if layout == "pairs" else run)


def _contiguous_window_elements(g: Geometry) -> int:
    """Return how many elements of a convolution's window are contiguous in the input tensor."""
    return g.channels * (g.window_width if g.dilation_x == 1 else 1)


def _leftover_window_elements(g: Geometry) -> list[list[tuple[int, int, int]]]:
    """Return the window elements that do not fill a whole word, in groups of four.

    Each is given as its row, its contiguous run in that row, and its position in the run.
    """
    run = _contiguous_window_elements(g)
    parts = 1 if g.dilation_x == 1 else g.window_width
    taps = list(product(range(g.window_height), range(parts), range(run - run % 4, run)))
    return [taps[start : start + 4] for start in range(0, len(taps), 4)]


def _dsp_matmul_2x4(
    folded: FoldedLayer,
    g: Geometry,
    function: str,
    context: KernelContext,
    *,
    brief: bool,
    step: int,
) -> _Matmul | None:
    """Return the product of two channels by four pixels for Arm's dual MAC.

    The result is None if too many weights are −128, which that product must correct at run time.
    """
    run = _contiguous_window_elements(g)
    # Quads overlap only if a window is longer than four steps.
    step = step if 0 < run - 4 * step <= dual_mac.MAX_SHARED_TAPS else 0
    matmul = dual_mac.write_product(folded, run, function, context.isa, brief=brief, step=step)
    if matmul is None:
        context.decline(MOSTLY_WRAPPED)
        return None
    constants, snippets, arguments = matmul
    return _Matmul(
        "pairs", 2 * round_up(folded.weights.shape[1], 4), constants, snippets, arguments, step=step
    )


def _matmul_1x4(folded: FoldedLayer, function: str, quads: int, context: KernelContext) -> _Matmul:
    """Return the product of one channel by four pixels, for tiles of up to `quads` quads."""
    taps = folded.weights.shape[1]
    constants = pack_int8_constants(function, pack_1x4, folded)
    unroll = unroll_factor(taps, 12)  # as far as a conditional branch reaches
    sums = render_shared(
        "convolution/fast_sums_1x4_s8.c.j2", f"tk_sums_1x4_{taps}", taps=taps, unroll=unroll
    )
    tile = "1x4" if quads == 1 else "1x4_tiles"
    # The words of a channel: its bias, multiplier and shift, and then its weights.
    row = 3 + round_up(taps, 4) // 4
    relu = requant.gains_from_relu(folded, context)
    code = _matmul_snippet(tile, folded, context, unroll=unroll, row=row, quads=quads, relu=relu)
    rescale = (*requant.snippets(folded.narrow, context.isa), *[requant.relu_snippet()] * relu)
    snippets = (*rescale, sums, code)
    return _Matmul("halves", 2 * taps, constants, snippets, output_arguments(folded), quads)


def _matmul_4x4(folded: FoldedLayer, function: str, context: KernelContext) -> _Matmul:
    """Return the product of four channels by four pixels, for cores with many registers."""
    taps = folded.weights.shape[1]
    constants = pack_int8_constants(function, pack_4x4, folded)
    unroll = next(n for n in (4, 3, 2, 1) if taps % n == 0)
    sums = render_shared(
        "convolution/fast_sums_4x4_s8.c.j2", f"tk_sums_4x4_by_{unroll}", unroll=unroll
    )
    code = _matmul_snippet("4x4", folded, context, unroll=unroll)
    snippets = (*requant.snippets(folded.narrow, context.isa), sums, code)
    return _Matmul("bytes", taps, constants, snippets, output_arguments(folded))


def _packed_pixels_matmul(
    folded: FoldedLayer, function: str, context: KernelContext
) -> _Matmul | None:
    """Return the RV32 product with two pixels in a word; None if the layer does not suit it."""
    # Four products must sum within 16 bits. Where they might not, a weight is stored smaller, and a
    # *correction* adds the rest at run time.
    channels, taps = pad_taps(folded.weights, packed_pixels.GROUP).shape
    if taps > packed_pixels.MAX_TAPS:
        return None
    # Trained rows of 16 taps need about one correction, and long ones one for every 40 taps.
    max_corrections = channels * (2 + taps // 16) if context.updatable else None
    if not (
        constants := pack_int8_constants(
            function, packed_pixels.pack_weights, folded, corrections=max_corrections
        )
    ):
        return None
    code = render_shared(
        "convolution/fast_product_packed_s8.c.j2",
        "tk_product_packed" if folded.signed else "tk_product_packed_relu",
        signed=folded.signed,
        group=packed_pixels.GROUP,
        correction=packed_pixels.CORRECTION,
    )
    arguments = taps, channels, folded.output_zero, folded.low, folded.high
    snippets = (types_snippet(), code)
    # A correction takes two bytes, and three quarters of their room count as unused.
    spare_bytes = 3 * (max_corrections or 0) // 2
    return _Matmul("packed", taps, constants, snippets, arguments, spare_bytes=spare_bytes)


def _helium_matmul(
    folded: FoldedLayer, function: str, context: KernelContext, step: int
) -> _Matmul:
    """Return Helium's product, whose rows are padded to whole vectors of 16 taps."""
    taps = round_up(folded.weights.shape[1], 16)
    constants = pack_int8_constants(function, pack_vectors, folded)
    code = _matmul_snippet("vectors", folded, context, vectors=taps // 16, step=step)
    snippets = (types_snippet(), code)
    return _Matmul("vectors", taps, constants, snippets, output_arguments(folded), step=step)


def _matmul_snippet(
    tile: str, folded: FoldedLayer, context: KernelContext, **values: int
) -> Snippet:
    """Return the C function of the product named `tile`; `values` go to its template."""
    channels, taps = folded.weights.shape
    ending = name_outputs(folded) + ("" if folded.narrow else "_wide")
    ending += "_large" * (tile == "vectors" and folded.has_large_scale)
    ending += _name_step(values.get("step", 0))
    return render_shared(
        _PRODUCT_TEMPLATES[tile],
        f"tk_product_{tile}_{taps}_to_{channels}{ending}",
        channels=channels,
        taps=taps,
        folded=folded,
        low=folded.low,
        high=folded.high,
        updatable=context.updatable,
        **values,
    )
