"""Writes the kernels of banded products, which compute one band of one vector at a time.

In a banded matrix, each row is zero outside one run of columns, its *band*. Only the bands are
stored. A *tap* is one weight of a band.
"""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.isa import Family
from tinymlaas.compiler.kernels.common.rescale import requant
from tinymlaas.compiler.kernels.common.snippets import dsp_snippets
from tinymlaas.compiler.kernels.common.templates import render_kernel
from tinymlaas.compiler.layers.banded import BandedF32Layer, BandedLayer, BandedProduct, Vectors
from tinymlaas.compiler.layers.features import FilterBankLayer
from tinymlaas.compiler.packers.fold import FoldedLayer, fold_bias

_MIN_UNROLLED_TAPS = 5  # in an average band


def banded_f32(layer: BandedF32Layer, function: str, context: KernelContext) -> KernelCode:
    """Return the kernel of a banded product of floats."""
    code = render_kernel(
        "banded/banded_f32.c.j2",
        layer,
        function,
        in_place=layer.residual,
        flash=context.traits.flash,
        unrolled=_has_long_bands(layer, context) and not context.traits.soft_float,
    )
    # A residual is added in place, but the output must not overlap input 0, the vectors.
    return _keep_in_flash(replace(code, preserved=(0,)), context)


def filter_bank(layer: FilterBankLayer, function: str, context: KernelContext) -> KernelCode:
    """Return the kernel of a spectrum's filter bank. A bad reading has spoilt all of its bins."""
    rows, depth = layer.input_shape
    # The arguments are the counts of the loops over vectors, their strides in the input and in the
    # output, and a vector's length. A single vector needs no loop.
    vectors = Vectors((), (), (), depth)
    if rows > 1:
        vectors = Vectors((rows,), (depth,), (layer.output_shape[1],), depth)
    # A NaN among the samples is in every bin of the spectrum already, so it need not be spread.
    return banded_f32(BandedF32Layer(vectors, layer.bands, spreads_nan=False), function, context)


def banded_s8(layer: BandedLayer, function: str, context: KernelContext) -> KernelCode:
    """Return the kernel of a banded product of int8."""
    folded = _fold_bias(layer)
    # Folding clears the weights of channels whose output is constant. The bands get the same zeros.
    depends_on_input = np.repeat(folded.weights.any(axis=1), layer.bands.counts)
    family = choose_family(layer, context)
    code = render_kernel(
        "banded/banded_s8.c.j2",
        layer,
        function,
        family=family,
        flash=context.traits.flash,
        folded=folded,
        unrolled=_has_long_bands(layer, context),
        weights=layer.bands.weights * depends_on_input,
    )
    snippets = requant.snippets(folded.narrow, context.isa)
    if family is Family.DSP:
        snippets = (*dsp_snippets(), *snippets)
    includes = requant.HELIUM if family is Family.MVE else code.includes
    return _keep_in_flash(replace(code, snippets=snippets, includes=includes), context)


def choose_family(layer: BandedLayer, context: KernelContext) -> Family:
    """Return the instructions that sum a band. Those for several taps need bytes side by side."""
    adjacent = layer.vectors.tap_stride == 1 and layer.bands.weights.dtype == np.int8
    if adjacent and context.isa.family is Family.MVE:
        return Family.MVE
    return context.isa.family if adjacent and _has_long_bands(layer, context) else Family.PLAIN


def _has_long_bands(layer: BandedProduct, context: KernelContext) -> bool:
    """Return whether it pays to sum four taps in a turn of the loop."""
    long = layer.bands.weights.size >= _MIN_UNROLLED_TAPS * layer.channels
    return long and not context.saves_flash and not context.core.small


def _fold_bias(layer: BandedLayer) -> FoldedLayer:
    """Return the layer's folded bias and scales. Its weights serve only for their sums."""
    bands = layer.bands
    rows = np.zeros((layer.channels, int(bands.counts.max())), np.int16)
    rows[np.arange(rows.shape[1]) < bands.counts[:, None]] = bands.weights
    # A weight may have nine bits, but `fold_bias` takes int8. Only the sums of a row's weights and
    # magnitudes count, so each weight is split into three parts that add up to it.
    thirds = np.hstack([(rows + n) // 3 for n in range(3)]).astype(np.int8)
    return fold_bias(thirds, layer.bias, layer.quant)


def _keep_in_flash(code: KernelCode, context: KernelContext) -> KernelCode:
    is_far = bool(context.traits.flash)
    return replace(
        code, constants=tuple(replace(constant, far=is_far) for constant in code.constants)
    )
