"""Writes the int8 kernels that compute a whole layer normalisation, one row at a time.

It also decides where such a fused kernel is faster than one kernel for each step of the formula.

A fused layer keeps the quantised steps that it replaces, such as `difference` and `product`. A
*weighted sum* is an ADD or SUB in the exact form ``(first * x + second * y + offset) >> shift``.
`isa.pie` is the ESP32-S3's vector unit. The True that is passed to `requant` selects its short
form.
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
from tinymlaas.compiler.layers import Layer
from tinymlaas.compiler.layers.normalisation import KerasLayerNormLayer, LayerNormLayer
from tinymlaas.compiler.packers.int8_elements import weighted_sum_factors
from tinymlaas.contract.device import Fpu

_RIGHT_SHIFTS = range(1, 23)  # so that the zero point, shifted left, fits beside a product
# The 32-bit lanes of a vector of Helium (MVE), Arm's vector extension.
_LANES = 4
_MIN_HELIUM_SIZE = 3 * _LANES  # so many vectors are under way at once


def is_wanted(context: KernelContext) -> bool:
    """Return whether a module may have these kernels, which fuse several steps into one.

    An updatable module may not: it must keep the steps that earlier releases gave it.
    """
    switches = context.switches
    allowed = switches.is_on("specialise") and switches.is_on("activation-fusion")
    same_steps = switches.updatable or switches.stepwise
    microcontroller = not (context.core.small or context.target.core.hosted)
    return switches.for_speed and allowed and microcontroller and not same_steps


def is_faster(context: KernelContext, layer: Layer) -> bool:
    """Return whether the kernel here takes `layer`, and beats those of the layer's steps."""
    isa = context.isa
    if isinstance(layer, KerasLayerNormLayer):
        has_vectors = isa.pie or isa.family is Family.MVE
        return isa.long_multiply and not has_vectors and _has_plain_scales(layer)
    # Besides the two int8 layers, there is only the one of floats.
    if not isinstance(layer, LayerNormLayer):
        return context.target.fpu is not Fpu.NONE and isa.family is not Family.MVE
    if isa.pie or not isa.long_multiply:
        return False
    if isa.family is Family.MVE and (layer.size % _LANES or layer.size < _MIN_HELIUM_SIZE):
        return False
    bounds = {(x.activation_min, x.activation_max) for x in (layer.difference, layer.product)}
    has_plain_scaling = bounds == {(-128, 127)} and -layer.product.shifts[0] in _RIGHT_SHIFTS
    return has_plain_scaling and weighted_sum_factors(layer.difference) is not None


def _has_plain_scales(layer: KerasLayerNormLayer) -> bool:
    """Return whether the products only shift right, and each sum is one weighted sum."""
    products = (layer.squares, layer.factor, layer.product, layer.mean_product)
    sums = (layer.total,) if layer.shifting is None else (layer.shifting, layer.total)
    bounds = {(step.activation_min, step.activation_max) for step in (*products, *sums[:-1])}
    # The input is halved exactly if the mean has no coarser scale.
    # The multiplier 2^30 with the shift 0 is the factor 1/2.
    is_halved = (layer.squares.multipliers[0], layer.squares.shifts[0]) == (1 << 30, 0)
    return (
        is_halved
        and bounds == {(-128, 127)}
        and all(-step.shifts[-1] in _RIGHT_SHIFTS for step in products)
        and all((factors := weighted_sum_factors(step)) and factors["shift"] < 32 for step in sums)
    )


def int8(layer: LayerNormLayer, function: str, context: KernelContext) -> KernelCode:
    """Return the kernel of an int8 layer that `is_faster`."""
    family = context.isa.family
    code = render_kernel(
        "normalisation/layer_norm_s8.c.j2",
        layer,
        function,
        in_place=True,
        family=family,
        weighted=weighted_sum_factors(layer.difference),
        # Rotated, so that an int8 indexes the table as an unsigned byte.
        squares=np.roll(layer.squares, 128),
    )
    dsp_helpers = dsp_snippets() if family is Family.DSP else ()
    code = replace(
        code, snippets=(*dsp_helpers, *requant.snippets(True, context.isa), *code.snippets)
    )
    return replace(code, includes=requant.HELIUM) if family is Family.MVE else code


def keras_int8(layer: KerasLayerNormLayer, function: str, context: KernelContext) -> KernelCode:
    """Return the kernel of an int8 layer in Keras's form that `is_faster`."""
    family = context.isa.family
    shifting = weighted_sum_factors(layer.shifting) if layer.shifting else None
    # The constant operand's part of the weighted sum `shifting` is computed here, in advance.
    offsets = None
    if shifting and layer.offsets is not None:
        offsets = layer.offsets.astype(np.int32) * shifting["first"] + shifting["offset"]
    code = render_kernel(
        "normalisation/keras_layer_norm_s8.c.j2",
        layer,
        function,
        in_place=True,
        family=family,
        # The gains less their zero point, doubled for the short requantisation.
        gains=2 * (layer.gains.astype(np.int16) - layer.factor.input_zero_points[1]),
        offsets=offsets,
        shifting=shifting,
        total=weighted_sum_factors(layer.total),
    )
    dsp_helpers = dsp_snippets() if family is Family.DSP else ()
    return replace(
        code, snippets=(*dsp_helpers, *requant.snippets(True, context.isa), *code.snippets)
    )
