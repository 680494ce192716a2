"""The matrix product of float layers: convolutions, dense layers, LSTM and GRU call it.

A tile of results stays in registers while the weights pass in the order in which they are stored.
Every sum runs over rows, columns and channels, and gets its bias last, as in TFLite's reference
kernels: a dynamic-range layer behind it rounds by the last bit. Only a long weighted mean is summed
pairwise, and a sliding window runs over channels before columns.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from math import inf

import numpy as np

from tinymlaas.compiler.kernels.common.code import Constant, Snippet
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.core_traits import CoreTraits
from tinymlaas.compiler.kernels.common.templates import render_shared
from tinymlaas.compiler.kernels.common.updatable import packed_constants
from tinymlaas.compiler.layers.float32 import ConvF32Layer, GroupedConvF32Layer
from tinymlaas.compiler.packers.registry import Packer

# Half of the 16 registers of Xtensa's FPU.
MAX_XTENSA_SUMS = 8


@dataclass(frozen=True)
class Matmul:
    """The parameters of a float matrix product function in ``product_f32.c.j2``, shared by layers.

    Attributes:
        pixels: The pixels of the tile of results that it computes.
        channels: The output channels of that tile.
        unroll: The taps in one turn of its loop.
        odd: The taps that are left after the last turn.
        ending: The activation, as `activation_for_bounds` names it.
        residual: Whether another tensor is added to the results.
        scaling: Set if integer sums are scaled to floats: "scaled" or "scaled_twice".
        indirect: Whether it reads its windows where they lie, through a pointer to each of their
            pixels.
        int8: Whether the weights are int8 with a scale; see `compact`.
        half: Whether the weights are float16; see `compact`.
        sparse: Whether the zero weights are left out; see `compact`. The tile then has one result.
        zero_points: Whether each channel's weights have a zero point.
        pairwise_taps: If not 0, it sums so many taps pairwise, one pixel and one tap at a time.
        columns: If not 0, an indirect product slides a window of this width; see
            `convolution.sliding`.
        in_order: Whether it stays plain C, so that compiler flags can forbid fused multiply-add.
        vectors: Whether it uses Helium. It then has a multiple of four channels.
        xtensa: Whether it is for Xtensa. It is then always assembly, which fuses nothing if it is
            `in_order`.
    """

    pixels: int
    channels: int
    unroll: int
    odd: int
    ending: str = ""
    residual: bool = False
    scaling: str = ""
    indirect: bool = False
    int8: bool = False
    half: bool = False
    sparse: bool = False
    zero_points: bool = False
    pairwise_taps: int = 0
    columns: int = 0
    in_order: bool = False
    vectors: bool = False
    xtensa: bool = False

    @property
    def name(self) -> str:
        """The name of the float matrix product's C function, which encodes all its parameters."""
        tile = f"{self.pixels}x{self.channels}x{self.unroll}"
        words = [
            f"plus{self.odd}" if self.odd else "",
            self.scaling,
            "add" if self.residual else "",
        ]
        if self.int8:
            words.append("int8")
        if self.half:
            words.append("half")
        if self.sparse:
            words.append("sparse")
        if self.zero_points:
            words.append("offset")
        if self.pairwise_taps:
            words.append(f"pairwise{self.pairwise_taps}")
        if self.in_order:
            words.append("exact")
        if self.vectors:
            words.append("mve")
        if self.xtensa:
            words.append("xtensa")
        if self.columns:
            words.append(f"sliding{self.columns}")
        return "_".join(
            filter(
                None,
                ("indirect" if self.indirect else "", "product", tile, *words, self.ending, "f32"),
            )
        )


@dataclass(frozen=True)
class ChannelRange:
    """A range of output channels from `first` on, computed as `blocks` tiles of one matrix
    `product`.
    """

    product: Matmul
    first: int
    blocks: int


