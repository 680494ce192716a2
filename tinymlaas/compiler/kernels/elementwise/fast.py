"""ADD, SUB, MUL, SQUARED_DIFFERENCE, PRELU, MINIMUM and MAXIMUM, with any broadcasting.

A sum or a difference of int8 becomes one weighted sum, if factors are found that give TFLite's
result for all inputs. That sum is ``(first * x + second * y + offset) >> shift``.

The True that is passed to `requant` selects its short form, which only shifts right.
"""

from __future__ import annotations

from dataclasses import replace
from math import prod
from typing import Any

from tinymlaas.compiler import strides
from tinymlaas.compiler.kernels.common.any_weights import (
    declare_numbers,
    with_clamp_pass,
    with_general_kernel,
)
from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.isa import Family
from tinymlaas.compiler.kernels.common.masked_fields import RuntimeNumber, with_masked_fields
from tinymlaas.compiler.kernels.common.rescale import requant
from tinymlaas.compiler.kernels.common.snippets import dsp_snippets, types_snippet
from tinymlaas.compiler.kernels.common.templates import from_template, render_kernel
from tinymlaas.compiler.kernels.common.updatable import packed_constants
from tinymlaas.compiler.kernels.elementwise.generic import add_s8
from tinymlaas.compiler.layers import AddLayer, ElementwiseLayer
from tinymlaas.compiler.layers.constant_evaluation import as_elementwise_layer
from tinymlaas.compiler.packers.int8_elements import (
    PRODUCT,
    WEIGHTED_SUM,
    pack_product,
    pack_sum_s16,
    pack_weighted_sum,
    weighted_sum_factors,
)
from tinymlaas.compiler.packers.registry import Packer
from tinymlaas.contract.tensors import DType

_EXTREMES = ("minimum", "maximum")
KINDS = ("add", "sub", "mul", "squared_difference", "prelu", *_EXTREMES)
MIN_RUN_OF_SUM = 16  # adjacent elements that repay the longer code of a sum's own kernels
_MAX_PRELU_SHIFT = 20  # of its upper side; twice the shifted input must fit 32 bits


def binary(
    layer: AddLayer | ElementwiseLayer, function: str, context: KernelContext
) -> KernelCode | None:
    """Return the fast kernel of an element-wise operation on two tensors.

    Returns None if the output's rescaling factor is 1/2 or more, or another kernel is as fast.
    """
    if layer.kind in _EXTREMES:
        return (
            with_masked_fields(_extreme, layer, function, context)
            if context.isa.family is Family.MVE
            else None
        )
    # An `AddLayer` has no broadcasting. Without a weighted sum, its specialised kernel is as fast.
    same_shapes = isinstance(layer, AddLayer)
    original_layer = layer
    layer = as_elementwise_layer(layer)
    is_int16 = layer.dtypes[0] is DType.INT16
    is_sum = layer.kind in ("add", "sub")
    prelu = layer.kind == "prelu"
    if context.updatable and not prelu:
        # Without a long multiplication, the generic kernel of an int16 product is as fast.
        if is_int16 and not (is_sum or (layer.kind == "mul" and context.isa.long_multiply)):
            return None
        pack_sum = pack_sum_s16 if is_int16 else pack_weighted_sum
        packer = pack_sum if is_sum else pack_product
        return _for_any_scales(original_layer, function, packer, context)
    # The last shift is the output's. If it is not negative, the factor is 1/2 or more.
    if (prelu and not _suits_prelu(layer, context)) or layer.shifts[-1] >= 0:
        return None
    # Scalar kernels double what they scale, and twice a product of int16 may not fit.
    has_plain_scaling = max(layer.shifts) <= 0 and not any(layer.input_zero_points)
    if is_int16 and not (has_plain_scaling and (is_sum or context.isa.family is Family.MVE)):
        return None
    sum_factors = weighted_sum_factors(layer) if is_sum and not is_int16 else None
    return (
        None
        if same_shapes and sum_factors is None
        else _render(layer, context, function, sum_factors)
    )


def _suits_prelu(layer: ElementwiseLayer, context: KernelContext) -> bool:
    """Return whether the fast kernel takes a PRELU: of int8, with constant scales, for speed."""
    if context.updatable or not context.switches.for_speed:
        return False
    return layer.dtypes[0] is DType.INT8 and layer.shifts[0] <= _MAX_PRELU_SHIFT


