"""Writes int8 kernels so that an updatable module can use them with any later weights.

The kernel is generated for a placeholder layer (`StandIn`) with typical scales, and reads its zero
points from C variables. If the real weights or scales do not suit the kernel, the packer sets a
flag. The kernel checks that flag first, and then calls a slower, general routine.

A packer is the function that arranges a layer's trained values for a kernel. Its array ``numbers``
holds the input's and the output's zero point, the activation's two bounds, and that flag.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Sequence
from dataclasses import astuple, dataclass, replace
from typing import Any
from weakref import WeakKeyDictionary

import numpy as np

from tinymlaas.compiler.kernels.common.code import (
    Constant,
    KernelCode,
    Packing,
    braces,
    parameter_names,
    signed_name,
)
from tinymlaas.compiler.kernels.common.context import GenericWriter, KernelContext
from tinymlaas.compiler.kernels.common.geometry import Geometry, geometry_of
from tinymlaas.compiler.kernels.common.isa import Family
from tinymlaas.compiler.kernels.common.masked_fields import RuntimeNumber, with_masked_fields
from tinymlaas.compiler.kernels.common.rescale.scale import bounds_name_suffix
from tinymlaas.compiler.kernels.common.snippets import types_snippet
from tinymlaas.compiler.kernels.common.templates import render_shared
from tinymlaas.compiler.kernels.common.updatable import (
    packed_constants,
    unmasked,
    updatable_constants,
)
from tinymlaas.compiler.layers import DenseLayer, DepthwiseLayer, Layer, Requantisation
from tinymlaas.compiler.packers.fields import pack_scalars
from tinymlaas.compiler.packers.fold import FoldedLayer, fold_bias
from tinymlaas.compiler.packers.int8 import (
    NUMBERS,
    Int8Packer,
    Weighted,
    blank_layer,
    fold_with_constant_channels,
    rows_of,
)
from tinymlaas.compiler.packers.registry import Packer, name_of

# Helium's kernels saturate. They get `low` to choose a loop that need not round negative results.
# For each family of instructions, these are the run-time numbers that a shared kernel is passed.
_OUTPUT_ARGUMENTS = {
    Family.PLAIN: ("output_zero", "low", "high"),
    Family.DSP: ("output_zero",),
    Family.MVE: ("output_zero", "low"),
}
# By requantisation: the weights and bias last folded with it, and the result.
_folded_layers = WeakKeyDictionary[Requantisation, tuple[object, object, FoldedLayer]]()


@dataclass(frozen=True, eq=False)
class StandIn(FoldedLayer):
    """A placeholder for a layer of an updatable module, which hides the trained values.

    On cores with a saturating instruction, the kernel only saturates to int8. Narrower activation
    bounds are rare, and are applied in a second pass.

    Attributes:
        layer: The real layer.
        g: The geometry that the kernel computes.
        family: The core's instruction set family.
    """

    layer: Weighted
    g: Geometry
    family: Family

    @property
    def arguments(self) -> tuple[str, ...]:
        """The C variables that pass the output's zero point and bounds to shared functions."""
        return _OUTPUT_ARGUMENTS[self.family]

    @property
    def saturates(self) -> bool:
        """Whether the kernel clamps only to int8, and a second pass applies the activation."""
        return self.family is not Family.PLAIN

    @property
    def signed(self) -> bool:
        """Always True: with later weights, results may lie below the output's zero point."""
        return True

    @property
    def uniform(self) -> bool:
        """Always False: with later weights, each channel may have its own scale."""
        return False

    @property
    def packable(self) -> bool:
        """Always False: later biases may be too large for packed parameters."""
        return False


def fold_layer(
    layer: Weighted, context: KernelContext, g: Geometry | None = None, *, clamps: bool = False
) -> FoldedLayer:
    """Fold the input's zero point into the bias. For an updatable module, return a `StandIn`.

    `g` is the geometry that the kernel computes, if that differs from the layer's. A kernel that
    `clamps` applies any activation itself, on every core.
    """
    if not context.updatable:
        return _fold_once(layer)
    rows = rows_of(layer)
    if isinstance(layer, DenseLayer):
        g = Geometry.for_dense_layer(layer.batch, rows.shape[1], len(rows))
    family = Family.PLAIN if clamps else context.isa.family
    # The zero points are read at run time. So are the bounds, if the kernel itself clamps.
    names = NUMBERS[: 4 if family is Family.PLAIN else 2]
    fields: dict[str, Any] = vars(blank_layer(*rows.shape)) | {n: RuntimeNumber(n) for n in names}
    return StandIn(**fields, layer=layer, g=g or geometry_of(layer), family=family)  # type: ignore[arg-type]


