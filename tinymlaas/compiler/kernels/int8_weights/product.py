"""Writes the product of int8 weights and a float vector, and the dense layers that call it.

The C scales the input vector by its largest magnitude and rounds it to 16 bits. It accumulates in
integers, and scales the sums back to floats.

A *tile* is the rows and taps of weights that are read at once.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from math import prod

from tinymlaas.compiler.kernels.common.code import Constant, KernelCode, Snippet
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.core_traits import CoreTraits
from tinymlaas.compiler.kernels.common.pack import round_up
from tinymlaas.compiler.kernels.common.pie.assembly import base_snippets
from tinymlaas.compiler.kernels.common.snippets import types_snippet
from tinymlaas.compiler.kernels.common.templates import render_body, render_shared
from tinymlaas.compiler.kernels.int8_weights import pie
from tinymlaas.compiler.kernels.product.float32 import weight_arrays
from tinymlaas.compiler.layers.float32 import ConvolutionF32
from tinymlaas.compiler.packers.int8_weights import (
    MAX_INT32_TAPS,
    Tile,
    count_dropped_bits,
    pack_dense,
)
from tinymlaas.compiler.packers.pie import VECTOR_BYTES
from tinymlaas.compiler.packers.registry import Packer
from tinymlaas.models.int8_weights import PEAK_STEPS

# The tile for each kind of core: plain C, one with an operating system, Arm's DSP extension, Helium
# (MVE), and the ESP32-S3's vector unit (PIE).
_TILES = {
    "plain": Tile(4, 4),
    "hosted": Tile(4, 16),  # C compilers vectorise loops of this length
    "dsp": Tile(3, 4, paired=True),
    "mve": Tile(3, 16),
    "pie": Tile(1, 16, spare_bytes=32),
}
_LARGE_MACS = 16_000  # from here on, a few percent of speed are worth more code
# Shorter rows cannot hide the scalar instructions; longer ones exceed the offset of a load.
_UNROLLED_VECTORS = range(7, 32)


@dataclass(frozen=True)
class Product:
    """A C function that multiplies a matrix of one shape by a vector, with its dependencies."""

    function: str
    snippets: tuple[Snippet, ...]
    scratch_bytes: int
    library: tuple[str, ...]


def _name_family(traits: CoreTraits) -> str:
    """Return the key of `_TILES` that suits the core."""
    if traits.integer_helium:
        return "mve"
    if traits.pie:
        return "pie"
    if traits.hosted:
        return "hosted"
    return "dsp" if traits.dsp else "plain"


def tiled_arrays(
    prefix: str, packer: Packer, layer: object, context: KernelContext, /, **parameters: object
) -> tuple[Constant, ...]:
    """Return a layer's int8 weights and other arrays as C constants, tiled to suit the core."""
    tile = _TILES[_name_family(context.traits)]
    arrays = weight_arrays(prefix, packer, layer, context, tile=tile, **parameters)
    if context.traits.pie:
        return tuple(replace(array, alignment=VECTOR_BYTES) for array in arrays)
    return arrays


def write_product(traits: CoreTraits, shape: tuple[int, ...], calls: int) -> Product:
    """Generate the C function that multiplies an int8 matrix of `shape` by a float vector.

    `calls` is how often an inference calls it. With more work, its loops are unrolled further.
    """
    rows, taps = shape
    family = _name_family(traits)
    tile = _TILES[family]
    tiles = -(-taps // tile.taps)
    is_large = traits.tiled and calls * rows * taps >= _LARGE_MACS
    # The assembly computes `leading` tiles of a row, and the others in a loop of `unroll` tiles.
    unroll = 1
    leading = 0
    statement = ""
    # A long row's sum is shifted right by so many bits, to fit an int32.
    shift = count_dropped_bits(taps)
    if family == "dsp" and traits.tiled:
        unroll = min(tiles, 8 if is_large else 2)
        leading = tiles % unroll
    elif family == "mve":
        is_unrolled = is_large and tiles in _UNROLLED_VECTORS
        unroll = 0 if is_unrolled else 1
        leading = tiles if is_unrolled else 1
    elif family == "pie":
        unroll = 2 if tiles > 1 else 0
        leading = tiles % 2
        statement = pie.write_sums(has_pairs=bool(unroll), has_odd_tile=bool(leading), shift=shift)
    shared = {"family": family, "tile": tile, "traits": traits, "peak_steps": PEAK_STEPS}
    product = render_shared(
        "int8_weights/product.c.j2",
        f"nn_product_w8_{unroll}plus{leading}" + (f"_shift{shift}" if shift else ""),
        unroll=unroll,
        leading=leading,
        shift=shift,
        statement=statement,
        max_taps=MAX_INT32_TAPS,
        **shared,
    )
    conversions = render_shared("int8_weights/conversions.c.j2", "nn_conversions_w8", **shared)
    base = base_snippets() if traits.pie else (types_snippet(),)
    read_ahead_bytes = max(tile.spare_bytes, 16)  # what the assembly loads beyond the inputs
    return Product(
        function=product.name,
        snippets=(*base, conversions, product),
        # The inputs as int16, and then an int32 sum for each row.
        scratch_bytes=2 * tiles * tile.taps + max(4 * round_up(rows, tile.rows), read_ahead_bytes),
        library=("nn_functions_mve.h",) if traits.helium else ("nn_f32.h",),
    )


def dense_kernel(layer: ConvolutionF32, prefix: str, context: KernelContext) -> KernelCode:
    """Return the kernel of a dense layer, or of any layer whose input windows are consecutive."""
    pixels = prod(layer.output_shape[:3])
    product = write_product(context.traits, (len(layer.weights), layer.weights[0].size), pixels)
    return KernelCode(
        prefix,
        render_body(
            "int8_weights/dense.c.j2", name=prefix, layer=layer, pixels=pixels, product=product
        ),
        tiled_arrays(prefix, pack_dense, layer, context),
        scratch_bytes=product.scratch_bytes,
        snippets=product.snippets,
        library=product.library,
    )