def sums_pairwise(layer: ConvF32Layer | GroupedConvF32Layer, context: KernelContext) -> bool:
    """Return whether to sum pairwise. The signs of an updatable module's weights are not known."""
    return not context.updatable and layer.pairwise


def activation_for_bounds(bounds: tuple[float, float]) -> str:
    """Return the activation that keeps results within `bounds`: "", "relu" or "clamp"."""
    return {(-inf, inf): "", (0.0, inf): "relu"}.get(bounds, "clamp")


def split_channels(full_tile: Matmul, channels: int) -> list[ChannelRange]:
    """Split `channels` output channels into full tiles of `full_tile`, and a narrower one for
    the rest.
    """
    blocks, rest = divmod(channels, full_tile.channels)
    parts = [
        ChannelRange(full_tile, 0, blocks),
        ChannelRange(replace(full_tile, channels=rest), channels - rest, 1),
    ]
    if full_tile.vectors and rest % 4:
        # The rest is scalar code, which would be long if it were unrolled as far.
        unroll = 2 - full_tile.unroll % 2
        scalar = replace(parts[1].product, vectors=False, unroll=unroll, odd=full_tile.odd % unroll)
        parts[1] = replace(parts[1], product=scalar)
    return [part for part in parts if part.blocks and part.product.channels]


def choose_tile(traits: CoreTraits, pixels: int, taps: int, *, integer: bool = False) -> Matmul:
    """Return the float matrix product with a tile whose accumulators fit the core's registers."""
    # The arguments of `Matmul` are pixels, channels, taps in a turn, and taps that are left over.
    if not traits.tiled:
        return Matmul(1, 1, 1, 0)
    if integer:
        return Matmul(min(pixels, 2), 2, min(taps, 8), taps % min(taps, 8))
    if traits.soft_float:
        return Matmul(1, 4, 1, 0)
    unroll = min(taps, 2)
    return Matmul(*((4, 4) if pixels >= 4 else (1, 8)), unroll, taps % unroll)


def fit_xtensa_registers(tile: Matmul, traits: CoreTraits, *, in_order: bool) -> Matmul:
    """Return `tile` for Xtensa's assembly, whose sums take at most half of the 16 registers.

    A tile keeps its pixels and loses channels, since each tile reads all weights from flash.
    """
    channels = min(tile.channels, MAX_XTENSA_SUMS // tile.pixels)
    unfused = in_order or not traits.may_fuse
    return replace(tile, channels=channels, unroll=1, odd=0, in_order=unfused, xtensa=True)


def snippets_of(parts: list[ChannelRange], traits: CoreTraits) -> tuple[Snippet, ...]:
    """Return the C matrix product functions that the channel ranges `parts` call."""
    products = dict.fromkeys(part.product for part in parts)
    return tuple(_render_product(tile, traits) for tile in products)


def _render_product(product: Matmul, traits: CoreTraits) -> Snippet:
    """Return the C function of one matrix product."""
    if product.xtensa:  # its alternative in plain C needs none of Arm's loads
        plain = replace(traits, vfp=False)
        return render_shared("product/xtensa_f32.c.j2", product.name, p=product, traits=plain)
    return render_shared("product/product_f32.c.j2", product.name, p=product, traits=traits)


def weight_arrays(
    prefix: str, packer: Packer, layer: object, context: KernelContext, /, **parameters: object
) -> tuple[Constant, ...]:
    """Return the arrays that `packer` makes of a float layer. On an AVR they stay in flash."""
    constants = packed_constants(prefix, packer, layer, context, **parameters)
    return tuple(replace(constant, far=bool(context.traits.flash)) for constant in constants)


def as_float16(weights: Constant) -> Constant:
    """Return the array with the bits of `weights` as float16."""
    return replace(weights, data=weights.data.astype(np.float16).view(np.uint16))


def padding_pixel(prefix: str, depth: int) -> Constant:
    """Return the zeros that a pointer to a pixel outside the image points to."""
    return Constant(f"{prefix}_zeros", np.zeros(depth, np.float32), fixed=True)