def _fold_once(layer: Weighted) -> FoldedLayer:
    """Fold a layer's trained values, unless that was done for another strip or scratch budget."""
    weights, bias, folded = _folded_layers.get(layer.quant, (None, None, None))
    if folded is None or weights is not layer.weights or bias is not layer.bias:
        folded = fold_bias(rows_of(layer), layer.bias, layer.quant)
        # Clearing a channel gives it a scale of its own, and one scale for all takes less flash.
        if not (folded.narrow and folded.uniform):
            folded = fold_with_constant_channels(layer)
        _folded_layers[layer.quant] = (layer.weights, layer.bias, folded)
    return folded


def pack_int8_constants(
    function: str, packer: Int8Packer, folded: FoldedLayer, /, **parameters: object
) -> tuple[Constant, ...]:
    """Return a layer's weights and scales as C constants named ``<function>_<key>``.

    `packer` arranges them in the order that the kernel reads. The result is empty if the packer
    cannot represent the layer and the module is not updatable.
    """
    if isinstance(folded, StandIn):
        return updatable_constants(function, packer, folded.layer, **parameters)
    arrays = packer.lay_out(folded, **parameters) or {}
    return tuple(Constant(f"{function}_{key}", array) for key, array in arrays.items())


def output_arguments(folded: FoldedLayer) -> tuple[str, ...]:
    """Return the extra C arguments of a shared kernel function in an updatable module.

    They hold the output's zero point and bounds, which other modules write as literals. The macro
    `output_parameters` of ``rescale_call.c.j2`` declares them.
    """
    return folded.arguments if isinstance(folded, StandIn) else ()


def name_outputs(folded: FoldedLayer) -> str:
    """Return a suffix for a shared function's name, made of the output's zero point and bounds."""
    if isinstance(folded, StandIn):
        return "_zero_any"
    return f"_zero_{signed_name(folded.output_zero)}{bounds_name_suffix(folded.low, folded.high)}"


def add_general_fallback(code: KernelCode, folded: FoldedLayer) -> KernelCode:
    """Complete an updatable module's kernel so that it is correct for any weights.

    This adds the fallback to the general routine and, if needed, a clamping pass. The kernels of
    other modules are returned unchanged.
    """
    if not isinstance(folded, StandIn):
        return code
    g = folded.g
    numbers = f"{code.function}_numbers"
    call, scratch = _call_general_routine(code, folded)
    # The C struct has the geometry's fields without the batch. Element 4 of the numbers is the flag
    # that selects the general routine, and elements 2 and 3 are the bounds.
    window = f"static const nn_window window = {braces(*astuple(g)[1:])};"
    code = replace(
        _return_early(declare_numbers(code, NUMBERS[:4]), f"{numbers}[4]", window, call),
        scratch_bytes=max(code.scratch_bytes, scratch),
        library=(*code.library, f"{call.partition('(')[0]}.c"),
    )
    if not folded.saturates:
        return code
    return with_clamp_pass(code, folded.family, g.pixels * g.out_channels, f"{numbers} + 2")


def declare_numbers(code: KernelCode, names: Sequence[str]) -> KernelCode:
    """Prepend a C variable for each of `names` that the kernel uses.

    Each is read from the kernel's ``numbers`` array, at the name's index in `names`.
    """
    used = set(re.findall(r"\w+", code.body.statements))
    read = ((name, f"{code.function}_numbers[{index}]") for index, name in enumerate(names))
    return _prepend(code, [f"const int32_t {name} = {n};" for name, n in read if name in used])


def with_general_kernel(
    code: KernelCode, layer: Layer, write: GenericWriter, condition: str, context: KernelContext
) -> KernelCode:
    """Add a fallback to a kernel: if the C `condition` is true, it calls a generic kernel.

    `write` generates the generic kernel. That kernel must need no more scratch than `code`, and
    must work in place if `code` does.
    """
    name = f"{code.function}_general"
    general = with_masked_fields(write, layer, name, context)
    sources, targets = parameter_names(code.body.inputs, code.body.outputs)
    code = _return_early(code, condition, f"{name}({', '.join(sources + targets)}, scratch);")
    return replace(
        code,
        body=replace(code.body, helpers=f"{code.body.helpers}{general.source('NN_SHARED')}\n"),
        constants=(*code.constants, *general.constants),
        snippets=(*code.snippets, *general.snippets),
        library=(*code.library, *general.library),
    )


