"""Writes the product of int8 weights and a float vector, and the dense layers that call it.

The C scales the input vector by its largest magnitude and rounds it to 16 bits. It accumulates in
integers, and scales the sums back to floats.
"""

from __future__ import annotations

from dataclasses import dataclass
from math import prod

from tinymlaas.compiler.kernels.common.code import KernelCode, Snippet
from tinymlaas.compiler.kernels.common.pack import round_up
from tinymlaas.compiler.kernels.common.snippets import types_snippet
from tinymlaas.compiler.kernels.common.templates import render_body, render_shared
from tinymlaas.compiler.kernels.product.float32 import CoreTraits, weight_arrays
from tinymlaas.compiler.layers.float32 import ConvolutionF32
from tinymlaas.compiler.packers.int8_weights import (
    MAX_INT32_TAPS,
    Tile,
    count_dropped_bits,
    pack_dense,
)

_TILES = {
    "plain": Tile(4, 4),
    "hosted": Tile(4, 16),  # C compilers vectorise loops of this length
    "dsp": Tile(3, 4, paired=True),
    "mve": Tile(3, 16),
}
_LARGE_MACS = 16_000  # from here on, a few percent of speed are worth more code
_UNROLLED_VECTORS = range(7, 32)  # fewer have no room for its scalar work; more are out of reach


@dataclass(frozen=True)
class Product:
    """A C function that multiplies a matrix of one shape by a vector, with its dependencies."""

    function: str
    snippets: tuple[Snippet, ...]
    scratch_bytes: int
    library: tuple[str, ...]


def _name_family(machine: CoreTraits) -> str:
    if machine.integer_helium:
        return "mve"
    if machine.hosted:
        return "hosted"
    return "dsp" if machine.dsp else "plain"


def tile_for(machine: CoreTraits) -> Tile:
    """Return the layout of int8 weights for this core."""
    return _TILES[_name_family(machine)]


def write_product(machine: CoreTraits, shape: tuple[int, ...], calls: int) -> Product:
    """Return the product for a matrix of `shape` that is called `calls` times in an inference."""
    rows, taps = shape
    family = _name_family(machine)
    tile = tile_for(machine)
    tiles = -(-taps // tile.taps)
    is_large = machine.tiled and calls * rows * taps >= _LARGE_MACS
    # The assembly computes `leading` tiles of a row, and the others in a loop of `unroll` tiles.
    unroll = 1
    leading = 0
    if family == "dsp" and machine.tiled:
        unroll = min(tiles, 8 if is_large else 2)
        leading = tiles % unroll
    elif family == "mve":
        is_unrolled = is_large and tiles in _UNROLLED_VECTORS
        unroll = 0 if is_unrolled else 1
        leading = tiles if is_unrolled else 1
    shift = count_dropped_bits(taps)
    shared = {"family": family, "tile": tile, "machine": machine}
    product = render_shared(
        "int8_weights/product",
        f"nn_product_w8_{unroll}plus{leading}" + (f"_shift{shift}" if shift else ""),
        unroll=unroll,
        leading=leading,
        shift=shift,
        max_taps=MAX_INT32_TAPS,
        **shared,
    )
    conversions = render_shared("int8_weights/conversions", "nn_conversions_w8", **shared)
    return Product(
        function=product.name,
        snippets=(types_snippet(), conversions, product),
        # The assembly loads up to 16 bytes beyond the inputs.
        scratch_bytes=2 * tiles * tile.taps + max(4 * round_up(rows, tile.rows), 16),
        library=("nn_functions_mve.h",) if machine.helium else ("nn_f32.h",),
    )


def dense_kernel(layer: ConvolutionF32, prefix: str, machine: CoreTraits) -> KernelCode:
    """Return the kernel of a dense layer, or of any layer whose input windows are consecutive."""
    pixels = prod(layer.output_shape[:3])
    product = write_product(machine, (len(layer.weights), layer.weights[0].size), pixels)
    return KernelCode(
        prefix,
        render_body("int8_weights/dense", name=prefix, layer=layer, pixels=pixels, product=product),
        weight_arrays(prefix, machine, pack_dense, layer, tile=tile_for(machine)),
        scratch_bytes=product.scratch_bytes,
        snippets=product.snippets,
        library=product.library,
    )
