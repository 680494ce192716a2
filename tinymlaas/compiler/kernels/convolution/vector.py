"""SIMD kernels of int8 and float convolutions and dense layers, with a channel in each lane.

The input is copied into a plane with its padding, so that no kernel knows about borders; int8
becomes int16 on the way. Float sums keep the order of TFLite's reference kernels, unless they are
pairwise.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Literal

import numpy as np

from tinymlaas.compiler.kernels.common.any_weights import (
    add_general_fallback,
    fold_layer,
    pack_int8_constants,
)
from tinymlaas.compiler.kernels.common.code import Constant, KernelCode, Snippet, float_literal
from tinymlaas.compiler.kernels.common.context import (
    INT8_WEIGHTS,
    LEFT_OUT_BY_UPDATABLE,
    KernelContext,
)
from tinymlaas.compiler.kernels.common.geometry import Geometry, geometry_of
from tinymlaas.compiler.kernels.common.templates import render, render_body
from tinymlaas.compiler.kernels.common.updatable import packed_constants
from tinymlaas.compiler.kernels.common.vectors import ANY_SCALE_HEADER, simd_set_of
from tinymlaas.compiler.kernels.product.float32 import sums_pairwise
from tinymlaas.compiler.layers import Convolution, DenseLayer, DepthwiseLayer
from tinymlaas.compiler.layers.float32 import ConvF32Layer, ConvolutionF32, DepthwiseF32Layer
from tinymlaas.compiler.packers.fold import FoldedLayer
from tinymlaas.compiler.packers.simd import pack_floats, pack_int8, simd_requantisation

Weighted = Convolution | ConvolutionF32 | DenseLayer
Numbers = Literal["s8", "f32", "scaled"]  # the last is dynamic range: integer sums, float results

ALIGNING = 48  # the most bytes that are skipped to align the scratch to a cache line
_PARAMS = {"f32": 1, "scaled": 2, "s8": 3}  # how many biases and scaling numbers a channel has
_SHARE_MACS = 250_000  # a thread's part of a layer: several times what it costs to wake one


@dataclass(frozen=True)
class ConvKernel:
    """The parameters of a SIMD convolution function in ``vector_windows.c.j2``, shared by layers.

    With `dots` it requantises as the dot-product kernels do, and if `wide` it has an AVX-512 path
    too.

    It computes a tile of `pixels` by `channels`. `numbers` is the kind of arithmetic, and
    `parameters` counts a channel's bias and scaling numbers. With `any_scale` it requantises in
    more steps, which suit every sum and scale. Floats are summed in blocks if it `is_pairwise`.
    With `in_turn`, a dynamic-range sum is multiplied by its channel's scale and then by the
    input's, and not by their product.
    """

    depthwise: bool
    numbers: Numbers
    pixels: int
    channels: int
    parameters: int
    dots: bool
    wide: bool
    any_scale: bool = False
    is_pairwise: bool = False
    in_turn: bool = False

    @property
    def name(self) -> str:
        """The name of the SIMD convolution's C function, without the prefix."""
        kind = "depthwise" if self.depthwise else "conv"
        form = "_dots" * self.dots + "_any" * self.any_scale + "_pairwise" * self.is_pairwise
        form += "_in_turn" * self.in_turn
        return f"{kind}_{self.pixels}x{self.channels}_{self.numbers}{form}"


@dataclass(frozen=True)
class _Scaling:
    """How a SIMD layer turns its sums into results. The `bounds` are C.

    With `residual`, another tensor is added to the results.
    """

    numbers: Numbers
    bounds: tuple[str, ...]
    input_zero: int = 0
    output_zero: int = 0
    residual: bool = False


@dataclass(frozen=True)
class PaddedInput:
    """The padded copy of a layer's input: its size, row stride, and first unpadded element.

    All three count elements. If `copied` is false, the input is read where it lies.
    """

    copied: bool
    size: int
    step: int
    begin: int


