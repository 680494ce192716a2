"""CONV_2D: copies the receptive fields of a tile of pixels into columns, then multiplies matrices.

Tiles follow one another in row-major order, each for all channels at once. If the last tile of a
layer with a window would be short, it begins earlier and computes some pixels twice. Pointwise
layers work in place, since a tile's columns hold all its inputs. So they end in single pixels.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from tinymlaas.compiler.kernels.common.code import Body, KernelCode, Snippet
from tinymlaas.compiler.kernels.common.draft import KernelBuilder, partial_vector_suffix
from tinymlaas.compiler.kernels.common.geometry import Geometry
from tinymlaas.compiler.kernels.common.isa import Family
from tinymlaas.compiler.kernels.common.pack import round_up
from tinymlaas.compiler.kernels.common.templates import render_body, render_shared
from tinymlaas.compiler.kernels.product import plain
from tinymlaas.compiler.packers.layouts import pad_taps

_MAX_UNROLL_FACTOR = 8
# The 32-bit lanes of a Helium vector, and so the pixels of its tile.
_LANES = 4


def kernels(draft: KernelBuilder, g: Geometry, *, small: bool) -> Iterator[KernelCode]:
    """Yield the specialised int8 convolution kernels for one image, from the fastest to the
    smallest.

    `small` asks for the least flash.
    """
    if draft.isa.family is Family.MVE and g.pixels >= _LANES:
        yield _byte_im2col_kernel(replace(draft, family=Family.MVE), g, _LANES)
    if draft.isa.family is not Family.PLAIN:
        pairs = replace(draft, family=Family.DSP)
        yield from (_dsp_kernel(pairs, g, n, small) for n in (4, 2, 1) if n <= g.pixels)
    # In plain C, a tile of two pixels needs twelve registers.
    if draft.isa.registers >= 12 and g.pixels >= 2:
        yield _byte_im2col_kernel(draft, g, 2)
    yield _byte_im2col_kernel(draft, g, 1)


def _byte_im2col_kernel(draft: KernelBuilder, g: Geometry, pixels: int) -> KernelCode:
    """Return a convolution kernel that copies its windows to scratch as bytes.

    They are stored as x + 128 if the core loads unsigned bytes faster.
    """
    taps = draft.folded.weights.shape[1]
    # XOR with 0x80 turns an int8 x into the unsigned byte x + 128.
    flip = 0 if draft.isa.signed_loads else 0x80
    # The bytes from one column to the next.
    step = taps if g.pointwise else round_up(taps, 4)
    layout: dict[str, object] = {}
    if draft.family is Family.MVE:
        product = _helium_matmul
        suffix = "_vectors"
        scratch = pixels * round_up(taps, 4)
    else:
        product = plain.scalar_matmul
        scratch = pixels * step
        suffix = "" if g.channels % 4 else "_words"
        layout = plain.choose_layout(draft, unsigned_input=bool(flip))
    # Each tile size has a product and its call. ``to`` and ``out`` name the C pointer to results.
    tiles = {
        n: product(draft, n, step, "to" if g.pointwise else "out") for n in _tile_sizes(g, pixels)
    }
    calls = {n: call for n, (_, call) in tiles.items()}
    zero = draft.folded.input_zero
    # The byte that fills the padding. An updatable module knows it only at run time.
    zero = zero if draft.updatable else zero & 0xFF ^ flip
    source = _loop(draft, g, calls, pairs=False, suffix=suffix, flip=flip, zero=zero, step=step)
    copy = render_shared("convolution/copy_s8.c.j2", f"tk_copy{suffix}", suffix=suffix)
    snippets = [copy, *(kernel for kernel, _ in tiles.values())]
    return draft.code(source, snippets, layout, scratch_bytes=scratch, in_place=g.pointwise)


def _helium_matmul(draft: KernelBuilder, pixels: int, step: int, to: str) -> tuple[Snippet, str]:
    """Return the Helium matrix product of a convolution, and the C statement that calls it.

    Four pixels share each load of sixteen weights.

    `step` is the bytes from one column to the next, and `to` the C pointer to the results.
    """
    (channels, taps) = draft.folded.weights.shape
    # This variant takes the number of pixels as an argument, for a tile that is not full.
    some = pixels < _LANES
    name = f"tk_mve_conv_s8{partial_vector_suffix(taps)}{'_some' if some else ''}"
    kernel = draft.kernel("convolution/mve_conv_s8.c.j2", name, taps=taps, some=some)
    numbers = f"{taps}, {channels}, {draft.ending(to)}{f', {pixels}' if some else ''}"
    return kernel, f"{kernel.name}((const int8_t *)scratch, {step}, {draft.operands()}, {numbers});"


def _dsp_kernel(draft: KernelBuilder, g: Geometry, pixels: int, small: bool) -> KernelCode:
    """Return an int8 convolution kernel for Arm's DSP instructions (two 16-bit MACs at once).

    Four int8 b0..b3 become the words (b0, b2) and (b1, b3): for weights in the inner loop, for
    inputs once for all output channels. Columns are interleaved: for every four taps, the two words
    of each pixel follow one another, so that one load-multiple feeds two pixels.
    """
    folded = draft.folded
    weights = pad_taps(draft.folded.weights, 4)
    # If biases and shifts share a word, that saves the bytes that padded rows cost.
    packed = folded.packable and (small or weights.size > folded.weights.size)
    groups = weights.shape[1] // 4  # of four taps; `unroll` of them are one turn of the loop
    unroll = next(n for n in (4, *range(_MAX_UNROLL_FACTOR, 0, -1)) if groups % n == 0)
    numbers = f"{groups // unroll}, {len(weights)}, {draft.ending('to' if g.pointwise else 'out')}"
    snippets = list[Snippet]()
    calls = {}
    for n in _tile_sizes(g, pixels):
        name = f"tk_product_1x{n}_by_{4 * unroll}{'_packed' if packed else ''}"
        product = draft.kernel(
            "convolution/product_1xn_s8.c.j2", name, pixels=n, unroll=unroll, packed=packed
        )
        expand = "tk_expand_rest" if n < pixels else f"tk_expand{n}"
        snippets += (
            render_shared("convolution/expand_s8.c.j2", expand, pixels=n, rest=n < pixels),
            product,
        )
        calls[n] = f"{product.name}(columns, {draft.operands()}, {numbers});"
    # Rows of a window that are not whole words are first collected in a buffer of bytes.
    run_bytes = g.channels * (1 if g.padded or g.dilation_x > 1 else g.window_width)
    # Four taps of a pixel take eight bytes as int16.
    column_bytes = pixels * groups * 8
    buffer_bytes = 4 * groups if not g.pointwise and run_bytes % 4 else 0
    source = _loop(
        draft, g, calls, pairs=True, zero=folded.input_zero, buffer=buffer_bytes, end=column_bytes
    )
    layout = {"run": 4, "params": "packed" if packed else "rows"}
    scratch = column_bytes + buffer_bytes
    return draft.code(source, snippets, layout, scratch_bytes=scratch, in_place=g.pointwise)


def _tile_sizes(g: Geometry, pixels: int) -> tuple[int, ...]:
    """Return the tile sizes in pixels that a convolution needs: `pixels`, and 1 for leftovers."""
    return (pixels, 1) if g.pointwise and g.pixels % pixels else (pixels,)


def _loop(draft: KernelBuilder, g: Geometry, calls: dict[int, str], **columns: object) -> Body:
    """Return the convolution's C loop over pixel tiles; `calls` has the C call for each
    tile size.
    """
    template = "convolution/pointwise_loop.c.j2" if g.pointwise else "convolution/window_loop.c.j2"
    return render_body(
        template, function=draft.function, g=g, pixels=max(calls), calls=calls, **columns
    )