def _suits_own_sum(layer: ElementwiseLayer, context: KernelContext) -> bool:
    """Return whether a weighted sum only saturates, and both operands have long runs."""
    if context.isa.family is Family.PLAIN or not context.switches.for_speed:
        return False
    # The nested loops over the output, and each operand's strides in them; the innermost is last.
    counts, steps = strides.merge(layer.shape, *layer.strides)
    saturates = (layer.activation_min, layer.activation_max) == (-128, 127)
    return saturates and all(step[-1:] == (1,) for step in steps) and counts[-1] >= MIN_RUN_OF_SUM


def _render(
    layer: ElementwiseLayer,
    context: KernelContext,
    function: str,
    weighted: object,
    units: object = None,
) -> KernelCode:
    """Return the kernel of `layer`.

    `units` is given in an updatable module. It has the C variables by which the two inputs are
    multiplied first.
    """
    isa = context.isa
    # `weighted` has the numbers of the weighted sum by name, or is None if there is no such sum.
    if weighted and _suits_own_sum(layer, context):
        return _render_sum(layer, isa.family, function, weighted)
    values = {"family": isa.family, "weighted": weighted, "units": units}
    code = render_kernel("elementwise/fast_binary.c.j2", layer, function, in_place=True, **values)
    if isa.family is Family.MVE:
        return replace(code, includes=requant.HELIUM, snippets=requant.vector_snippets(True))
    dsp_helpers = dsp_snippets() if isa.family is Family.DSP else ()
    saturation = requant.int16_snippets() if layer.dtypes[0] is DType.INT16 else ()
    return replace(code, snippets=(*dsp_helpers, *requant.snippets(True, isa), *saturation))


def _render_sum(
    layer: ElementwiseLayer, family: Family, function: str, weighted: object
) -> KernelCode:
    """Return the kernel of a weighted sum with long runs, for Helium or the DSP extension."""
    if family is Family.MVE:
        template = "elementwise/fast_sum_helium.c.j2"
        code = render_kernel(template, layer, function, in_place=True, weighted=weighted)
        return replace(code, includes=requant.HELIUM, snippets=(types_snippet(),))
    template = "elementwise/fast_sum_dsp.c.j2"
    code = render_kernel(template, layer, function, in_place=True, weighted=weighted)
    return replace(code, snippets=dsp_snippets())


def _for_any_scales(
    layer: AddLayer | ElementwiseLayer, function: str, packer: Packer, context: KernelContext
) -> KernelCode:
    """Return the kernel of an updatable module, which reads its scales at run time.

    If they do not suit it, the `packer` sets the flag ``general``, and the generic kernel runs.
    """
    weighted = packer is pack_weighted_sum
    elementwise = as_elementwise_layer(layer)
    names = WEIGHTED_SUM if weighted else PRODUCT
    variables: dict[str, Any] = {name: RuntimeNumber(name) for name in (*WEIGHTED_SUM, *PRODUCT)}
    if is_int16 := elementwise.dtypes[0] is DType.INT16:
        variables |= {"zero0": 0, "zero1": 0, "output_zero": 0}
    # Other kernels only saturate to int8, and a second pass applies the activation's bounds.
    clamps = is_int16 or context.isa.family is Family.PLAIN
    # The kernel is written for a layer whose trained numbers are the names of C variables.
    stand_in = replace(
        elementwise,
        input_zero_points=(variables["zero0"], variables["zero1"]),
        output_zero_point=variables["output_zero"],
        multipliers=(variables["multiplier0"], variables["multiplier1"], variables["multiplier"]),
        shifts=(variables["shift0"], variables["shift1"], variables["shift"]),
        activation_min=variables["low"] if clamps else -128,
        activation_max=variables["high"] if clamps else 127,
    )
    code = _render(
        stand_in,
        context,
        function,
        variables if weighted else None,
        (variables["unit0"], variables["unit1"]),
    )
    (numbers,) = packed_constants(function, packer, layer, context)
    code = declare_numbers(replace(code, constants=(numbers,)), names)
    if not clamps:
        code = with_clamp_pass(code, context.isa.family, prod(elementwise.shape), numbers.name)
    write = add_s8 if isinstance(layer, AddLayer) else from_template("elementwise/binary.c.j2")
    # The flag of `pack_product` ignores zero points, which the kernel of int16 lacks.
    flags = ["general", *["zero0", "zero1", "output_zero"] * (is_int16 and packer is pack_product)]
    condition = " | ".join(f"{numbers.name}[{names.index(flag)}]" for flag in flags)
    return with_general_kernel(code, layer, write, condition, context)


def _extreme(
    layer: AddLayer | ElementwiseLayer, function: str, context: KernelContext
) -> KernelCode:
    """Return Helium's kernel of MINIMUM or MAXIMUM."""
    code = render_kernel("elementwise/fast_extreme.c.j2", layer, function, in_place=True)
    return replace(code, includes=requant.HELIUM)