def weighted_kernel(layer: Weighted, function: str, context: KernelContext) -> KernelCode | None:
    """Return the SIMD kernel of a convolution or dense layer.

    Returns None for grouped layers, depth multipliers, and floats that have int8 weights.
    """
    if isinstance(layer, ConvF32Layer) and layer.int8_weights:
        return context.decline(INT8_WEIGHTS)
    vectors = simd_set_of(context)
    depthwise = isinstance(layer, DepthwiseLayer | DepthwiseF32Layer)
    g = vector_geometry(layer)
    folded = None if isinstance(layer, ConvolutionF32) else fold_for_simd(layer, g, context)
    if layer.weights.shape[-1] != g.channels:
        return context.decline("it has a depth multiplier" if depthwise else "it is in groups")
    if (scaling := _describe_scaling(layer, folded)) is None:
        if isinstance(layer, ConvolutionF32):
            return context.decline("its weights have zero points")
        return context.decline(LEFT_OUT_BY_UPDATABLE)
    # A tile has `pixels` by `width` channels.
    pixels, width = vectors.tile(g.pixels, g.out_channels)
    # Whether sums and scales are small enough for `simd_requantisation`. In an updatable module the
    # packer checks that, and otherwise selects the general routine.
    modest = folded is not None and (context.updatable or simd_requantisation(folded) is not None)
    dots = vectors.dots is not None and depthwise and folded is not None
    wide = depthwise and scaling.numbers != "f32" and vectors.wide and width % 16 == 0
    kernel = ConvKernel(
        depthwise=depthwise,
        numbers=scaling.numbers,
        pixels=pixels,
        channels=width,
        parameters=_PARAMS[scaling.numbers],
        dots=dots,
        wide=wide,
        any_scale=folded is not None and not modest,
        is_pairwise=isinstance(layer, ConvF32Layer) and sums_pairwise(layer, context),
        in_turn=isinstance(layer, ConvF32Layer) and scaling.numbers == "scaled" and layer.in_turn,
    )
    # A window is read in runs of adjacent inputs: a whole row, or one pixel if the layer is
    # depthwise or dilated. `offsets` has the start of each run in the plane.
    columns = range(g.window_width if depthwise or g.dilation_x > 1 else 1)
    step = padded_input_layout(g).step
    offsets = [
        y * g.dilation_y * step + x * g.dilation_x * g.channels
        for y in range(g.window_height)
        for x in columns
    ]
    run_length = layer.weights.size // g.out_channels // len(offsets)
    integer = scaling.numbers != "f32"
    # Integer weights are multiplied in pairs, so a run of odd length gets one more tap.
    odd = run_length % 2 if integer and not depthwise else 0
    overread = -g.channels % width if depthwise else odd  # read, but unused
    plane = padded_input_layout(g, overread, copied=scaling.numbers == "s8")
    template_values = {
        "runs": len(offsets),
        "depth": run_length + odd,
        "plane": plane,
        "g": g,
        "k": kernel,
        "scales": count_scales(layer, g) if isinstance(layer, ConvolutionF32) else 0,
    }
    # The pixels that one thread computes at a time.
    template_values["share"] = pixels_per_thread_chunk(g, layer.weights.size, pixels)
    shared = render(
        "convolution/vector_windows.c.j2", k=kernel, lanes=vectors.lanes, fused=context.fused_simd
    )
    packer_options = {"depthwise": depthwise, "runs": len(offsets), "width": width}
    if folded is None:
        constants = packed_constants(function, pack_floats, layer, context, **packer_options)
    else:
        constants = pack_int8_constants(
            function, pack_int8, folded, **packer_options, modest=modest
        )
    code = KernelCode(
        function,
        render_body(
            "convolution/vector_layer.c.j2",
            name=function,
            layer=scaling,
            updatable=context.updatable,
            **template_values,
        ),
        (*constants, Constant(f"{function}_offsets", np.array(offsets, np.int32), fixed=True)),
        # The plane holds int16 or floats.
        scratch_bytes=plane.size * (2 if integer else 4) + ALIGNING if plane.copied else 0,
        snippets=(Snippet(f"vec_{kernel.name}", shared),),
        in_place=plane.copied,
        # The output may overwrite the copied input, but not input 1: the residual, or the rows'
        # scales.
        preserved=(1,) if scaling.residual or scaling.numbers == "scaled" else (),
        library=(
            *(vectors.integer_library if dots or wide else vectors.library),
            *[ANY_SCALE_HEADER] * kernel.any_scale,
            *["nn_pairwise.h"] * kernel.is_pairwise,
        ),
    )
    return code if folded is None else finish_for_simd(code, folded, context)