def _return_early(code: KernelCode, condition: str, *statements: str) -> KernelCode:
    return _prepend(
        code, [f"if ({condition}) {{", *(f"  {s}" for s in statements), "  return;", "}"]
    )


def _prepend(code: KernelCode, lines: Sequence[str]) -> KernelCode:
    statements = "".join(f"  {line}\n" for line in lines) + code.body.statements
    return replace(code, body=replace(code.body, statements=statements))


def with_clamp_pass(code: KernelCode, family: Family, count: int, bounds: str) -> KernelCode:
    """Append a pass that clamps the kernel's `count` results.

    `bounds` is a C pointer to two int32: the minimum and the maximum.
    """
    clamp = render_shared("common/rescale/clamp_results.c.j2", f"tk_clamp_{family}", family=family)
    statements = (
        f"  int8_t *const all_results = out;\n{code.body.statements}"
        f"  {clamp.name}(all_results, {count}, {bounds});\n"
    )
    helium = ("<arm_mve.h>",) if family is Family.MVE else ()
    return replace(
        code,
        body=replace(code.body, statements=statements),
        includes=tuple(dict.fromkeys((*code.includes, *helium))),
        snippets=(types_snippet(), *code.snippets, clamp),
    )


def as_part_of(constant: Constant, layer: Layer, packer: Packer, **parameters: object) -> Constant:
    """Return a copy of `constant` that says how to recompute it from a retrained `layer`.

    That is done by calling `packer` with `parameters`. Grouped and transposed convolutions are
    computed as several plain ones. The plain convolution's packer becomes the `inner` parameter of
    `packer`.
    """
    if (inner := constant.packing) is None:
        return constant
    parameters |= {"inner": inner.packer, "parameters": json.loads(inner.parameters)}
    text = json.dumps(parameters, sort_keys=True)
    return replace(constant, packing=Packing(unmasked(layer), name_of(packer), text, inner.key))


def with_input_zero(
    write: Callable[[Any], KernelCode], layer: Any, context: KernelContext
) -> KernelCode:
    """Return the kernel ``write(zero)``, where `zero` is the input's zero point, used for padding.

    In an updatable module, `zero` is a C variable that is read from the constants.
    """
    if not hasattr(layer, "quant"):  # int16
        return write(0)
    if not context.updatable:
        return write(layer.quant.input_zero_point)
    code = write(RuntimeNumber("input_zero"))
    paths = ["quant.input_zero_point"]
    (zero,) = packed_constants(
        code.function, pack_scalars, layer, context, paths=paths, dtype="int32"
    )
    constants = *code.constants, replace(zero, name=f"{code.function}_numbers")
    return declare_numbers(replace(code, constants=constants), ["input_zero"])


def _call_general_routine(code: KernelCode, folded: StandIn) -> tuple[str, int]:
    """Return the C call of the slow fallback that suits any weights, and its scratch bytes."""
    g = folded.g
    name = code.function
    (channels, taps) = folded.weights.shape
    params = f"{name}_params"
    weights = f"(const int8_t *){name}_weights"
    if all(constant.name != params for constant in code.constants):
        # The parameters precede the weights: an int32 bias, multiplier and shift for each channel.
        params = f"{name}_weights"
        weights = f"{weights} + {12 * channels}"
    shared = f"&window, {name}_numbers, (const int32_t *)(const void *){params}, {weights}, in, out"
    if isinstance(folded.layer, DepthwiseLayer):
        delay = _count_delayed_results(g) if code.in_place else 0
        return f"nn_any_depthwise_s8({shared}, (int8_t *)scratch, {delay});", delay
    # The last argument is a buffer for one window. It is not needed if each window is contiguous in
    # the input, and no result overwrites it.
    if g.whole or (g.pointwise and not code.in_place):
        return f"nn_any_conv_s8({shared}, 0);", 0
    return f"nn_any_conv_s8({shared}, (int8_t *)scratch);", taps


def _count_delayed_results(g: Geometry) -> int:
    """Return how many results an in-place kernel must buffer, so as not to overwrite its input."""
    # For each output pixel, find the first input pixel that its window reads. The output is ahead
    # of that input by the difference of their indices.
    y, x = np.divmod(pixels := np.arange(g.pixels), g.out_width)
    first_read = (y * g.step_y - g.top).clip(0) * g.width + (x * g.step_x - g.left).clip(0)
    return int((pixels - first_read).max())