def fold_for_simd(
    layer: Convolution | DenseLayer, g: Geometry, context: KernelContext
) -> FoldedLayer | None:
    """Return a folded layer; None for an updatable batch, which the general routine cannot take."""
    return None if context.updatable and g.batch > 1 else fold_layer(layer, context, g, clamps=True)


def finish_for_simd(code: KernelCode, folded: FoldedLayer, context: KernelContext) -> KernelCode:
    """Finish an int8 kernel. An updatable one has a general routine, which copies no plane."""
    return add_general_fallback(
        replace(code, in_place=code.in_place and not context.updatable), folded
    )


def write_bounds(low: float, high: float) -> tuple[str, ...]:
    """Return an activation's bounds as floats of C."""
    return tuple(
        f"(float){n}" if hasattr(n, "expression") else float_literal(float(n)) for n in (low, high)
    )


def padded_input_layout(g: Geometry, beyond: int = 0, *, copied: bool = False) -> PaddedInput:
    """Return the layout of a convolution's padded input, with `beyond` spare elements at
    its end.
    """
    step = max(g.reach_x, g.left + g.width) * g.channels
    size = max(g.reach_y, g.top + g.height) * step
    begin = g.top * step + g.left * g.channels
    return PaddedInput(copied or g.padded or beyond > 0, size + beyond, step, begin)


def pixels_per_thread_chunk(g: Geometry, weights: int, tile: int) -> int:
    """Return how many output pixels of a convolution a thread computes at a time, in
    whole tiles.
    """
    chunk_pixels = -(-_SHARE_MACS // (weights * tile)) * tile
    # A layer of fewer than four chunks is not split among threads.
    return chunk_pixels if 4 * chunk_pixels <= g.pixels else g.pixels


def vector_geometry(layer: Weighted) -> Geometry:
    """Return a layer's geometry for SIMD kernels; dense and 1×1 layers become one row of pixels."""
    if isinstance(layer, DenseLayer):
        return Geometry.for_dense_layer(layer.batch, layer.weights.shape[1], layer.weights.shape[0])
    g = geometry_of(layer)
    # A dynamic-range layer has a scale for each image, so only images of one pixel are joined.
    if g.pointwise and (isinstance(layer, Convolution) or layer.scales is None or g.pixels == 1):
        return Geometry.for_dense_layer(g.batch * g.pixels, g.channels, g.out_channels)
    return g


def count_scales(layer: ConvolutionF32, g: Geometry) -> int:
    """Return the input scales in an image of `g`: 1, or in a dense layer one for each pixel."""
    return layer.input_shape[0] // g.batch


def _describe_scaling(layer: Weighted, folded: FoldedLayer | None) -> _Scaling | None:
    """Return how sums become results, or None if the SIMD kernel cannot compute that."""
    if isinstance(layer, ConvolutionF32):
        bounds = write_bounds(*layer.bounds)
        if layer.scales is None:
            return _Scaling("f32", bounds, residual=layer.residual)
        return _Scaling("scaled", bounds) if layer.zero_points is None else None
    if folded is None:
        return None
    bounds = write_bounds(folded.low, folded.high)
    return _Scaling("s8", bounds, folded.input_zero, folded.output_zero)
